//! What the front door asks of a server: one trait, implemented by the binary and by the tests' server in memory.
//!
//! The front door translates and checks; the [`Backend`] decides. A write is [`Backend::propose`]d and answered when this
//! member has applied it. A linearizable read waits for [`Backend::read_barrier`] and then looks at [`Backend::reader`];
//! a serializable one looks at once. Watches follow [`Watches`].

use std::{future::Future, sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_etcd_kv::{
    Command, HashKv, ReadError, Reader, Reply, RequestError,
    auth::{AuthError, Caller, ROOT},
};
use quorate_etcd_proto::{
    etcdserverpb::Member,
    inspect::{MemberBuild, RaftResponse},
};
use quorate_rpc::admission::Permit;

use crate::{admission::open_views::OpenViews, trace::SpanParent, watches::Watches};

/// A running member of a cluster, as its clients' requests see it. Cloning is cheap: clones share one server.
///
/// Every call is made on a runtime thread that serves other clients too: none may block for longer than a read takes.
pub trait Backend: Clone + Send + Sync + 'static {
    /// Who answers; constant for the life of the process.
    fn identity(&self) -> Identity;

    /// A view of the newest state this member has applied.
    fn reader(&self) -> Reader;

    /// Whether this bug is injected: never, but in a build for the simulator.
    fn makes(&self, _: crate::HandlerBug) -> bool {
        false
    }

    /// The newest Raft term this member knows, for response headers. Cheap: called for every response.
    fn raft_term(&self) -> u64;

    /// Resolves once this member has caught up after its start, and at once from then on. Every
    /// request but a probe waits for it first.
    ///
    /// # Errors
    /// [`ServerError::CatchingUp`] when that takes too long; [`ServerError::TooManyRequests`] when
    /// too many wait.
    fn ready(&self) -> impl Future<Output = Result<(), ServerError>> + Send {
        std::future::ready(Ok(()))
    }

    /// What this member waits for before it serves clients; `None` once it does.
    fn catching_up(&self) -> Option<String> {
        None
    }

    /// Whether a snapshot is about to replace this member's state, which is thus known to be old.
    fn receives_snapshot(&self) -> bool {
        false
    }

    /// Requires the role `root` for work that this member does alone, which neither the leader nor
    /// the state machine checks again. Needs a quorum, unless authentication is off and the state
    /// is not known to be old.
    ///
    /// # Errors
    /// The caller is refused; those of a read barrier.
    fn confirm_root(
        &self,
        caller: Option<&Caller>,
    ) -> impl Future<Output = Result<(), ServerError>> + Send {
        async move {
            if self.reader().auth().is_enabled() || self.receives_snapshot() {
                self.read_barrier().await?;
            }
            Ok(self.reader().access(caller)?.root()?)
        }
    }

    /// Replicates `command`, once it is let in, and resolves when this member has applied it. Keeps what `admit` gives until the
    /// proposal is answered, also when nobody waits for the answer any more: that is how long it takes up room. Waiting to be let
    /// in is part of the request's time (etcd: `ReqTimeout`).
    ///
    /// # Errors
    /// [`ServerError::Request`] is a definite refusal, and so is what `admit` refuses with. Of the others, only
    /// [`ServerError::TooManyRequests`], [`ServerError::RequestTooLarge`] and [`ServerError::NoLeader`] promise that the
    /// command was not carried out.
    fn propose(
        &self,
        command: &Command,
        admit: impl Future<Output = Result<Admitted, ServerError>> + Send,
    ) -> impl Future<Output = Result<Reply, ServerError>> + Send;

    /// Resolves once [`Backend::reader`] shows everything that was acknowledged before this call, by any member.
    ///
    /// # Errors
    /// [`ServerError::Timeout`] and its kin, when leadership could not be confirmed in time.
    fn read_barrier(&self) -> impl Future<Output = Result<(), ServerError>> + Send;

    /// The member's state now.
    fn status(&self) -> Status;

    /// The member's view of consensus at one moment, by its core; the front door adds the header. Terms, votes and log are durable
    /// when it resolves. Needs no leader.
    ///
    /// # Errors
    /// [`ServerError::Internal`] when there is no core to look at.
    fn raft(&self) -> impl Future<Output = Result<RaftResponse, ServerError>> + Send;

    /// The same of a witness, which is asked over the peer connection.
    ///
    /// # Errors
    /// [`MembersError::NotFound`]: it is no witness of this cluster. [`ServerError::Timeout`]: it did not answer.
    fn raft_of_witness(
        &self,
        id: u64,
    ) -> impl Future<Output = Result<RaftResponse, ServerError>> + Send {
        let _ = id;
        async { Err(ServerError::Members(MembersError::NotFound)) }
    }

    /// Hands leadership to the member `to`, and resolves when this member knows it as the leader.
    ///
    /// # Errors
    /// [`ServerError::NotLeader`] unless this member leads; [`ServerError::BadLeaderTransferee`] when `to` is no voter;
    /// [`ServerError::TransferTimeout`] when it did not take over in time.
    fn move_leader(&self, to: u64) -> impl Future<Output = Result<(), ServerError>> + Send;

    /// The same for a client. A server that waits for `to` first checks `caller` again afterwards.
    ///
    /// # Errors
    /// Those of [`Backend::move_leader`]; [`ServerError::Request`]: `caller` has lost the role `root`.
    fn move_leader_for(
        &self,
        caller: Option<&Caller>,
        to: u64,
    ) -> impl Future<Output = Result<(), ServerError>> + Send {
        let _ = caller;
        self.move_leader(to)
    }

    /// How long no leader has been known; `None` while there is one. Cheap: asked each second for each stream that
    /// wants a leader.
    fn leaderless_for(&self) -> Option<Duration>;

    /// Whether this member votes and has no data.
    fn is_witness(&self) -> bool {
        false
    }

    /// The cluster's members, as last applied here.
    fn members(&self) -> Vec<Member>;

    /// Changes who the members are, or where they are found, and gives the id of the one that it is about. Resolves when it is
    /// committed; after a [read barrier](Self::read_barrier) this member shows it.
    ///
    /// # Errors
    /// [`ServerError::Members`] is a definite refusal. After [`ServerError::Timeout`] and its kin the members tell what became of it.
    /// [`ServerError::Request`]: `caller` lacks the role `root` in the leader's state.
    fn change_members_for(
        &self,
        caller: Option<&Caller>,
        change: MembersChange,
    ) -> impl Future<Output = Result<u64, ServerError>> + Send {
        let _ = (caller, change);
        std::future::ready(Err(ServerError::Unimplemented("this server's members stay")))
    }

    /// Makes a removal only while all of `relies_on` are still members. A server without stores of
    /// regions gets an empty list.
    ///
    /// # Errors
    /// [`ServerError::Refused`] if one of them was removed first, and those of
    /// [`Backend::change_members_for`].
    fn change_members_relying_on(
        &self,
        caller: Option<&Caller>,
        change: MembersChange,
        relies_on: Vec<u64>,
    ) -> impl Future<Output = Result<u64, ServerError>> + Send {
        let _ = relies_on;
        self.change_members_for(caller, change)
    }

    /// The same on the server's own authority, which is `root`'s. Never for a client's request.
    ///
    /// # Errors
    /// Those of [`Backend::change_members_for`].
    fn change_members(
        &self,
        change: MembersChange,
    ) -> impl Future<Output = Result<u64, ServerError>> + Send {
        async { self.change_members_for(Some(&Caller::certified(ROOT)), change).await }
    }

    /// Starts the time of these leases anew, together, and tells the full time to live of each in seconds; `None` for a
    /// lease that is not there. The leader does it; a follower asks the leader.
    ///
    /// # Errors
    /// [`ServerError::NoLeader`], [`ServerError::Timeout`] and their kin. Some may have been renewed then.
    fn leases_renew(
        &self,
        ids: Vec<i64>,
    ) -> impl Future<Output = Result<Vec<Option<i64>>, ServerError>> + Send;

    /// How long the lease still has, by the leader's clock; `None` for a lease that is not there.
    ///
    /// # Errors
    /// [`ServerError::LeaderChanged`] when leadership moved meanwhile; [`ServerError::Timeout`] and its kin.
    fn lease_time_to_live(
        &self,
        id: i64,
    ) -> impl Future<Output = Result<Option<LeaseTimeToLive>, ServerError>> + Send;

    /// How many leases there are.
    fn lease_count(&self) -> usize;

    /// How many keys there are; `None` while they are being counted.
    fn key_count(&self) -> Option<i64> {
        None
    }

    /// Resolves once no defragmentation is under way.
    fn defragment_idle(&self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Resolves once the free space in the file of the state is given back to the system; at once when there is little.
    ///
    /// # Errors
    /// [`ServerError::Internal`] when the smaller file can't be written. The member goes on with the old one.
    fn defragment(&self) -> impl Future<Output = Result<(), ServerError>> + Send {
        std::future::ready(Ok(()))
    }

    /// Where the member publishes every applied revision.
    fn watches(&self) -> &Arc<Watches>;

    /// Where streams that show an old state are noted, so that the member can take them back.
    fn views(&self) -> &Arc<OpenViews>;

    /// The hash that was kept of a compaction at exactly `revision`, if one was.
    fn compaction_hash(&self, revision: i64) -> Option<HashKv>;

    /// Resolves once this member has physically removed what a compaction at `revision` made unreachable.
    ///
    /// # Errors
    /// [`ServerError::Stopped`] when the member stops before.
    fn purged(&self, revision: i64) -> impl Future<Output = Result<(), ServerError>> + Send;

    /// Puts a question of [`examination`](crate::examination) to a peer. `None`: no answer came.
    fn examine_peer(
        &self,
        member: u64,
        question: &'static [u8],
    ) -> impl Future<Output = Option<Bytes>> + Send {
        let _ = (member, question);
        async { None }
    }

    /// Asks every member what it runs.
    fn builds(&self) -> impl Future<Output = Vec<MemberBuild>> + Send {
        async { Vec::new() }
    }

    /// Raises the cluster's feature level to `level`, unless it is there.
    ///
    /// # Errors
    /// [`ServerError::LevelRefused`], `caller` lacks the role `root`, and those of a proposal.
    fn raise_level(
        &self,
        caller: Option<&Caller>,
        level: u32,
    ) -> impl Future<Output = Result<(), ServerError>> + Send {
        let _ = caller;
        async move { Err(ServerError::LevelRefused(level, "this server has no levels".to_owned())) }
    }

    /// Adds the families that only this kind of server has to `/metrics`.
    fn write_metrics(&self, _: &mut quorate_rpc::metrics::MetricsPage) {}

    /// Opens a snapshot of the newest applied state for streaming to a client.
    ///
    /// # Errors
    /// [`ServerError::Internal`] when the state can't be read.
    fn snapshot(&self) -> Result<SnapshotStream, ServerError>;
}

/// A proposal's leave to be on its way. It gives its room back when it is dropped.
#[derive(Debug)]
pub struct Admitted {
    pub(crate) _room: Permit,
    pub(crate) _heavy: Vec<Permit>,
    pub(crate) reply_bytes_max: usize,
    pub(crate) kept_bytes: u64,
    pub(crate) trace: Option<Arc<SpanParent>>,
}

impl Admitted {
    /// The span of its call, if that is sampled.
    pub fn trace(&self) -> Option<Arc<SpanParent>> {
        self.trace.clone()
    }

    /// How much may be read for the answer ([`Committed::reply_bytes_max`](quorate_etcd_kv::Committed::reply_bytes_max)).
    pub fn reply_bytes_max(&self) -> usize {
        self.reply_bytes_max
    }

    /// How many bytes of old values it writes again, which are not in the command.
    pub fn kept_bytes(&self) -> u64 {
        self.kept_bytes
    }
}

/// Who answers a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster, as clients know it.
    pub cluster_id: u64,
    /// This member, as clients know it.
    pub member_id: u64,
}

/// A change of the members that somebody asks for. etcd has no call for the last one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembersChange {
    /// One more, which is found at these peer URLs.
    Add {
        /// `http://host:port` each.
        peer_urls: Vec<String>,
        /// It stays without a vote until it is promoted.
        is_learner: bool,
        /// It votes and has no data.
        is_witness: bool,
    },
    /// One less, for good.
    Remove(u64),
    /// A member is found elsewhere.
    Update {
        /// Which one.
        id: u64,
        /// `http://host:port` each.
        peer_urls: Vec<String>,
    },
    /// A voter becomes a learner. Only recovery asks for it.
    Demote(u64),
    /// A learner gets a vote.
    Promote(u64),
    /// One less, and a new one where it was found, in one step: it gets a vote when it is ready, if the old one had one or was to.
    Replace(u64),
}

/// Why the members stay as they are. [`crate::errors`] has etcd's codes and texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MembersError {
    /// There is no member with this id.
    #[error("member not found")]
    NotFound,
    /// Another member is found at one of these URLs.
    #[error("peer URLs already exist")]
    UrlExists,
    /// A URL can't be that of a peer, or there is none.
    #[error("given member URLs are invalid")]
    BadUrls,
    /// Only a learner can be promoted.
    #[error("can only promote a learner member")]
    NotLearner,
    /// The learner does not have what the leader has.
    #[error("can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    /// There may be no more of them.
    #[error("too many learner members in cluster")]
    TooManyLearners,
    /// Those that would be left, and can be reached, are no majority.
    #[error("re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    /// Too few members have been connected to this one for long enough.
    #[error("unhealthy cluster")]
    Unhealthy,
    /// Most of the voters would have no data.
    #[error("there must be more members with data than witnesses")]
    TooManyWitnesses,
}

/// A member's state at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The leader's member id, as far as this member knows one.
    pub leader: Option<u64>,
    /// The newest Raft term seen.
    pub raft_term: u64,
    /// The newest log index known to be committed.
    pub commit_index: u64,
    /// The newest log index applied here.
    pub applied_index: u64,
    /// Whether this member has no vote.
    pub is_learner: bool,
    /// Bytes of all keys and values that are kept, with their history: what the quota counts.
    pub db_size_bytes: u64,
    /// Bytes that the state takes on disk. The free ones among them are used again, and no quota counts them.
    pub file_bytes: u64,
    /// Faults that an operator should know of, in words. Alarms and a missing leader are added by the front door.
    pub errors: Vec<String>,
    /// The same of what keeps nothing from being served: `/health` does not speak of it.
    pub warnings: Vec<String>,
}

/// What is known of a lease's time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseTimeToLive {
    /// Seconds left, rounded as etcd does; at least 0.
    pub remaining_ttl: i64,
    /// Seconds it was granted.
    pub granted_ttl: i64,
}

/// A snapshot being read: etcd's database file, which is whole pages.
pub struct SnapshotStream {
    /// Its bytes in order, in chunks, each with the size of the whole; an empty one need not know it. Each is read on a thread that
    /// serves other clients too, so they are small: some 64 KiB.
    pub chunks: Box<dyn Iterator<Item = Result<(Bytes, u64), ServerError>> + Send>,
}

impl std::fmt::Debug for SnapshotStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotStream").finish_non_exhaustive()
    }
}

/// Why a server could not serve a request.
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
    /// A queue is full; nothing was done.
    #[error("too many requests")]
    TooManyRequests,
    /// The member is stopping.
    #[error("server stopped")]
    Stopped,
    /// A transaction would look at more than this many keys while everybody waits; nothing was done.
    #[error("transaction looks at more than {0} keys")]
    TxnTooHeavy(u64),
    /// A write would tell more than this many bytes of pairs in its answer, or write as many again that it does not hold; nothing was
    /// done.
    #[error("request reads more than {0} bytes")]
    ReadsTooMuch(u64),
    /// A read would hold more than so many bytes before its answer can be sent.
    #[error("the read needs more than {0} bytes of memory (--max-read-bytes): ask for fewer keys")]
    ReadTooLarge(usize),
    /// The write was carried out. What its ranges were to tell has grown since it was let in, and is not told.
    #[error("request was carried out, and its answer is too large")]
    AnswerTooLarge,
    /// More alarms are raised than a cluster can have; no other one was.
    #[error("too many alarms are raised")]
    TooManyAlarms,
    /// The cluster, or this connection, has as many leases as it may; no other was granted.
    #[error("too many leases")]
    TooManyLeases,
    /// The encoded request is over the configured size; nothing was done.
    #[error("request is too large")]
    RequestTooLarge,
    /// The feature level stays as it is, for this reason.
    #[error("feature level {0} is refused: {1}")]
    LevelRefused(u32, String),
    /// The member stays, since regions may need its store, which has this id.
    #[error(
        "store {0} of that member can't be retired: {1}. Drain it first, with `quorate ctl store \
         drain {0}`. If it is lost for good, repeat this with `quorate ctl member remove --force` \
         or `replace --force`, and bring its regions back with `quorate ctl store recover`"
    )]
    StoreNeeded(u32, String),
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
    /// This member votes and has no data: another one is to be asked.
    #[error("member is a witness and has no data")]
    Witness,
    /// A learner serves only serializable reads.
    #[error("not supported for a learner")]
    NotSupportedForLearner,
    /// No member has the id asked for.
    #[error("member not found")]
    MemberNotFound,
    /// The members stay as they are.
    #[error(transparent)]
    Members(#[from] MembersError),
    /// A stream is over: the state that it shows kept too much space. Asking anew shows a newer one.
    #[error("the state of this stream kept too much space; ask again")]
    ViewTakenBack,
    /// A watch stream is over: its caller may not read all that it watches any more.
    #[error("permissions have changed; watch again")]
    PermissionsChanged,
    /// The lease of whoever waited for a lock has ended.
    #[error("mutex: session is expired")]
    SessionExpired,
    /// Whoever says something does not lead.
    #[error("election: not leader")]
    NotElected,
    /// Nobody leads.
    #[error("election: no leader")]
    NobodyElected,
    /// A request about a leader names none.
    #[error("\"leader\" field must be provided")]
    NoLeaderKey,
    /// Not built yet; the text says what.
    #[error("{0}")]
    Unimplemented(&'static str),
    /// The server failed: a bug or its environment. The text is for the operator.
    #[error("{0}")]
    Internal(String),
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
            ReadError::Store(store) => Self::Internal(store.to_string()),
            _ => Self::Internal(error.to_string()),
        }
    }
}
