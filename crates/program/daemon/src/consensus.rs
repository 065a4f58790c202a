//! The consensus mode and its signing keys.

use std::path::PathBuf;

use quorate_keys::signing::MemberKeys;

/// The value of `--consensus`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ConsensusMode {
    /// Raft: tolerates crashed members, but not lying ones
    #[default]
    Raft,
    /// Raft with signatures, which identify a lying member
    Accountable,
    /// Byzantine fault tolerance: safe while fewer than a third of the members lie
    Bft,
}

impl ConsensusMode {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Raft => "raft",
            Self::Accountable => "accountable",
            Self::Bft => "bft",
        }
    }
}

/// The mode, with keys that are certified for this member's name and cluster.
#[derive(Clone, Debug)]
pub(crate) enum Consensus {
    Raft,
    Accountable(AccountKeys),
    /// With whether `--require-signed-requests` is set.
    Bft(MemberKeys, bool),
}

/// A member's keys, and the files that are reread at a key rotation.
#[derive(Clone, Debug)]
pub(crate) struct AccountKeys {
    pub(crate) keys: MemberKeys,
    pub(crate) key_file: PathBuf,
    pub(crate) cert_file: PathBuf,
}
