//! The signing keys of users and administrators, under `users/`.

use std::path::{Path, PathBuf};

use super::{
    HolderRole, PkiDirectory, PkiError, files::create_directory, last_serial, stem, write_pair,
};
use crate::signing::{SignatureSuite, SigningKey, UserClaims};

impl PkiDirectory {
    /// Writes a user's first or next signing key and its certificate, and returns the latter. By
    /// default the key is hybrid under a post-quantum root.
    pub fn issue_user(
        &self,
        name: &str,
        is_administrator: bool,
        suite: Option<SignatureSuite>,
    ) -> Result<PathBuf, PkiError> {
        // A user's name follows the rules for a client's.
        self.home(HolderRole::Client, name)?;
        let usual = if self.root_algorithm().is_post_quantum() {
            SignatureSuite::Ed25519MlDsa65
        } else {
            SignatureSuite::Ed25519
        };
        let key = SigningKey::generate(suite.unwrap_or(usual))?;
        let certificate = self.root.certify_user(UserClaims {
            cluster: self.cluster.clone(),
            user: name.to_owned(),
            is_administrator,
            key: key.public_key().clone(),
        })?;
        let write = |home: &Path, serial| {
            write_pair(&home.join(stem("signing", serial)), &key.to_pem(), &certificate.to_pem())
        };
        let home = self.path.join("users").join(name);
        if home.exists() {
            return write(&home, last_serial(&home, "signing")?.saturating_add(1));
        }
        create_directory(&home, |draft| write(draft, 1))?;
        Ok(home.join("signing.crt"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        pki::read_key_file,
        signing::{KeyCertificate, MemberKeys, RootPublicKey, UserCertificate, UserKeys},
    };

    #[test]
    fn user_keys_are_certified_apart_from_member_keys() {
        let home = tempfile::tempdir().unwrap();
        let pki = PkiDirectory::init(&home.path().join("pki"), "c", false, &[]).unwrap();
        for (is_administrator, file) in [(false, "signing.crt"), (true, "signing-2.crt")] {
            let path = pki.issue_user("ann", is_administrator, None).unwrap();
            assert_eq!(path, home.path().join("pki/users/ann").join(file));
            let keys = UserKeys::new(
                read_key_file(&path.with_extension("key"), SigningKey::from_pem).unwrap(),
                read_key_file(&path, UserCertificate::from_pem).unwrap(),
                read_key_file(&home.path().join("pki/root.pub"), RootPublicKey::from_pem).unwrap(),
            )
            .unwrap();
            assert_eq!(keys.claims().is_administrator, is_administrator);
            assert!(KeyCertificate::from_bytes(keys.certificate.as_bytes()).is_err());
        }
        let member = MemberKeys::for_tests("c", "ann", SignatureSuite::Ed25519).unwrap();
        assert!(UserCertificate::from_bytes(member.certificate.as_bytes()).is_err());
        assert!(matches!(pki.issue_user("../ann", false, None), Err(PkiError::Name(_))));
    }
}
