//! Reads that need the disk. The test runs the readers' jobs by hand, so a disk takes as long as it
//! likes.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::{
        Arc, Mutex, OnceLock, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use quorate_engine::{
    Batch, Direction, Durability, Engine, Error, KeyBounds, MemoryEngine, SizeBytes, Table, View,
    Visitor,
};
use quorate_etcd_api::{
    Front, Limits, Load, Readers, Settings,
    backend::{Backend, ServerError},
    errors::status_of,
    handle::{
        kv,
        lease::{self, KeepAlives},
        maintenance, range_stream,
        watch::WatchSession,
    },
};
use quorate_etcd_kv::{
    Command, Store, StoreLimits,
    auth::{AuthChange, Caller, ROOT},
    watch::WatchLimits,
};
use quorate_etcd_proto::{
    authpb::{Permission, User, permission::Type},
    etcdserverpb::{
        self as pb, HashKvRequest, PutRequest, RangeRequest, RangeResponse, WatchCreateRequest,
        WatchRequest, range_request::SortTarget, watch_request::RequestUnion,
    },
    grpc::{kv_client::KvClient, maintenance_client::MaintenanceClient},
    mvccpb::Event,
};
use quorate_rpc::{ClientInfo, ClientTransport};
use quorate_vfs::disk_wait;
use tokio_stream::Stream;

use crate::{
    auth::as_root,
    fairness::{Asked, ask, assert_idle, done, load, poll},
    server::{Home, Memory},
};

/// Values that end with this byte are on the disk.
const COLD: u8 = 0xc0;
const VALUE_BYTES: usize = 10_000;

#[derive(Default)]
pub(crate) struct Disk {
    jobs: Mutex<VecDeque<Box<dyn FnOnce() + Send>>>,
    front: OnceLock<Weak<Front>>,
    /// Each get and scan needs the disk, even if it finds nothing.
    holds_all: AtomicBool,
    /// For each read of the disk: its thread, and the turns in use.
    reads: Mutex<Vec<(std::thread::ThreadId, u64)>>,
}

impl std::fmt::Debug for Disk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Disk")
    }
}

impl Readers for Disk {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        self.jobs.lock().unwrap().push_back(job);
    }
}

impl Disk {
    fn read(&self, value: &[u8]) -> Result<(), Error> {
        if !value.ends_with(&[COLD; 100]) && !self.holds_all.load(Relaxed) {
            return Ok(());
        }
        let refused = |source| Error::Io { location: "disk".into(), what: "read".into(), source };
        disk_wait::before_wait().map_err(refused)?;
        let front = self.front.get().and_then(Weak::upgrade);
        let turns = front.map_or(0, |front| load(&front, "slices").used);
        self.reads.lock().unwrap().push((std::thread::current().id(), turns));
        Ok(())
    }

    pub(crate) fn reads(&self) -> usize {
        self.reads.lock().unwrap().len()
    }

    /// From now on each get and scan needs the disk.
    pub(crate) fn hold_all(&self) {
        self.holds_all.store(true, Relaxed);
    }

    pub(crate) fn run_jobs(&self) {
        let jobs = std::mem::take(&mut *self.jobs.lock().unwrap());
        for job in jobs {
            job();
        }
    }

    /// The number of jobs that wait for the test.
    pub(crate) fn jobs(&self) -> usize {
        self.jobs.lock().unwrap().len()
    }

    /// Polls until there is a result. Only the jobs in between may read the disk.
    pub(crate) fn until<T>(&self, mut poll: impl FnMut() -> Option<T>) -> T {
        loop {
            let reads = self.reads();
            let outcome = poll();
            assert_eq!(self.reads(), reads, "the serving thread has read the disk");
            if let Some(outcome) = outcome {
                return outcome;
            }
            self.run_jobs();
        }
    }
}

#[derive(Debug)]
struct OnDisk<T>(T, Arc<Disk>);

impl Engine for OnDisk<MemoryEngine> {
    fn commit(&mut self, batch: Batch, durability: Durability) -> Result<(), Error> {
        self.0.commit(batch, durability)
    }

    fn view(&self) -> Result<Arc<dyn View>, Error> {
        Ok(Arc::new(OnDisk(self.0.view()?, Arc::clone(&self.1))))
    }

    fn views_held(&self) -> usize {
        self.0.views_held()
    }

    fn size_bytes(&self) -> Result<SizeBytes, Error> {
        self.0.size_bytes()
    }
}

impl View for OnDisk<Arc<dyn View>> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let value = self.0.get(table, key)?;
        self.1.read(value.as_deref().unwrap_or_default()).map(|()| value)
    }

    fn scan(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        self.1.read(&[])?;
        let mut read = Ok(());
        self.0.scan(table, range, direction, &mut |key, value| {
            read = self.1.read(value);
            if read.is_ok() { visit(key, value) } else { std::ops::ControlFlow::Break(()) }
        })?;
        read
    }
}

/// A member without keys, which caches none.
pub(crate) fn member_on(disk: &Arc<Disk>) -> Memory {
    let store = Store::open(Box::new(OnDisk(MemoryEngine::new(), Arc::clone(disk)))).unwrap();
    let limits = StoreLimits { key_cache_bytes_max: 0, ..StoreLimits::default() };
    Memory::over(store.with_limits(limits), WatchLimits::default())
}

/// A hundred values under each of `cold/` and `warm/`, and under `mixed/`, whose second half is
/// cold.
fn server(disk: &Arc<Disk>) -> Memory {
    let server = member_on(disk);
    for (prefix, cold_from) in [("cold", 0), ("mixed", 55), ("warm", 100)] {
        for number in 0..100 {
            let value = vec![if number >= cold_from { COLD } else { number }; VALUE_BYTES].into();
            let key = format!("{prefix}/{number:02}").into();
            server.apply(&Command::Put(PutRequest { key, value, ..Default::default() })).unwrap();
        }
    }
    disk.reads.lock().unwrap().clear();
    server
}

/// About ten values a slice.
pub(crate) fn limits() -> Limits {
    Limits { slice_steps: 280, slices_at_once: 1, ..Limits::default() }
}

pub(crate) fn front(limits: Limits) -> (Arc<Front>, Arc<Disk>, Memory) {
    let disk = Arc::<Disk>::default();
    let server = server(&disk);
    let settings = Settings { limits, ..Settings::default() };
    let front = Front::new(server.clone(), settings, Arc::default());
    let front = Arc::new(front.with_readers(Arc::clone(&disk) as _));
    disk.front.set(Arc::downgrade(&front)).unwrap();
    (front, disk, server)
}

pub(crate) fn list(prefix: &str) -> RangeRequest {
    let key = format!("{prefix}/").into();
    let range_end = format!("{prefix}0").into();
    RangeRequest { key, range_end, ..RangeRequest::default() }
}

fn get(key: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), ..RangeRequest::default() }
}

pub(crate) fn range(front: &Arc<Front>, request: RangeRequest) -> Asked<RangeResponse> {
    ask(front, async move |front| kv::range(&front, request).await)
}

#[test]
fn only_readers_wait_for_the_disk_and_hold_no_turn_meanwhile() {
    let (front, disk, server) = front(limits());
    for request in [get("cold/07"), list("cold"), list("mixed")] {
        let mut asked = range(&front, request.clone());
        let answer = disk.until(|| poll(&mut asked)).unwrap();
        assert!(disk.reads() > 0);
        assert_eq!(answer.kvs, server.reader().range(&request).unwrap().kvs);
    }
    let request = HashKvRequest { revision: 0 };
    let mut hash = ask(&front, async move |front| maintenance::hash_kv(&front, request).await);
    let hash = disk.until(|| poll(&mut hash)).unwrap().hash;
    assert_eq!(hash, server.reader().hash_kv(0).unwrap().hash);
    assert!(disk.reads.lock().unwrap().iter().all(|(_, turns)| *turns == 0));
    assert_idle(&front);
}

#[test]
fn warm_reads_wait_for_nothing_that_cold_ones_hold() {
    let limits = Limits {
        readers_max: 2,
        long_readers_max: 1,
        long_reads_max: 1,
        answer_bytes_max: 300 << 10,
        // A job holds its turn until the test runs it.
        slices_at_once: 2,
        ..limits()
    };
    let (front, disk, _) = front(limits);
    let mut cold: Vec<_> = (0..4).map(|_| range(&front, list("cold"))).collect();
    disk.until(|| {
        assert!(cold.iter_mut().all(|one| poll(one).is_none()));
        (load(&front, "cold_answer_overdraft").used == 1).then_some(())
    });
    cold.extend((0..3).map(|_| range(&front, get("cold/07"))));
    assert!(cold.iter_mut().all(|one| poll(one).is_none()));
    assert_eq!(load(&front, "readers"), Load { used: 2, waiting: 1 });
    assert_eq!(load(&front, "long_readers").used, 1);

    assert_eq!(poll(&mut range(&front, get("warm/07"))).unwrap().unwrap().count, 1);
    assert_eq!(done(range(&front, list("warm"))).unwrap().kvs.len(), 100);

    let reads = disk.reads();
    drop(cold);
    disk.run_jobs();
    assert_eq!(disk.reads(), reads, "the jobs of clients that have left are skipped");
    assert_idle(&front);
}

/// Each list is twice what it reserves, and all together are three times the limit.
#[test]
fn half_built_lists_stay_within_their_bytes_and_all_end() {
    let answer_bytes_max = 4 << 20;
    let limits = Limits { answer_bytes_max, range_kept_bytes_max: 0, ..limits() };
    for (prefix, lane) in [("warm", "answer_bytes"), ("cold", "cold_answer_bytes")] {
        let (front, disk, _) = front(limits.clone());
        let mut lists: Vec<_> = (0..12).map(|_| range(&front, list(prefix))).collect();
        let mut most = 0;
        disk.until(|| {
            lists.retain_mut(|one| {
                let answer = poll(one);
                most = most.max(load(&front, lane).used);
                answer.map(|answer| assert_eq!(answer.unwrap().kvs.len(), 100)).is_none()
            });
            lists.is_empty().then_some(())
        });
        let one_list = 102 * VALUE_BYTES as u64;
        assert!((3 * one_list..answer_bytes_max + one_list).contains(&most), "{prefix}: {most}");
        assert_idle(&front);
    }
}

#[test]
fn streamed_range_moves_to_a_reader_without_losing_a_pair() {
    let (front, disk, server) = front(limits());
    let sorted = RangeRequest { sort_target: SortTarget::Mod.into(), ..list("mixed") };
    for request in [list("mixed"), RangeRequest { limit: 70, ..list("mixed") }, sorted] {
        let expected = server.reader().range(&request).unwrap();
        let opened =
            ask(&front, async move |front| range_stream::range_stream(&front, request).await);
        let mut chunks = done(opened).unwrap();
        let mut all = RangeResponse::default();
        let mut next =
            || match Pin::new(&mut chunks).poll_next(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(chunk) => Some(chunk),
                Poll::Pending => None,
            };
        while let Some(chunk) = disk.until(&mut next) {
            let chunk = chunk.unwrap().range_response.unwrap();
            all = RangeResponse { kvs: [all.kvs, chunk.kvs].concat(), ..chunk };
        }
        assert_eq!((all.count, all.more), (expected.count, expected.more));
        assert_eq!(all.kvs, expected.kvs);
    }
    assert_idle(&front);
}

fn watch(
    front: &Arc<Front>,
    prefix: &str,
    start_revision: i64,
) -> impl FnMut() -> Option<Vec<Event>> + use<> {
    let RangeRequest { key, range_end, .. } = list(prefix);
    let create =
        WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut session = WatchSession::new(front, tokio_stream::iter([Ok::<_, ServerError>(request)]));
    move || match Pin::new(&mut session).poll_next(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(response) => Some(response.unwrap().unwrap().events),
        Poll::Pending => None,
    }
}

#[test]
fn watch_reads_history_and_previous_values_on_a_reader() {
    let (front, disk, server) = front(limits());
    let mut next = watch(&front, "mixed", 1);
    let mut events = Vec::new();
    while events.len() < 100 {
        events.extend(disk.until(&mut next));
    }
    let pairs: Vec<_> = events.into_iter().map(|event| event.kv.unwrap()).collect();
    assert_eq!(pairs, server.reader().range(&list("mixed")).unwrap().kvs);

    // It catches up with the rest of history, and is then in step.
    for _ in 0..100 {
        assert_eq!(disk.until(|| Some(next())), None);
        disk.run_jobs();
    }
    for (old, is_cold) in [(&pairs[7], false), (&pairs[77], true), (&pairs[8], false)] {
        let put = PutRequest { key: old.key.clone(), ..PutRequest::default() };
        server.apply(&Command::Put(put)).unwrap();
        let events = if is_cold { disk.until(&mut next) } else { next().unwrap() };
        assert!(events.iter().map(|event| event.prev_kv.as_ref()).eq([Some(old)]));
    }
}

#[test]
fn reader_prepares_more_events_at_once_unless_slow_clients_hold_much() {
    let (front, disk, server) = front(limits());
    let first_batch = || {
        let mut next = watch(&front, "cold", 1);
        std::iter::repeat_with(|| disk.until(&mut next).len()).find(|events| *events > 0).unwrap()
    };
    assert!((40..60).contains(&first_batch()));
    // Each has taken a megabyte of new revisions, and sent only their beginning.
    let mut slow: Vec<_> = (0..12).map(|_| watch(&front, "new", 0)).collect();
    assert!(slow.iter_mut().all(|next| next() == Some(Vec::new())));
    for number in 0..100 {
        let key = format!("new/{number}").into();
        let value = vec![0; VALUE_BYTES].into();
        server.apply(&Command::Put(PutRequest { key, value, ..Default::default() })).unwrap();
    }
    assert!(slow.iter_mut().all(|next| next().is_some_and(|events| events.len() < 10)));
    assert!(first_batch() < 10);
}

#[test]
fn watch_that_ends_while_a_reader_has_it_is_closed() {
    let (front, disk, _) = front(limits());
    let mut next = watch(&front, "cold", 1);
    while disk.jobs.lock().unwrap().is_empty() {
        next();
    }
    drop(next);
    disk.run_jobs();
    assert_idle(&front);
}

/// The list meets the disk after its first bytes are sent.
#[tokio::test]
async fn server_reads_the_disk_on_other_threads_than_it_serves_on() {
    let disk = Arc::<Disk>::default();
    let limits = Limits { range_kept_bytes_max: 300 << 10, ..limits() };
    let home = Home::over(server(&disk), Settings { limits, ..Settings::default() });
    let mut client = KvClient::new(home.channel().await);
    for request in [get("cold/07"), list("mixed"), list("cold")] {
        let answer = client.range(request.clone()).await.unwrap().into_inner();
        let reads = std::mem::take(&mut *disk.reads.lock().unwrap());
        assert!(
            !reads.is_empty() && !reads.iter().any(|(thread, _)| home.server.serves_on(*thread))
        );
        assert_eq!(answer.kvs, home.server.reader().range(&request).unwrap().kvs);
    }
}

/// Lease 1 has a key of the user `ann`, and lease 2 another one. Returns her front.
fn with_leases(front: &Front, server: &Memory) -> Arc<Front> {
    let perm =
        Permission { perm_type: Type::Readwrite.into(), key: "a".into(), ..Default::default() };
    for name in [ROOT, "ann"] {
        let user = name.into();
        let role = name.into();
        let perm = Some(perm.clone());
        for change in [
            AuthChange::UserAdd(User { name: name.into(), ..User::default() }),
            AuthChange::RoleAdd(name.into()),
            AuthChange::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
                name: name.into(),
                perm,
            }),
            AuthChange::UserGrantRole(pb::AuthUserGrantRoleRequest { user, role }),
        ] {
            as_root(server, change);
        }
    }
    for (id, key) in [(1, "a"), (2, "b")] {
        as_root(server, Command::LeaseGrant(pb::LeaseGrantRequest { id, ttl: 600 }));
        let put = PutRequest { key: key.into(), lease: id, ..Default::default() };
        as_root(server, Command::Put(put));
    }
    as_root(server, AuthChange::Enable(true));
    Arc::new(front.for_caller(Some(Caller::certified("ann"))))
}

fn is_denied<T>(outcome: Result<T, ServerError>) -> bool {
    outcome.is_err_and(|error| status_of(&error).code() == tonic::Code::PermissionDenied)
}

#[test]
fn lease_calls_check_permissions_and_list_keys_on_readers() {
    let (front, disk, server) = front(limits());
    let ann = with_leases(&front, &server);
    disk.holds_all.store(true, Relaxed);
    let time_to_live = |id| {
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        let mut asked = ask(&ann, async move |front| lease::time_to_live(&front, request).await);
        disk.until(|| poll(&mut asked))
    };
    assert_eq!(time_to_live(1).unwrap().keys, ["a"]);
    assert!(is_denied(time_to_live(2)));
    assert_eq!(time_to_live(3).unwrap().ttl, -1);

    let requests = [1, 1, 2].map(|id| Ok::<_, ServerError>(pb::LeaseKeepAliveRequest { id }));
    let mut renewals = KeepAlives::new(&ann, tokio_stream::iter(requests));
    let mut next =
        || match Pin::new(&mut renewals).poll_next(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(answer) => Some(answer.unwrap()),
            Poll::Pending => None,
        };
    for _ in 0..2 {
        assert_eq!(disk.until(&mut next).unwrap().ttl, 600);
    }
    assert!(is_denied(disk.until(&mut next)));

    let put = PutRequest { key: "a".into(), lease: 2, ..Default::default() };
    let mut put = ask(&ann, async move |front| kv::put(&front, put).await);
    assert!(is_denied(disk.until(|| poll(&mut put))));
    assert_idle(&front);
}

#[test]
fn grant_counts_its_clients_leases_on_a_reader_and_forgets_none_if_canceled() {
    let (front, disk, server) = front(Limits { leases_of_client_max: 1, ..limits() });
    let grant = |id| {
        let request = pb::LeaseGrantRequest { id, ttl: 600 };
        ask(&front, async move |front| lease::grant(&front, request).await)
    };
    done(grant(1)).unwrap();
    disk.holds_all.store(true, Relaxed);
    assert!(poll(&mut grant(2)).is_none());
    let mut second = grant(2);
    assert!(matches!(disk.until(|| poll(&mut second)), Err(ServerError::TooManyLeases)));
    disk.holds_all.store(false, Relaxed);
    server.apply(&Command::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 })).unwrap();
    done(grant(2)).unwrap();
}

/// As the reply to a signed request, which takes some failed reads for empty ones.
#[test]
fn sliced_read_starts_over_on_readers_even_if_it_ignores_the_refusal() {
    let (front, disk, server) = front(limits());
    let begin = move || {
        let reader = server.reader();
        async move {
            let mut bytes = 0;
            for key in ["warm/01", "cold/01", "cold/02"] {
                bytes += reader.range(&get(key)).map_or(0, |it| it.kvs[0].value.len());
                tokio::task::yield_now().await;
            }
            bytes
        }
    };
    let client = Arc::new(ClientTransport::default()).connect(ClientInfo::default()).claimant();
    let mut read = ask(&front, async move |front| front.read_in_slices(client, begin).await);
    assert_eq!(disk.until(|| poll(&mut read)).unwrap(), 3 * VALUE_BYTES);
    assert_idle(&front);
}

#[tokio::test]
async fn status_reads_the_alarms_on_a_reader() {
    let disk = Arc::<Disk>::default();
    let home = Home::over(server(&disk), Settings::default());
    disk.holds_all.store(true, Relaxed);
    MaintenanceClient::new(home.channel().await).status(pb::StatusRequest {}).await.unwrap();
    let reads = disk.reads.lock().unwrap();
    assert!(!reads.is_empty() && !reads.iter().any(|(thread, _)| home.server.serves_on(*thread)));
}
