//! The reasons why a backend fails a request.

use quorate_etcd_kv::{ReadError, RequestError, auth::AuthError};

/// The reason for refusing a membership change. [`crate::errors`] has etcd's codes and texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MembersError {
    /// There is no member with this id.
    #[error("member not found")]
    NotFound,
    /// Another member has one of these URLs.
    #[error("peer URLs already exist")]
    UrlExists,
    /// A URL is not a valid peer URL, or there is none.
    #[error("given member URLs are invalid")]
    BadUrls,
    /// Only a learner can be promoted.
    #[error("can only promote a learner member")]
    NotLearner,
    /// The learner has not caught up with the leader.
    #[error("can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    /// The cluster has the maximum number of learners.
    #[error("too many learner members in cluster")]
    TooManyLearners,
    /// The reachable members that would remain are not a majority.
    #[error("re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    /// Too few members have been connected to this one for long enough.
    #[error("unhealthy cluster")]
    Unhealthy,
    /// Most of the voters would have no data.
    #[error("there must be more members with data than witnesses")]
    TooManyWitnesses,
}

/// The reason why a server could not serve a request.
///
/// [`crate::errors`] gives each its gRPC code and etcd's exact text.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServerError {
    /// The request itself was refused, before or while it was applied.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// There is no leader, and waiting for one is pointless now.
    #[error("no leader")]
    NoLeader,
    /// Leadership moved while the request was under way.
    #[error("leader changed")]
    LeaderChanged,
    /// The request's time is up. A write's outcome is unknown.
    #[error("request timed out")]
    Timeout,
    /// As [`ServerError::Timeout`], while a leader was lost.
    #[error("request timed out, possibly due to previous leader failure")]
    TimeoutDueToLeaderFail,
    /// The member has not caught up since its start, for this reason; nothing was done.
    #[error("member is catching up: {0}")]
    CatchingUp(String),
    /// The cluster was restored, and waits for this before it serves clients; nothing was done.
    #[error("the restore is unfinished: {0}")]
    RestoreUnfinished(String),
    /// A queue is full; nothing was done.
    #[error("too many requests")]
    TooManyRequests,
    /// The member is stopping.
    #[error("server stopped")]
    Stopped,
    /// A transaction would scan more than this many keys on the apply thread; nothing was done.
    #[error("transaction looks at more than {0} keys")]
    TxnTooHeavy(u64),
    /// A write would return more than this many bytes of pairs in its response, or rewrite as many
    /// bytes of old values; nothing was done.
    #[error(
        "request reads more than {0} bytes, which is the limit for a write, and lower under a \
         memory limit: change fewer keys at once, or ask for no previous values"
    )]
    ReadsTooMuch(u64),
    /// A read would hold more than this many bytes before its response can be sent.
    #[error("the read needs more than {0} bytes of memory (--max-read-bytes): ask for fewer keys")]
    ReadTooLarge(usize),
    /// A response needs more than this many bytes, which the limit on the memory leaves for one;
    /// nothing was done.
    #[error(
        "the response needs more than {0} bytes, which is what the member's memory limit leaves \
         for one: ask for fewer keys, or give the member more memory"
    )]
    BeyondMemory(usize),
    /// Users and roles would take more than this many bytes; nothing was done.
    #[error(
        "users and roles would take more than {0} bytes, which is what the member's memory limit \
         leaves for them: delete some, or give the members more memory"
    )]
    UsersBeyondMemory(usize),
    /// Other clients have kept the memory that a response needs; nothing was done.
    #[error(
        "other clients hold the memory that the member's memory limit leaves for responses: try \
         again, ask for fewer keys, or give the member more memory"
    )]
    MemoryTaken,
    /// The request has taken effect, and then its response failed for this reason. It is no
    /// refusal: a retry would apply the request again.
    #[error("request was applied, but its response cannot be returned: {0}")]
    Applied(String),
    /// More alarms are raised than a cluster can have; the new one was not raised.
    #[error("too many alarms are raised")]
    TooManyAlarms,
    /// The cluster, or this connection, has reached its limit of leases; the new one was not
    /// granted.
    #[error("too many leases")]
    TooManyLeases,
    /// The encoded request is over the configured size; nothing was done.
    #[error("request is too large")]
    RequestTooLarge,
    /// The feature level was not raised, for this reason.
    #[error("feature level {0} is refused: {1}")]
    LevelRefused(u32, String),
    /// The member was not removed, since regions may need its store, which has this id.
    #[error(
        "store {0} of that member can't be retired: {1}. Start the stores that are down. If this \
         one runs, add stores until there are `tikv-replicas` others, and run `quorate ctl store \
         drain {0}`. If it is lost for good, repeat this with `quorate ctl member remove --force` \
         or `replace --force`, and bring its regions back with `quorate ctl store recover`"
    )]
    StoreNeeded(u32, String),
    /// This member has approved a membership change, and too few others have.
    #[error(
        "the change awaits approvals: this member has given its own, and {needed} of the {members} \
         members must each be asked"
    )]
    AwaitsApprovals {
        /// The approvals that the change needs.
        needed: usize,
        /// The number of members.
        members: usize,
    },
    /// The history begins this many seconds after the requested time.
    #[error(
        "that time is compacted: the history begins {0} s after it. Use a later time, or a backup"
    )]
    TimeCompacted(u64),
    /// The search for the requested time met this revision, which has no time.
    #[error(
        "the time of revision {0} is not known, since it was restored, copied from another \
         cluster, or made below feature level 6 or with --consensus bft. Give a revision, or use a \
         backup"
    )]
    TimeUnknown(i64),
    /// The cluster is not in the state that the request needs; the text says why.
    #[error("{0}")]
    Refused(String),
    /// The layer of sites refuses the request or can't finish it, with this code and text.
    #[error("{1}")]
    Sites(tonic::Code, String),
    /// Only the leader can do this.
    #[error("not leader")]
    NotLeader,
    /// No member that could lead has the id asked for.
    #[error("bad leader transferee")]
    BadLeaderTransferee,
    /// The member asked for did not take over leadership in time.
    #[error("request timed out, leader transfer took too long")]
    TransferTimeout,
    /// This member is a witness and has no data: the client should ask another one.
    #[error("member is a witness and has no data")]
    Witness,
    /// A learner serves only serializable reads.
    #[error("not supported for a learner")]
    NotSupportedForLearner,
    /// No member has the id asked for.
    #[error("member not found")]
    MemberNotFound,
    /// A membership change was refused.
    #[error(transparent)]
    Members(#[from] MembersError),
    /// A stream was ended because its pinned state retained too much space. A retry gets a newer
    /// state.
    #[error("the stream was canceled because its old state retained too much disk space; retry")]
    ViewTakenBack,
    /// A read needs a damaged block of this member's state. The text names the file.
    #[error("these keys are damaged at this member; retry, or ask another member: {0}")]
    Damaged(String),
    /// A watch stream was ended because its caller must log in again.
    #[error("permissions have changed; watch again")]
    PermissionsChanged,
    /// The lease of a client that waited for a lock has expired.
    #[error("mutex: session is expired")]
    SessionExpired,
    /// The client that proclaims a value is not the election's leader.
    #[error("election: not leader")]
    NotElected,
    /// The election has no leader.
    #[error("election: no leader")]
    NobodyElected,
    /// An election request lacks the leader key.
    #[error("\"leader\" field must be provided")]
    NoLeaderKey,
    /// Not implemented; the text says what.
    #[error("{0}")]
    Unimplemented(&'static str),
    /// The server failed: a bug or its environment. The text is for the operator.
    #[error("{0}")]
    Internal(String),
}

impl ServerError {
    /// The error for a request that has already taken effect. Only errors that leave the outcome
    /// open stay as they are.
    #[must_use]
    pub fn after_apply(self) -> Self {
        let is_open = matches!(
            self,
            Self::Timeout
                | Self::TimeoutDueToLeaderFail
                | Self::Stopped
                | Self::Applied(_)
                | Self::Internal(_)
                | Self::Sites(tonic::Code::Unavailable, _)
        );
        if is_open { self } else { Self::Applied(self.to_string()) }
    }
}

impl From<AuthError> for ServerError {
    fn from(error: AuthError) -> Self {
        Self::Request(error.into())
    }
}

impl From<ReadError> for ServerError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Request(request) => Self::Request(request),
            ReadError::Store(store) if store.is_damage() => {
                let cause = std::error::Error::source(&store);
                Self::Damaged(cause.map_or_default(ToString::to_string))
            }
            ReadError::Store(store) => Self::Internal(store.to_string()),
            _ => Self::Internal(error.to_string()),
        }
    }
}
