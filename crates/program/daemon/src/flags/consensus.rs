//! The consensus mode's settings: its key files are read and checked against the member's flags.

use std::path::Path;

use quorate_cli_common::lacks;
use quorate_keys::pki::{PkiError, read_key_file, read_root_file};
use quorate_keys::signing::{KeyCertificate, MemberKeys, SigningKey};

use super::settings::Draft;
use crate::consensus::{ConsensusMode, SigningKeys};

/// The raw flag values; an empty string means unset.
#[derive(Debug, Default)]
pub(super) struct ConsensusDraft {
    pub(super) mode: ConsensusMode,
    pub(super) key_file: String,
    pub(super) cert_file: String,
    pub(super) root_file: String,
    pub(super) requires_post_quantum: bool,
}

impl Draft {
    /// The member's keys; `None` in a mode that signs nothing.
    ///
    /// # Errors
    /// A message that names the flag and the file.
    pub(super) fn signing_keys(&self) -> Result<Option<SigningKeys>, String> {
        let draft = &self.consensus;
        if draft.mode == ConsensusMode::Raft {
            return Ok(None);
        }
        let mode = draft.mode.name();
        // Otherwise the member would run plain Raft in that mode's place.
        if !super::added::get().extensions.contains(&mode) {
            return Err(lacks(format_args!("--consensus {mode}"), mode));
        }
        Ok(Some(SigningKeys {
            keys: self.member_keys()?,
            key_file: draft.key_file.clone().into(),
            cert_file: draft.cert_file.clone().into(),
        }))
    }

    fn member_keys(&self) -> Result<MemberKeys, String> {
        let draft = &self.consensus;
        let read_key = |path: &Path| read_key_file(path, SigningKey::from_pem);
        let key = draft.read("signing-key-file", &draft.key_file, read_key)?;
        let read_certificate = |path: &Path| read_key_file(path, KeyCertificate::from_pem);
        let certificate = draft.read("signing-cert-file", &draft.cert_file, read_certificate)?;
        let root = draft.read("trusted-root-file", &draft.root_file, read_root_file)?;
        let refused = |cause: String| format!("--signing-cert-file {}: {cause}", draft.cert_file);
        let keys = MemberKeys::new(key, certificate, root, draft.requires_post_quantum)
            .map_err(|error| refused(error.to_string()))?;
        let claims = keys.claims();
        for (flag, given, certified) in [
            ("name", &self.name, &claims.member),
            ("initial-cluster-token", &self.initial_cluster_token, &claims.cluster),
        ] {
            if given != certified {
                return Err(refused(format!("it is for {certified:?}, and --{flag} is {given:?}")));
            }
        }
        Ok(keys)
    }
}

impl ConsensusDraft {
    fn read<T>(
        &self,
        flag: &str,
        path: &str,
        read: fn(&Path) -> Result<T, PkiError>,
    ) -> Result<T, String> {
        if path.is_empty() {
            let mode = self.mode.name();
            return Err(format!("--consensus {mode} needs --{flag}; `quorate pki init` makes it"));
        }
        read(Path::new(path)).map_err(|error| format!("--{flag}: {:#}", anyhow::Error::from(error)))
    }
}
