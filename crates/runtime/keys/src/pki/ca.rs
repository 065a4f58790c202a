//! The files of the X.509 CA: checking that they belong together, and renewing them.
//!
//! A renewal keeps the key and the subject. So the old and the new certificate of the CA
//! both verify everything that it has issued, and trusted files can be replaced in any order.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use rcgen::Certificate;
use x509_parser::pem::Pem;

use crate::{
    pki::{
        PkiDirectory, PkiError,
        files::{Access, create_file, read_key_file},
        last_serial, stem,
        x509::{CA_VALIDITY, Ca},
    },
    signing::{CaEndorsement, EndorsedCa, RootKey, sha256},
};

const PLAIN: &str = "ca";
const ENDORSED: &str = "ca-endorsed";

impl PkiDirectory {
    /// Writes `ca-N.crt` and `ca-endorsed-N.crt` beside the first ones, valid for ten years from
    /// now, and returns their paths. The CA may have expired.
    pub fn renew_ca(&mut self) -> Result<[PathBuf; 2], PkiError> {
        let last = last_serial(&self.path, PLAIN)?.max(last_serial(&self.path, ENDORSED)?);
        let certificate = self.ca.certify_itself(&self.cluster, CA_VALIDITY)?;
        write(&self.path, last.saturating_add(1), &self.root, &self.cluster, &certificate)
    }

    /// The time until the CA expires, which is the longest validity that it can give.
    pub fn ca_validity(&self) -> Duration {
        self.ca.time_left()
    }
}

/// Writes a certificate of the CA, and last its endorsed copy, which [`read`] goes by.
pub(super) fn write(
    directory: &Path,
    serial: u64,
    root: &RootKey,
    cluster: &str,
    certificate: &Certificate,
) -> Result<[PathBuf; 2], PkiError> {
    let cluster = cluster.to_owned();
    let certificate_sha256 = sha256(&[certificate.der()]);
    let endorsement = root.endorse(EndorsedCa { cluster, certificate_sha256 })?;
    let [plain, endorsed] = [PLAIN, ENDORSED].map(|kind| file(directory, kind, serial));
    create_file(&plain, &certificate.pem(), Access::All)?;
    create_file(&endorsed, &(certificate.pem() + &endorsement.to_pem()), Access::All)?;
    Ok([plain, endorsed])
}

/// The cluster's name and the CA, by the last endorsed certificate and `ca.key`.
pub(super) fn read(directory: &Path, root: &RootKey) -> Result<(String, Ca), PkiError> {
    let endorsed = file(directory, ENDORSED, last_serial(directory, ENDORSED)?);
    let (cluster, certificate) = read_key_file(&endorsed, |text| endorsed_by(root, text))?;
    let ca = read_key_file(&directory.join("ca.key"), |key| {
        Ca::open(&cluster, key, &certificate, &endorsed)
    })?;
    Ok((cluster, ca))
}

/// The cluster and the certificate of the first endorsement. Other CAs may follow it, since
/// the file also serves as a trusted file.
fn endorsed_by(root: &RootKey, text: &str) -> Result<(String, Vec<u8>), String> {
    let endorsement = CaEndorsement::from_pem(text).map_err(|error| error.to_string())?;
    let claims = endorsement.verify(root.public_key()).map_err(|error| error.to_string())?;
    let mut sections = Pem::iter_from_buffer(text.as_bytes()).map_while(Result::ok);
    let certificate = sections.find(|it| sha256(&[&it.contents]) == claims.certificate_sha256);
    let certificate = certificate.ok_or("it lacks the certificate that the root has endorsed")?;
    Ok((claims.cluster.clone(), certificate.contents))
}

fn file(directory: &Path, kind: &str, serial: u64) -> PathBuf {
    directory.join(stem(kind, serial)).with_extension("crt")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use x509_parser::pem::parse_x509_pem;

    use super::*;
    use crate::pki::{Applicant, HolderRole};

    const DAY: Duration = Duration::from_hours(24);

    fn member(name: &str) -> Applicant {
        let role = HolderRole::Member;
        let hosts = vec!["localhost".to_owned()];
        let validity = CA_VALIDITY;
        Applicant { role, name: name.to_owned(), member_id: None, hosts, validity, suite: None }
    }

    /// A certificate's expiry and serial number.
    fn terms(path: &Path) -> (i64, Vec<u8>) {
        let (_, pem) = parse_x509_pem(&fs::read(path).unwrap()).unwrap();
        let certificate = pem.parse_x509().unwrap();
        (certificate.validity().not_after.timestamp(), certificate.raw_serial().to_vec())
    }

    /// A directory whose CA, in `ca-2.crt`, has `left` to live.
    fn aged(path: &Path, left: Duration) -> PkiDirectory {
        let mut pki = PkiDirectory::init(path, "c", false, &[member("a")]).unwrap();
        let certificate = pki.ca.certify_itself("c", left).unwrap();
        write(path, 2, &pki.root, "c", &certificate).unwrap();
        PkiDirectory::open(path).unwrap()
    }

    #[test]
    fn no_certificate_outlives_its_ca() {
        let home = tempfile::tempdir().unwrap();
        let end = |name| terms(&home.path().join(name)).0;
        let pki = aged(home.path(), DAY);
        pki.issue(&member("b")).unwrap();
        pki.renew(&member("a")).unwrap();
        assert_eq!(end("members/a/tls.crt"), end("ca.crt"));
        assert_eq!([end("members/b/tls.crt"), end("members/a/tls-2.crt")], [end("ca-2.crt"); 2]);
        assert!(pki.ca_validity() <= DAY);
    }

    #[test]
    fn expired_ca_issues_only_after_its_renewal() {
        let home = tempfile::tempdir().unwrap();
        let path = |name| home.path().join(name);
        let mut pki = aged(home.path(), Duration::ZERO);
        assert!(matches!(pki.issue(&member("b")), Err(PkiError::CaExpired)));
        assert!(matches!(pki.renew(&member("a")), Err(PkiError::CaExpired)));
        pki.revoke("a", 1).unwrap();
        let old = ["ca.key", "ca.crt", "ca-endorsed.crt", "ca-2.crt", "ca-endorsed-2.crt"];
        let contents = || old.map(|name| fs::read(path(name)).unwrap());
        let before = contents();
        assert_eq!(pki.renew_ca().unwrap(), ["ca-3.crt", "ca-endorsed-3.crt"].map(path));
        assert_eq!(contents(), before);
        PkiDirectory::open(home.path()).unwrap().issue(&member("b")).unwrap();
        assert_eq!(terms(&path("members/b/tls.crt")).0, terms(&path("ca-3.crt")).0);
        assert_ne!(terms(&path("ca.crt")).1, terms(&path("ca-3.crt")).1);
    }

    #[test]
    fn interrupted_renewal_can_be_repeated() {
        let home = tempfile::tempdir().unwrap();
        PkiDirectory::init(home.path(), "c", false, &[]).unwrap();
        fs::write(home.path().join("ca-2.crt"), "").unwrap();
        let [plain, _] = PkiDirectory::open(home.path()).unwrap().renew_ca().unwrap();
        assert!(plain.ends_with("ca-3.crt"));
    }

    #[test]
    fn key_or_certificate_of_another_ca_is_refused() {
        let [own, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        for home in [&own, &other] {
            PkiDirectory::init(home.path(), "c", false, &[]).unwrap();
        }
        let refusal = || PkiDirectory::open(own.path()).unwrap_err().to_string();
        fs::copy(other.path().join("ca.key"), own.path().join("ca.key")).unwrap();
        assert!(refusal().contains("ca.key: it is not the key of the CA in"));
        let endorsed = own.path().join("ca-endorsed.crt");
        let text = |path: &Path| fs::read_to_string(path).unwrap();
        let [old, new] = [&own, &other].map(|home| text(&home.path().join("ca.crt")));
        fs::write(&endorsed, text(&endorsed).replace(&old, &new)).unwrap();
        assert!(refusal().contains("lacks the certificate that the root has endorsed"));
    }
}
