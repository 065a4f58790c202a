//! The consensus mode and its signing keys.

use std::path::PathBuf;

use quorate_keys::signing::MemberKeys;

/// The value of `--consensus`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum ConsensusMode {
    /// Raft: tolerates crashed members, but not lying ones
    #[default]
    Raft,
    /// Raft with signatures, which identify a lying member
    Accountable,
    /// Byzantine fault tolerance: safe while fewer than a third of the members lie
    Bft,
}

impl ConsensusMode {
    /// The value of the flag. Except for Raft, it is the name of the extension that runs the mode.
    pub fn name(self) -> &'static str {
        match self {
            Self::Raft => "raft",
            Self::Accountable => "accountable",
            Self::Bft => "bft",
        }
    }
}

/// A member's keys, and the files that are reread at a key rotation.
#[derive(Clone, Debug)]
pub struct SigningKeys {
    /// They are certified for this member's name and cluster.
    pub keys: MemberKeys,
    /// `--signing-key-file`.
    pub key_file: PathBuf,
    /// `--signing-cert-file`.
    pub cert_file: PathBuf,
}

impl SigningKeys {
    /// The suite's name for metrics; `mixed` is a hybrid key certified by a classical root.
    pub(crate) fn evidence(&self) -> &'static str {
        let suite = self.keys.key.suite();
        if suite.is_post_quantum() == self.keys.is_post_quantum() { suite.name() } else { "mixed" }
    }
}
