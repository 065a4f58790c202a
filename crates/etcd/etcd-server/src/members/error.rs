//! Why a member cannot join a cluster. The texts are written for operators.

use quorate_etcd_kv::COMMAND_VERSION;

/// Why a member cannot join a running cluster, or learn whether it was replaced.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// A member list cannot be decoded.
    #[error("the member list from the cluster is malformed")]
    Malformed(#[source] prost::DecodeError),
    /// No member sent a list.
    #[error("no peer returned the member list")]
    NoAnswer,
    /// The cluster writes commands of this version, which is too new for this program.
    #[error(
        "the cluster writes commands of version {0}, and this program knows {COMMAND_VERSION}: \
         start a later release"
    )]
    TooOld(u32),
    /// A configured member was not added to the cluster.
    #[error(
        "--initial-cluster: no member of the cluster is found at {}, where {name:?} is to be: add \
         it first, with `member add`",
        urls.join(",")
    )]
    NotAdded {
        /// Its name.
        name: String,
        /// Its peer URLs.
        urls: Vec<String>,
    },
    /// The member with these peer URLs is configured twice.
    #[error("--initial-cluster names the member at {} twice", .0.join(","))]
    NamedTwice(Vec<String>),
    /// The configuration lacks this member's name.
    #[error("--initial-cluster does not name {0:?}")]
    NotNamed(String),
    /// These peer URLs are equivalent to those of several members.
    #[error(
        "--initial-cluster: {} is the address of several members: spell it as `member list` does",
        .0.join(",")
    )]
    Ambiguous(Vec<String>),
    /// Members of the clusters with these ids answer, and each cluster awaits this member.
    #[error(
        "--initial-cluster names members of several clusters that await this one, with the ids \
         {0:x?}: stop the members that are left from an earlier restore, and start this one again"
    )]
    SeveralClusters(Vec<u64>),
    /// The initial member with this id has run before, from another directory.
    #[error(
        "member {0:x} has started before, but this data directory is not that member's. Put its \
         own back as it was when it last ran; if it is lost, `quorate ctl member replace {0:x}` \
         makes room for a new member, which is to be started like this one, with an empty \
         directory"
    )]
    StartedBefore(u64),
    /// Too few voters answer to rule out that an initial member has run before.
    #[error(
        "too few members answer to rule out that member {id:x} has started before: start those at \
         {}. If this member has never run, start it with --initial-cluster-state new",
        silent.join(",")
    )]
    TooFewAnswers {
        /// The member's id.
        id: u64,
        /// A peer URL of each voter that did not answer.
        silent: Vec<String>,
    },
}
