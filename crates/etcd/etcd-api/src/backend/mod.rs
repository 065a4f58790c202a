//! The interface between the API layer and a server: one trait, implemented by the binary and by
//! the tests' in-memory server.
//!
//! The API layer translates and validates; the [`Backend`] decides. A write is
//! [`Backend::propose`]d and answered when this member has applied it. A linearizable read waits
//! for [`Backend::read_barrier`] and then reads [`Backend::reader`]; a serializable one reads at
//! once. Watches follow [`Watches`].

mod consultation;
mod error;
pub mod layers;

use std::{future::Future, sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_etcd_kv::{
    Command, HashKv, Reader, Reply, Requester,
    auth::{AuthStore, Caller, Privilege, ROOT, WriteCharge},
};
use quorate_etcd_proto::{
    etcdserverpb::Member,
    inspect::{MemberBuild, RaftResponse},
};
use quorate_rpc::admission::Permit;

pub use self::consultation::{FetchedPage, PageSource, PeerView, SnapshotPage};
pub use self::error::{MembersError, ServerError};
use crate::{
    Division, clock::rate_clock_ns, open_views::OpenViews, trace::SpanParent, watches::Watches,
};

/// A running member of a cluster, as its clients' requests see it. Cloning is cheap: clones share
/// one server.
///
/// Every call is made on a runtime thread that serves other clients too: none may block for longer
/// than a read takes.
pub trait Backend: Clone + Send + Sync + 'static {
    /// The cluster and member ids; constant for the life of the process.
    fn identity(&self) -> Identity;

    /// A view of the newest state this member has applied.
    fn reader(&self) -> Reader;

    /// Whether this bug is injected: never, except in a build for the simulator.
    fn makes(&self, _: crate::HandlerBug) -> bool {
        false
    }

    /// The newest Raft term this member knows, for response headers. Cheap: called for every
    /// response.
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

    /// Notes that a client has called, so the member is not idle.
    fn note_call(&self) {}

    /// The reason why this member does not serve clients yet; `None` once it does.
    fn catching_up(&self) -> Option<String> {
        None
    }

    /// Whether clients should go to the other members, since this one cannot serve and one of them
    /// may. Cheap: called for every request.
    fn redirects(&self) -> bool {
        false
    }

    /// Stands in for a read barrier in the operator's calls, at a member that has paused and so
    /// can pass none. `None` at any other member.
    ///
    /// # Errors
    /// [`ServerError::CatchingUp`]: no peer answers, or users or roles have changed meanwhile.
    fn consult_peer(&self) -> impl Future<Output = Result<Option<PeerView>, ServerError>> + Send {
        std::future::ready(Ok(None))
    }

    /// The error for every read, if this member's state is known not to be its cluster's.
    fn read_refusal(&self) -> Option<ServerError> {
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
            if (self.reader().auth().is_enabled() || self.receives_snapshot())
                && self.consult_peer().await?.is_none()
            {
                self.read_barrier().await?;
            }
            Ok(self.reader().access(caller)?.root()?)
        }
    }

    /// The flag that says whether the newest state has a quota or a rate in force. The default is
    /// for a backend that supports neither.
    fn division(&self) -> Division {
        Division::default()
    }

    /// The newest users and limits, if any quota or rate is in force. Every call with a user and
    /// every write asks, so a server makes it cheap.
    fn limits(&self) -> Option<Arc<AuthStore>> {
        let reader = self.reader();
        reader.auth().tenants().has_limits().then(|| Arc::clone(reader.auth()))
    }

    /// As [`Backend::confirm_root`], for work that a built-in role allows too.
    ///
    /// # Errors
    /// The caller is refused; those of a read barrier.
    fn confirm(
        &self,
        caller: Option<&Caller>,
        privilege: Privilege,
    ) -> impl Future<Output = Result<(), ServerError>> + Send {
        async move {
            if (self.reader().auth().is_enabled() || self.receives_snapshot())
                && self.consult_peer().await?.is_none()
            {
                self.read_barrier().await?;
            }
            Ok(self.reader().access(caller)?.privilege(privilege)?)
        }
    }

    /// Replicates `command` once it is admitted, and resolves when this member has applied it.
    /// Holds the result of `admit` until the proposal is answered, even if the client has gone,
    /// since it uses resources that long. The wait for admission counts toward the request's
    /// timeout (etcd: `ReqTimeout`).
    ///
    /// # Errors
    /// [`ServerError::Request`] is a definite refusal, and so is an error of `admit`. Of the
    /// others, only [`ServerError::TooManyRequests`], [`ServerError::RequestTooLarge`] and
    /// [`ServerError::NoLeader`] guarantee that the command was not applied.
    fn propose(
        &self,
        command: &Command,
        admit: impl Future<Output = Result<Admitted, ServerError>> + Send,
    ) -> impl Future<Output = Result<Reply, ServerError>> + Send;

    /// Resolves once [`Backend::reader`] shows everything that was acknowledged before this call,
    /// by any member.
    ///
    /// # Errors
    /// [`ServerError::Timeout`] and related errors, when leadership could not be confirmed in time.
    fn read_barrier(&self) -> impl Future<Output = Result<(), ServerError>> + Send;

    /// The member's state now.
    fn status(&self) -> Status;

    /// A snapshot of the consensus core's view; the API layer adds the header. Terms, votes and log
    /// are durable when it resolves. Needs no leader.
    ///
    /// # Errors
    /// [`ServerError::Internal`] when there is no core to inspect.
    fn raft(&self) -> impl Future<Output = Result<RaftResponse, ServerError>> + Send;

    /// The same for a witness, which is asked over the peer connection.
    ///
    /// # Errors
    /// [`MembersError::NotFound`]: it is not a witness of this cluster. [`ServerError::Timeout`]:
    /// it did not answer.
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
    /// [`ServerError::NotLeader`] unless this member leads; [`ServerError::BadLeaderTransferee`]
    /// when `to` is no voter; [`ServerError::TransferTimeout`] when it did not take over in time.
    fn move_leader(&self, to: u64) -> impl Future<Output = Result<(), ServerError>> + Send;

    /// The same for a client. A server that waits for `to` first checks `caller` again afterwards.
    ///
    /// # Errors
    /// Those of [`Backend::move_leader`]; [`ServerError::Request`]: `caller` has lost the role
    /// `root`.
    fn move_leader_for(
        &self,
        caller: Option<&Caller>,
        to: u64,
    ) -> impl Future<Output = Result<(), ServerError>> + Send {
        let _ = caller;
        self.move_leader(to)
    }

    /// The time since a leader was last known; `None` while there is one. Cheap: called every
    /// second for each stream that requires a leader.
    fn leaderless_for(&self) -> Option<Duration>;

    /// Whether this member votes and has no data.
    fn is_witness(&self) -> bool {
        false
    }

    /// The cluster's members, as last applied here.
    fn members(&self) -> Vec<Member>;

    /// Changes the membership or a member's addresses, and returns the id of the affected member.
    /// Resolves when it is committed; after a [read barrier](Self::read_barrier) this member shows
    /// it.
    ///
    /// # Errors
    /// [`ServerError::Members`] is a definite refusal. After [`ServerError::Timeout`] and related
    /// errors, the member list shows the outcome.
    /// [`ServerError::Request`]: `caller` lacks the role `root` in the leader's state.
    fn change_members_for(
        &self,
        caller: Option<&Caller>,
        change: MembersChange,
    ) -> impl Future<Output = Result<u64, ServerError>> + Send {
        let _ = (caller, change);
        std::future::ready(Err(ServerError::Unimplemented(
            "this server does not support membership changes",
        )))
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

    /// The addition that is to follow the removal of `old`, with its role. It changes nothing.
    ///
    /// # Errors
    /// Either change would be refused, or `old` still runs and this is not forced.
    fn plan_replacement(
        &self,
        old: u64,
        peer_urls: Vec<String>,
        is_forced: bool,
    ) -> impl Future<Output = Result<MembersChange, ServerError>> + Send {
        let _ = (old, peer_urls, is_forced);
        std::future::ready(Err(ServerError::Unimplemented(
            "this server replaces no member in one step: use `member add` and `member remove`",
        )))
    }

    /// Changes the members on the server's own authority, which is `root`'s. Never for a client's request.
    ///
    /// # Errors
    /// Those of [`Backend::change_members_for`].
    fn change_members(
        &self,
        change: MembersChange,
    ) -> impl Future<Output = Result<u64, ServerError>> + Send {
        async { self.change_members_for(Some(&Caller::certified(ROOT)), change).await }
    }

    /// Renews these leases in one batch, and returns the full time to live of each in seconds;
    /// `None` for a lease that does not exist. The leader does it; a follower asks the leader.
    ///
    /// # Errors
    /// [`ServerError::NoLeader`], [`ServerError::Timeout`] and related errors. Some leases may have
    /// been renewed then.
    fn leases_renew(
        &self,
        ids: Vec<i64>,
    ) -> impl Future<Output = Result<Vec<Option<i64>>, ServerError>> + Send;

    /// The lease's remaining time, by the leader's clock; `None` for a lease that does not exist.
    ///
    /// # Errors
    /// [`ServerError::LeaderChanged`] when leadership moved meanwhile; [`ServerError::Timeout`] and
    /// related errors.
    fn lease_time_to_live(
        &self,
        id: i64,
    ) -> impl Future<Output = Result<Option<LeaseTimeToLive>, ServerError>> + Send;

    /// The number of leases.
    fn lease_count(&self) -> usize;

    /// The number of leases that `user` holds; 0 where their owners are not recorded.
    fn lease_count_of(&self, _user: &str) -> usize {
        0
    }

    /// The alarms in force, as of the newest applied state.
    ///
    /// # Errors
    /// The state cannot be read.
    fn alarms(&self) -> Result<Vec<quorate_etcd_proto::etcdserverpb::AlarmMember>, ServerError> {
        Ok(self.reader().alarms()?)
    }

    /// The number of keys; `None` while they are being counted.
    fn key_count(&self) -> Option<i64> {
        None
    }

    /// Resolves once no defragmentation is under way.
    fn defragment_idle(&self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Resolves once the free space in the file of the state is given back to the system, and no
    /// file holds a compacted value.
    ///
    /// # Errors
    /// [`ServerError::Internal`] when the new files can't be written, or old ones are still in use.
    /// The member goes on with the old ones.
    fn defragment(&self) -> impl Future<Output = Result<(), ServerError>> + Send {
        std::future::ready(Ok(()))
    }

    /// The hub to which the member publishes every applied revision.
    fn watches(&self) -> &Arc<Watches>;

    /// The registry of streams that pin an old state, so that the member can revoke them.
    fn views(&self) -> &Arc<OpenViews>;

    /// The optional features, if this kind of server has any.
    fn layers(&self) -> Option<&dyn layers::BackendLayers> {
        None
    }

    /// The hash that was kept of a compaction at exactly `revision`, if one was.
    fn compaction_hash(&self, revision: i64) -> Option<HashKv>;

    /// Resolves once this member has physically removed what a compaction at `revision` made
    /// unreachable.
    ///
    /// # Errors
    /// [`ServerError::Stopped`] when the member stops before.
    fn purged(&self, revision: i64) -> impl Future<Output = Result<(), ServerError>> + Send;

    /// Sends an [`examination`](crate::examination) query to a peer. `None`: no answer came.
    fn examine_peer(
        &self,
        member: u64,
        question: &'static [u8],
    ) -> impl Future<Output = Option<Bytes>> + Send {
        let _ = (member, question);
        async { None }
    }

    /// Asks every member which build it runs.
    fn builds(&self) -> impl Future<Output = Vec<MemberBuild>> + Send {
        async { Vec::new() }
    }

    /// Raises the cluster's feature level to `level`, unless it has reached it.
    ///
    /// # Errors
    /// [`ServerError::LevelRefused`], `caller` lacks the role `root`, and those of a proposal.
    fn raise_level(
        &self,
        caller: Option<&Caller>,
        level: u32,
    ) -> impl Future<Output = Result<(), ServerError>> + Send {
        let _ = caller;
        async move {
            Err(ServerError::LevelRefused(
                level,
                "this server does not support feature levels".to_owned(),
            ))
        }
    }

    /// The state of the log, for `/metrics`; `None` without Raft, or while it does not answer.
    fn replication(&self) -> impl Future<Output = Option<Replication>> + Send {
        async { None }
    }

    /// Adds the families that only this kind of server has to `/metrics`.
    fn write_metrics(&self, _: &mut quorate_rpc::metrics::MetricsPage) {}

    /// Opens a snapshot of the newest applied state for streaming to a client.
    ///
    /// # Errors
    /// [`ServerError::Internal`] when the state can't be read.
    fn snapshot(&self) -> Result<SnapshotStream, ServerError>;
}

/// The admission permit of a proposal in flight. Dropping it releases its resources.
#[derive(Debug)]
pub struct Admitted {
    pub(crate) _room: Permit,
    pub(crate) _heavy: Vec<Permit>,
    pub(crate) reply_bytes_max: usize,
    pub(crate) kept_bytes: u64,
    pub(crate) charge: Option<WriteCharge>,
    pub(crate) trace: Option<Arc<SpanParent>>,
    pub(crate) address: Option<std::net::SocketAddr>,
    /// The name in the connection's certificate, unless the command names its caller.
    pub(crate) common_name: Option<Arc<str>>,
}

impl Admitted {
    /// The author of `command`, for which this was admitted.
    pub fn requester<'a>(&'a self, command: &'a Command, time_ms: u64) -> Requester<'a> {
        let (user, is_certificate) = match (&self.common_name, command) {
            (Some(name), _) => (&**name, true),
            (None, Command::By(caller, _)) => (&*caller.user, caller.is_certified()),
            (None, _) => ("", false),
        };
        Requester { time_ms, user, is_certificate, address: self.address, is_expiry: false }
    }

    /// Charges its user's rate with the [bytes](quorate_etcd_kv::ApplyOutput::stored_bytes) that
    /// the command has stored. The backend calls it once, after apply and before the answer, so a
    /// client that has left pays too.
    pub fn settle(&self, stored_bytes: usize) {
        if let Some(charge) = &self.charge {
            charge.settle(rate_clock_ns, stored_bytes);
        }
    }

    /// The span of its call, if that is sampled.
    pub fn trace(&self) -> Option<Arc<SpanParent>> {
        self.trace.clone()
    }

    /// The byte limit on reads for the reply
    /// ([`Committed::reply_bytes_max`](quorate_etcd_kv::Committed::reply_bytes_max)).
    pub fn reply_bytes_max(&self) -> usize {
        self.reply_bytes_max
    }

    /// The bytes of old values that it rewrites, which are not in the command.
    pub fn kept_bytes(&self) -> u64 {
        self.kept_bytes
    }
}

/// The identity of the responding member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster, as clients know it.
    pub cluster_id: u64,
    /// This member, as clients know it.
    pub member_id: u64,
}

/// A requested membership change. etcd has no call for the last one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembersChange {
    /// Adds a member with these peer URLs.
    Add {
        /// `http://host:port` each.
        peer_urls: Vec<String>,
        /// It stays without a vote until it is promoted.
        is_learner: bool,
        /// It votes and has no data.
        is_witness: bool,
    },
    /// Removes a member permanently.
    Remove(u64),
    /// Changes a member's peer URLs.
    Update {
        /// The member's id.
        id: u64,
        /// `http://host:port` each.
        peer_urls: Vec<String>,
    },
    /// A voter becomes a learner. Only recovery asks for it.
    Demote(u64),
    /// A learner gets a vote.
    Promote(u64),
    /// Replaces a member by a new one at the same address, in one step. The new one is promoted
    /// once it is ready, if the old one was a voter or was to become one.
    Replace(u64),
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
    /// Bytes of all stored keys and values, with their history. The quota counts these.
    pub db_size_bytes: u64,
    /// The quota in force; `u64::MAX` for none.
    pub quota_bytes: u64,
    /// Bytes that the state takes on disk. The free ones among them are reused, and do not count
    /// toward the quota.
    pub file_bytes: u64,
    /// The part of it that counts against readers of older states: the replaced files that they
    /// retain, or all of it if the engine cannot tell.
    pub view_bytes: u64,
    /// Descriptions of faults that keep it from serving; kubeadm counts a member with any as down.
    /// The API layer adds alarms and a missing leader.
    pub errors: Vec<String>,
    /// Descriptions of faults that do not prevent serving: `/health` and `Status` ignore them.
    pub warnings: Vec<String>,
}

/// A member's Raft log, and how far its peers have it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replication {
    /// The entries that the log holds.
    pub log_entries: u64,
    /// On a leader, each peer's id and the entries that it is not known to have.
    pub peer_lags: Vec<(u64, u64)>,
}

/// The remaining and granted TTL of a lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseTimeToLive {
    /// Seconds left, rounded as etcd does; at least 0.
    pub remaining_ttl: i64,
    /// Seconds it was granted.
    pub granted_ttl: i64,
}

/// A snapshot being read: etcd's database file, which is whole pages.
pub struct SnapshotStream {
    /// Its bytes in order, in chunks, each with the total size, which an empty chunk need not know.
    /// Each is read in turn with the long work of other clients, so they are small: about 64 KiB.
    pub chunks: Box<dyn Iterator<Item = Result<(Bytes, u64), ServerError>> + Send>,
}

impl std::fmt::Debug for SnapshotStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotStream").finish_non_exhaustive()
    }
}
