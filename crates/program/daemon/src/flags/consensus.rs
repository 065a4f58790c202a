//! The consensus mode's settings: its key files are read and checked against the member's flags.

use std::path::Path;

use quorate_keys::pki::read_key_file;
use quorate_keys::signing::{KeyCertificate, MemberKeys, RootPublicKey, SigningError, SigningKey};

use super::settings::Draft;
use crate::consensus::{AccountKeys, Consensus, ConsensusMode};

/// The raw flag values; an empty string means unset.
#[derive(Debug, Default)]
pub(super) struct ConsensusDraft {
    pub(super) mode: ConsensusMode,
    pub(super) key_file: String,
    pub(super) cert_file: String,
    pub(super) root_file: String,
    pub(super) requires_post_quantum: bool,
    pub(super) requires_signatures: bool,
}

impl Draft {
    /// The mode with its keys.
    ///
    /// # Errors
    /// A message that names the flag and the file.
    pub(super) fn consensus(&self) -> Result<Consensus, String> {
        let draft = &self.consensus;
        match draft.mode {
            ConsensusMode::Accountable => Ok(Consensus::Accountable(AccountKeys {
                keys: self.member_keys()?,
                key_file: draft.key_file.clone().into(),
                cert_file: draft.cert_file.clone().into(),
            })),
            ConsensusMode::Bft => {
                Ok(Consensus::Bft(self.member_keys()?, draft.requires_signatures))
            }
            ConsensusMode::Raft => Ok(Consensus::Raft),
        }
    }

    fn member_keys(&self) -> Result<MemberKeys, String> {
        let draft = &self.consensus;
        let key = draft.read("signing-key-file", &draft.key_file, SigningKey::from_pem)?;
        let certificate =
            draft.read("signing-cert-file", &draft.cert_file, KeyCertificate::from_pem)?;
        let root = draft.read("trusted-root-file", &draft.root_file, RootPublicKey::from_pem)?;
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

impl Consensus {
    /// The suite's name for metrics; `mixed` is a hybrid key certified by a classical root.
    pub(super) fn evidence(&self) -> Option<&'static str> {
        let (Self::Accountable(AccountKeys { keys, .. }) | Self::Bft(keys, _)) = self else {
            return None;
        };
        let suite = keys.key.suite();
        Some(if suite.is_post_quantum() == keys.is_post_quantum() { suite.name() } else { "mixed" })
    }
}

impl ConsensusDraft {
    fn read<T>(
        &self,
        flag: &str,
        path: &str,
        parse: fn(&str) -> Result<T, SigningError>,
    ) -> Result<T, String> {
        if path.is_empty() {
            let mode = self.mode.name();
            return Err(format!("--consensus {mode} needs --{flag}; `quorate pki init` makes it"));
        }
        read_key_file(Path::new(path), parse)
            .map_err(|error| format!("--{flag}: {:#}", anyhow::Error::from(error)))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_keys::pki::{Applicant, HolderRole, PkiDirectory};

    use crate::flags::{Action, read};

    #[test]
    fn keys_must_be_this_members_and_the_roots() {
        let home = tempfile::tempdir().unwrap();
        let members = ["a", "b"].map(|name| Applicant {
            role: HolderRole::Member,
            name: name.to_owned(),
            member_id: None,
            hosts: Vec::new(),
            validity: Duration::from_hours(1),
            suite: None,
        });
        for name in ["own", "other"] {
            PkiDirectory::init(&home.path().join(name), "etcd-cluster", false, &members).unwrap();
        }
        let evidence = |more: &str| {
            let line = format!(
                "--name=a --consensus=accountable --trusted-root-file=@/own/root.pub
                 --signing-key-file=@/own/members/a/signing.key
                 --signing-cert-file=@/own/members/a/signing.crt {more}"
            );
            let home = home.path().to_str().unwrap();
            let words = line.split_whitespace().map(|word| word.replace('@', home).into());
            read("quorate server", words.collect(), Vec::new()).map(|asked| {
                let Action::Serve(settings) = asked else { panic!("{asked:?}") };
                settings.server.reporting.evidence
            })
        };
        assert_eq!(evidence(""), Ok(Some("ed25519")));
        assert_eq!(evidence("--consensus=raft"), Ok(None));
        for (more, cause) in [
            ("--name=b", "it is for \"a\", and --name is \"b\""),
            ("--initial-cluster-token=x", "--initial-cluster-token is \"x\""),
            ("--signing-key-file=@/own/members/b/signing.key", "for another signing key"),
            ("--signing-key-file=@/own/members/a/tls.key", "no PEM section"),
            ("--trusted-root-file=@/other/root.pub", "not signed by the trusted root"),
            ("--trusted-root-file=", "needs --trusted-root-file"),
            ("--require-post-quantum-evidence", "Ed25519 only"),
            ("--require-signed-requests", "needs --consensus bft"),
            ("--consensus=paxos", "not raft, accountable or bft"),
        ] {
            let error = evidence(more).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
