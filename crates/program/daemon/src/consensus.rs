//! The mode of consensus, and the keys that it signs with.

use std::path::PathBuf;

use quorate_keys::signing::MemberKeys;

/// What `--consensus` names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ConsensusMode {
    /// Members may crash, and do not lie
    #[default]
    Raft,
    /// Raft with signatures, which prove who lied
    Accountable,
    /// Safe while fewer than a third of the members lie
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
    Bft(MemberKeys),
}

/// A member's keys, and the files that a rotation reads.
#[derive(Clone, Debug)]
pub(crate) struct AccountKeys {
    pub(crate) keys: MemberKeys,
    pub(crate) key_file: PathBuf,
    pub(crate) cert_file: PathBuf,
}
