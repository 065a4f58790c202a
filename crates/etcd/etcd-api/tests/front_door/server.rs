//! An in-memory backend, and the API layer in front of it.

use std::{
    collections::HashSet,
    net::SocketAddr,
    sync::{
        Arc, Mutex, RwLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread::{self, ThreadId},
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_engine::{Durability, MemoryEngine};
use quorate_etcd_api::{
    Division, Settings,
    backend::{
        Admitted, Backend, Identity, LeaseTimeToLive, MembersChange, ServerError, SnapshotStream,
        Status as ServerStatus,
    },
    feed::Feed,
    layers::{BackendLayers, LeaseClock},
    open_views::OpenViews,
    serve::{ListenAddress, Running, ServeConfig, serve},
    watches::Watches,
};
use quorate_etcd_kv::{
    Budget, Command, Committed, HashKv, Lessor, Reader, Reply, Store,
    auth::Caller,
    feed::FeedPosition,
    lessor::{Renewal, lease_owner},
    watch::WatchLimits,
};
use quorate_etcd_proto::{etcdserverpb::Member, inspect::RaftResponse};
use tokio::sync::{Notify, oneshot};
use tonic::{Code, Status, transport::Channel};

pub(crate) const IDENTITY: Identity = Identity { cluster_id: 0xc1, member_id: 0xa1 };
pub(crate) const TERM: u64 = 7;
/// The size of the server's snapshot: more than one piece, and not a whole number of them.
pub(crate) const SNAPSHOT_BYTES: usize = 100_352;

struct Inner {
    store: Mutex<Store>,
    reader: RwLock<Reader>,
    lessor: Mutex<Lessor>,
    watches: Arc<Watches>,
    division: Division,
    views: Arc<OpenViews>,
    leaderless_since: Mutex<Option<Instant>>,
    /// Applied as soon as the next reader is taken.
    after_next_read: Mutex<Option<Command>>,
    applied_after_read: Notify,
    is_catching_up: AtomicBool,
    redirects: AtomicBool,
    is_witness: AtomicBool,
    /// Applied between a proposal's cost estimate and its application.
    before_next_write: Mutex<Option<Command>>,
    /// Proposals that are never answered, once there may be any.
    proposals_kept: Mutex<Option<Vec<Admitted>>>,
    /// Proposals wait while this is locked for writing.
    proposal_gate: tokio::sync::RwLock<()>,
    /// The same for read barriers and renewals.
    leader_gate: tokio::sync::RwLock<()>,
    /// Committed, and applied at a later wait for the quorum: after so many others.
    unapplied: Mutex<Option<(usize, Command)>>,
    /// The next wait for the quorum lasts until this is closed.
    stall: Mutex<Option<oneshot::Receiver<()>>>,
    defragmenting: tokio::sync::Mutex<()>,
    feed: Feed,
    started: Instant,
    /// The number of renewal batches.
    renewals: AtomicU64,
    /// The threads on which linearizable reads were asked for.
    reading_threads: Mutex<HashSet<ThreadId>>,
}

/// A single-member backend that applies proposals at once.
#[derive(Clone)]
pub(crate) struct Memory(Arc<Inner>);

impl Memory {
    pub(crate) fn new(limits: WatchLimits) -> Self {
        Self::over(Store::open(Box::new(MemoryEngine::new())).unwrap(), limits)
    }

    pub(crate) fn over(store: Store, limits: WatchLimits) -> Self {
        let reader = store.reader();
        let mut lessor = Lessor::new(reader.leases().unwrap(), 300);
        lessor.promote(0, 0, 1);
        let division = Division::default();
        division.set(reader.auth().tenants().divides_resources());
        Self(Arc::new(Inner {
            division,
            views: Arc::default(),
            watches: Arc::new(Watches::new(reader.revision(), limits)),
            reader: RwLock::new(reader),
            store: Mutex::new(store),
            lessor: Mutex::new(lessor),
            leaderless_since: Mutex::new(None),
            after_next_read: Mutex::new(None),
            applied_after_read: Notify::new(),
            is_catching_up: AtomicBool::new(false),
            redirects: AtomicBool::new(false),
            is_witness: AtomicBool::new(false),
            before_next_write: Mutex::new(None),
            proposals_kept: Mutex::new(None),
            proposal_gate: tokio::sync::RwLock::new(()),
            leader_gate: tokio::sync::RwLock::new(()),
            unapplied: Mutex::new(None),
            stall: Mutex::new(None),
            defragmenting: tokio::sync::Mutex::new(()),
            feed: Feed::new(FeedPosition::default(), 0),
            started: Instant::now(),
            renewals: AtomicU64::new(0),
            reading_threads: Mutex::default(),
        }))
    }

    /// With other bounds on what watches hold.
    pub(crate) fn holding(history_bytes_max: usize, held_bytes_max: u64) -> Self {
        let server = Self::new(WatchLimits::default());
        let mut inner = Arc::into_inner(server.0).unwrap();
        let watches = Arc::into_inner(inner.watches).unwrap();
        inner.watches = Arc::new(watches.holding(history_bytes_max, held_bytes_max));
        Self(Arc::new(inner))
    }

    /// Takes the leader away, or brings it back.
    pub(crate) fn set_leader(&self, present: bool) {
        *self.0.leaderless_since.lock().unwrap() = (!present).then(Instant::now);
    }

    /// Starts holding proposals without an answer, or releases all that were held.
    pub(crate) fn keep_proposals(&self, keep: bool) {
        *self.0.proposals_kept.lock().unwrap() = keep.then(Vec::new);
    }

    /// Proposals wait until the guard is dropped, and are applied then.
    pub(crate) fn delay_proposals(&self) -> tokio::sync::RwLockWriteGuard<'_, ()> {
        self.0.proposal_gate.try_write().unwrap()
    }

    /// Read barriers and renewals wait until the guard is dropped.
    pub(crate) fn delay_leader(&self) -> tokio::sync::RwLockWriteGuard<'_, ()> {
        self.0.leader_gate.try_write().unwrap()
    }

    async fn reach_leader(&self) {
        if self.0.leader_gate.try_read().is_err() {
            drop(self.0.leader_gate.read().await);
        }
    }

    /// Commits `command` elsewhere during the wait for the quorum that follows `skipped` others.
    /// With 0 the member lags: it applies the command at its next read barrier or proposal.
    pub(crate) fn lag_behind(&self, command: Command, skipped: usize) {
        *self.0.unapplied.lock().unwrap() = Some((skipped, command));
    }

    /// Whether that command is still not applied.
    pub(crate) fn lags(&self) -> bool {
        self.0.unapplied.lock().unwrap().is_some()
    }

    /// The next wait for the quorum lasts until the result is dropped.
    pub(crate) fn stall_next_wait(&self) -> oneshot::Sender<()> {
        let (release, released) = oneshot::channel();
        *self.0.stall.lock().unwrap() = Some(released);
        release
    }

    /// A defragmentation is under way until the guard is dropped.
    pub(crate) fn begin_defragmenting(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.0.defragmenting.try_lock().unwrap()
    }

    async fn wait_for_quorum(&self) {
        let stall = self.0.stall.lock().unwrap().take();
        if let Some(released) = stall {
            let _ = released.await;
        }
        let unapplied = self.0.unapplied.lock().unwrap().take();
        match unapplied {
            Some((0, command)) => drop(self.apply(&command).unwrap()),
            Some((skipped, command)) => self.lag_behind(command, skipped - 1),
            None => {}
        }
    }

    /// The check that a leader makes of a forwarded request.
    async fn check_root_at_leader(&self, caller: Option<&Caller>) -> Result<(), ServerError> {
        self.wait_for_quorum().await;
        Ok(self.reader().access(caller)?.root()?)
    }

    fn unless_kept(&self, admitted: Admitted) -> Option<Admitted> {
        let mut kept = self.0.proposals_kept.lock().unwrap();
        let Some(kept) = kept.as_mut() else { return Some(admitted) };
        kept.push(admitted);
        None
    }

    /// Applies `command` as soon as the next reader was taken: a change in the middle of whatever
    /// reads next.
    pub(crate) fn apply_after_next_read(&self, command: Command) {
        *self.0.after_next_read.lock().unwrap() = Some(command);
    }

    /// Resolves when that command has been applied.
    pub(crate) async fn applied_after_read(&self) {
        self.0.applied_after_read.notified().await;
    }

    pub(crate) fn redirect(&self) {
        self.0.redirects.store(true, Relaxed);
    }

    pub(crate) fn become_witness(&self) {
        self.0.is_witness.store(true, Relaxed);
    }

    pub(crate) fn set_catching_up(&self, is_catching_up: bool) {
        self.0.is_catching_up.store(is_catching_up, Relaxed);
    }

    /// Applies `command` after the next proposal is admitted, and before it is applied.
    pub(crate) fn apply_before_next_write(&self, command: Command) {
        *self.0.before_next_write.lock().unwrap() = Some(command);
    }

    /// The number of renewal batches.
    pub(crate) fn renewals(&self) -> u64 {
        self.0.renewals.load(Relaxed)
    }

    /// The number of threads on which linearizable reads were requested.
    pub(crate) fn reading_threads(&self) -> usize {
        self.0.reading_threads.lock().unwrap().len()
    }

    /// Whether this is one of them.
    pub(crate) fn serves_on(&self, thread: ThreadId) -> bool {
        self.0.reading_threads.lock().unwrap().contains(&thread)
    }

    fn now_ns(&self) -> u64 {
        u64::try_from(self.0.started.elapsed().as_nanos()).unwrap()
    }

    fn needs_leader(&self) -> Result<(), ServerError> {
        if self.leaderless_for().is_some() { Err(ServerError::NoLeader) } else { Ok(()) }
    }

    pub(crate) fn apply(&self, command: &Command) -> Result<Reply, ServerError> {
        self.apply_admitted(command, None)
    }

    fn apply_admitted(
        &self,
        command: &Command,
        admitted: Option<&Admitted>,
    ) -> Result<Reply, ServerError> {
        let reply_bytes_max = admitted.map_or(usize::MAX, Admitted::reply_bytes_max);
        let mut store = self.0.store.lock().unwrap();
        let index = store.applied().index + 1;
        let bytes = command.encode();
        let entry = Committed { index, term: TERM, command: Some(&bytes), reply_bytes_max };
        let mut output = store.apply(&[entry], Durability::Relaxed).unwrap();
        admitted.inspect(|it| it.settle(output.stored_bytes[0]));
        while store.is_counting_usage() {
            store.count_usage_within(&mut Budget::unlimited()).unwrap();
        }
        self.0.division.set(store.reader().auth().tenants().divides_resources());
        *self.0.reader.write().unwrap() = store.reader();
        self.0.watches.publish(&output.revisions);
        let now = self.now_ns();
        output.leases.iter().for_each(|change| self.0.lessor.lock().unwrap().apply(now, change));
        Ok(output.replies.remove(0)?)
    }
}

impl BackendLayers for Memory {
    fn feed(&self) -> Option<&Feed> {
        Some(&self.0.feed)
    }

    fn lease_clock(&self) -> Option<&dyn LeaseClock> {
        Some(self)
    }
}

impl LeaseClock for Memory {
    fn stored_time_to_live(&self, id: i64) -> Result<Option<LeaseTimeToLive>, ServerError> {
        let reader = self.reader();
        let Some(record) = reader.lease(id)? else { return Ok(None) };
        let remaining_ttl = self.0.lessor.lock().unwrap().remaining(self.now_ns(), id).unwrap();
        Ok(Some(LeaseTimeToLive { remaining_ttl, granted_ttl: record.ttl }))
    }
}

impl Backend for Memory {
    fn identity(&self) -> Identity {
        IDENTITY
    }

    fn reader(&self) -> Reader {
        let reader = self.0.reader.read().unwrap().clone();
        let due = self.0.after_next_read.lock().unwrap().take();
        if let Some(command) = due {
            self.apply(&command).unwrap();
            self.0.applied_after_read.notify_one();
        }
        reader
    }

    fn raft_term(&self) -> u64 {
        TERM
    }

    async fn ready(&self) -> Result<(), ServerError> {
        self.reach_leader().await;
        self.catching_up().map_or(Ok(()), |why| Err(ServerError::CatchingUp(why)))
    }

    fn redirects(&self) -> bool {
        self.0.redirects.load(Relaxed)
    }

    fn is_witness(&self) -> bool {
        self.0.is_witness.load(Relaxed)
    }

    fn catching_up(&self) -> Option<String> {
        self.0.is_catching_up.load(Relaxed).then(|| "it lags".to_owned())
    }

    async fn propose(
        &self,
        command: &Command,
        admit: impl Future<Output = Result<Admitted, ServerError>> + Send,
    ) -> Result<Reply, ServerError> {
        let admitted = admit.await?;
        self.wait_for_quorum().await;
        let Some(admitted) = self.unless_kept(admitted) else {
            return std::future::pending().await;
        };
        if self.0.proposal_gate.try_read().is_err() {
            drop(self.0.proposal_gate.read().await);
        }
        self.needs_leader()?;
        if let Some(first) = self.0.before_next_write.lock().unwrap().take() {
            self.apply(&first)?;
        }
        self.apply_admitted(command, Some(&admitted))
    }

    async fn read_barrier(&self) -> Result<(), ServerError> {
        self.0.reading_threads.lock().unwrap().insert(thread::current().id());
        self.reach_leader().await;
        self.wait_for_quorum().await;
        self.needs_leader()
    }

    fn status(&self) -> ServerStatus {
        let applied = self.reader().applied().index;
        let size = self.0.store.lock().unwrap().size().unwrap();
        ServerStatus {
            leader: self.leaderless_for().is_none().then_some(IDENTITY.member_id),
            raft_term: TERM,
            commit_index: applied,
            applied_index: applied,
            is_learner: false,
            db_size_bytes: size.in_use,
            quota_bytes: 2 << 30,
            view_bytes: size.total,
            file_bytes: size.total,
            errors: Vec::new(),
            warnings: vec!["kubeadm must not see this in `Status`".to_owned()],
        }
    }

    async fn raft(&self) -> Result<RaftResponse, ServerError> {
        let applied = self.reader().applied().index;
        let voters = vec![IDENTITY.member_id];
        Ok(RaftResponse { term: TERM, applied, voters, ..RaftResponse::default() })
    }

    async fn move_leader(&self, to: u64) -> Result<(), ServerError> {
        self.leaderless_for().map_or(Ok(()), |_| Err(ServerError::NotLeader))?;
        if to == IDENTITY.member_id { Ok(()) } else { Err(ServerError::BadLeaderTransferee) }
    }

    fn leaderless_for(&self) -> Option<Duration> {
        self.0.leaderless_since.lock().unwrap().map(|since| since.elapsed())
    }

    fn members(&self) -> Vec<Member> {
        vec![Member { id: IDENTITY.member_id, name: "a".into(), ..Member::default() }]
    }

    async fn change_members_for(
        &self,
        caller: Option<&Caller>,
        _: MembersChange,
    ) -> Result<u64, ServerError> {
        self.check_root_at_leader(caller).await?;
        Err(ServerError::Unimplemented("this server does not support membership changes"))
    }

    async fn raise_level(&self, caller: Option<&Caller>, level: u32) -> Result<(), ServerError> {
        self.check_root_at_leader(caller).await?;
        Err(ServerError::LevelRefused(level, "this server does not support feature levels".into()))
    }

    async fn defragment_idle(&self) {
        drop(self.0.defragmenting.lock().await);
    }

    async fn leases_renew(&self, ids: Vec<i64>) -> Result<Vec<Option<i64>>, ServerError> {
        self.needs_leader()?;
        self.reach_leader().await;
        self.0.renewals.fetch_add(1, Relaxed);
        let now = self.now_ns();
        let mut lessor = self.0.lessor.lock().unwrap();
        let renewed = |id| match lessor.renew(now, id) {
            Renewal::Renewed { ttl } => Some(ttl),
            Renewal::Unknown | Renewal::Expiring => None,
            Renewal::ResetCheckpointFirst | Renewal::NotPrimary => {
                panic!("the only member counts and never checkpoints")
            }
        };
        Ok(ids.into_iter().map(renewed).collect())
    }

    async fn lease_time_to_live(&self, id: i64) -> Result<Option<LeaseTimeToLive>, ServerError> {
        self.stored_time_to_live(id)
    }

    fn layers(&self) -> Option<&dyn BackendLayers> {
        Some(self)
    }

    fn division(&self) -> Division {
        self.0.division.clone()
    }

    fn lease_count(&self) -> usize {
        self.0.lessor.lock().unwrap().len()
    }

    fn lease_count_of(&self, user: &str) -> usize {
        self.0.lessor.lock().unwrap().holdings().of(lease_owner(user))
    }

    fn watches(&self) -> &Arc<Watches> {
        &self.0.watches
    }

    fn views(&self) -> &Arc<OpenViews> {
        &self.0.views
    }

    fn compaction_hash(&self, _: i64) -> Option<HashKv> {
        None
    }

    async fn purged(&self, _: i64) -> Result<(), ServerError> {
        while self.0.store.lock().unwrap().purge(1000).unwrap() {}
        Ok(())
    }

    fn snapshot(&self) -> Result<SnapshotStream, ServerError> {
        let chunks = std::iter::repeat_n(Bytes::from_static(&[7; 3584]), SNAPSHOT_BYTES / 3584);
        let size_bytes = SNAPSHOT_BYTES as u64;
        Ok(SnapshotStream { chunks: Box::new(chunks.map(move |chunk| Ok((chunk, size_bytes)))) })
    }
}

/// The API layer over an in-memory backend.
pub(crate) struct Home {
    pub(crate) server: Memory,
    pub(crate) address: SocketAddr,
    pub(crate) running: Running,
}

impl Home {
    pub(crate) fn open() -> Self {
        Self::with(Settings::default(), WatchLimits::default())
    }

    pub(crate) fn with(settings: Settings, limits: WatchLimits) -> Self {
        Self::over(Memory::new(limits), settings)
    }

    pub(crate) fn over(server: Memory, settings: Settings) -> Self {
        let any_port = ListenAddress::Tcp(SocketAddr::from(([127, 0, 0, 1], 0)));
        let config =
            ServeConfig { listen: vec![any_port], threads: 2, settings, ..ServeConfig::default() };
        let running = serve(server.clone(), &config).unwrap();
        let ListenAddress::Tcp(address) = running.addresses()[0].clone() else { unreachable!() };
        Self { server, address, running }
    }

    pub(crate) async fn channel(&self) -> Channel {
        let url = format!("http://{}", self.address);
        Channel::from_shared(url).unwrap().connect().await.unwrap()
    }
}

/// Asserts that a call failed with exactly this code and text.
#[track_caller]
pub(crate) fn assert_refused<T: std::fmt::Debug>(
    result: Result<T, Status>,
    code: Code,
    text: &str,
) {
    let status = result.unwrap_err();
    assert_eq!((status.code(), status.message()), (code, text));
}
