//! What the Raft side must not wait for: the disk, and locks that others keep for long.
//!
//! That it calls no disk is looked at in each of its rounds, in these clusters and in the simulated
//! world of whole servers.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::SeqCst},
};

use parking_lot::Mutex;
use quorate_etcd_api::backend::{Backend, ServerError};
use quorate_etcd_kv::Command;
use quorate_etcd_member::{LowerLimits, ServerConfig};
use quorate_etcd_proto::etcdserverpb::{LeaseGrantRequest, PutRequest};
use quorate_host::Waiter;
use quorate_node::Scope;
use quorate_vfs::MemoryVfs;

use crate::messages::{Answer, Call};
use crate::start::Started;
use crate::testing::{self, Cluster, Later, MS};

/// Hardly anything that is applied stays in memory.
fn forgetful() -> ServerConfig {
    let limits = LowerLimits {
        append_entries_max: 3,
        append_bytes_max: 1 << 20,
        inflight_appends_max: 4,
        uncommitted_entries_max: 1_000,
        proposals_max: 1_000,
        reads_max: 1_000,
        batch_entries_max: 1_000,
        inbox_max: 1_000,
        inbox_bytes_max: 1 << 20,
        unwritten_bytes_max: 1 << 20,
        cache_bytes_max: 0,
        watch_revisions_max: 1_000,
        watch_pull_bytes_max: 1 << 20,
        snapshot_chunk_bytes: 1 << 20,
    };
    ServerConfig { lower_limits: Some(limits), ..ServerConfig::default() }
}

fn put(cluster: &mut Cluster, member: usize, key: u8) {
    let request = PutRequest { key: vec![key].into(), ..PutRequest::default() };
    cluster.propose(member, &Command::Put(request)).unwrap();
}

/// The leader once read such entries itself, and a disk that hung in a read kept it from
/// everything.
#[test]
fn a_follower_catches_up_from_entries_that_only_the_log_has() {
    let mut cluster = Cluster::new(3, &forgetful());
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    cluster.pass_ms(300);
    let before = cluster.handle(leader).0.replica.status.applied();
    cluster.cut.insert(follower);
    (0..40).for_each(|key| put(&mut cluster, leader, key));
    cluster.cut.clear();
    // What is read and what is written take turns.
    (40..60).for_each(|key| put(&mut cluster, leader, key));
    cluster.pass_ms(500);
    let applied = |member: usize| cluster.members[member].handle.0.replica.status.applied();
    assert_eq!((applied(follower), applied(leader)), (applied(leader), before + 60));
}

#[test]
fn calls_at_a_member_whose_disk_hangs_time_out_early() {
    for is_leader in [true, false] {
        let mut cluster = Cluster::new(3, &ServerConfig::default());
        let ill = (cluster.leader() + usize::from(!is_leader)) % 3;
        put(&mut cluster, ill, 1);
        cluster.pass_ms(300);
        cluster.hung_logs.insert(ill);
        let began = cluster.now_ms();
        let request = PutRequest { key: "k".into(), ..PutRequest::default() };
        let written = cluster.propose(ill, &Command::Put(request));
        assert!(matches!(written, Err(ServerError::Timeout)), "{written:?}");
        assert!((1_000..1_400).contains(&(cluster.now_ms() - began)));
        let handle = cluster.handle(ill);
        let read = cluster.wait(handle.read_barrier());
        assert!(matches!(read, Err(ServerError::Timeout)), "{read:?}");
        assert!((2_000..2_600).contains(&(cluster.now_ms() - began)));
        cluster.hung_logs.clear();
        cluster.pass_ms(2_000);
        put(&mut cluster, ill, 2);
    }
}

#[test]
fn write_outlasts_a_hang_while_no_other_member_leads() {
    for (size, after_leader) in [(1, 0), (3, 0), (3, 1)] {
        let mut cluster = Cluster::new(size, &ServerConfig::default());
        let asked = (cluster.leader() + after_leader) % size;
        put(&mut cluster, asked, 1);
        cluster.hung_logs.extend(0..size);
        let outcome = Arc::new(Mutex::new(None));
        let noted = Arc::clone(&outcome);
        let request = PutRequest { key: "k".into(), ..PutRequest::default() };
        let waiter = Waiter::Call(Box::new(move |reply| *noted.lock() = Some(reply.is_ok())));
        cluster.handle(asked).0.propose(&Command::Put(request), Scope::Anywhere, Some(waiter));
        cluster.pass_ms(2_500);
        cluster.hung_logs.clear();
        cluster.run_until(|_| outcome.lock().is_some());
        assert_eq!(*outcome.lock(), Some(true));
    }
}

/// After a start, what is committed is in the log only, and in pieces as small as the apply side
/// takes them.
#[test]
fn a_member_that_starts_again_applies_what_only_the_log_has() {
    let config = ServerConfig { apply_bytes_max: Some(100), ..forgetful() };
    let mut cluster = Cluster::new(3, &config);
    let leader = cluster.leader();
    (0..40).for_each(|key| put(&mut cluster, leader, key));
    cluster.crash_all();
    let leader = cluster.leader();
    put(&mut cluster, leader, 40);
    assert!(cluster.members[leader].handle.0.replica.status.applied() > 42);
}

/// A member alone that leads and whose lessor counts, with one lease.
fn lessor(now: &Arc<AtomicU64>, jobs: &Arc<Later>) -> Started {
    let mut server = testing::started_with_jobs(&Arc::new(MemoryVfs::new()), now, jobs);
    let counts = |server: &Started| server.handle.0.lessor.lock().primary_term().is_some();
    pass_until(&mut server, now, counts);
    let command = Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 100 });
    server.handle.0.propose(&command, Scope::Anywhere, None);
    let granted = |server: &Started| server.handle.reader().lease(7).is_ok_and(|it| it.is_some());
    pass_until(&mut server, now, granted);
    pass_until(&mut server, now, |server| server.handle.0.readiness.has_caught_up());
    jobs.begin();
    pass_until(&mut server, now, |server| server.handle.serves());
    server
}

fn pass_until(server: &mut Started, now: &AtomicU64, is_so: impl Fn(&Started) -> bool) {
    for _ in 0..10_000 {
        if is_so(server) {
            return;
        }
        now.fetch_add(MS, SeqCst);
        server.turn().unwrap();
        server.apply.round().unwrap();
    }
    panic!("not so after ten seconds");
}

type Answers = Arc<Mutex<Vec<Answer>>>;

fn ask(server: &Started, call: Call) -> Answers {
    let answers = Answers::default();
    let noted = Arc::clone(&answers);
    call.serve(&server.handle.0, move |answer| noted.lock().push(answer));
    answers
}

/// The Raft side must not wait for the lessor: a promotion over a million leases locks it for
/// seconds, which would stop heartbeats.
#[test]
fn renewal_waits_for_the_lessor_off_the_raft_thread_and_reconfirms() {
    let now = Arc::new(AtomicU64::new(1));
    let jobs = Arc::default();
    let mut server = lessor(&now, &jobs);
    let shared = Arc::clone(&server.handle.0);
    jobs.begin();

    let renewal = ask(&server, Call::Renew { ids: [7].into() });
    server.turn().unwrap();
    assert_eq!(*renewal.lock(), [Answer::Renewed(vec![Some(100)])], "nobody has it");

    let taken = shared.lessor.lock();
    let renewal = ask(&server, Call::Renew { ids: [7].into() });
    server.turn().unwrap();
    assert_eq!(*renewal.lock(), [], "and the Raft side goes on");
    drop(taken);
    assert_eq!((jobs.begin(), renewal.lock().len()), (1, 0), "leadership is not confirmed yet");
    server.turn().unwrap();
    assert_eq!(*renewal.lock(), [Answer::Renewed(vec![Some(100)])]);
}

/// How long a lease was granted is read from the state, which may be on the disk only.
#[test]
fn lease_time_is_read_off_the_raft_thread() {
    let now = Arc::new(AtomicU64::new(1));
    let jobs = Arc::default();
    let mut server = lessor(&now, &jobs);
    jobs.begin();
    let question = ask(&server, Call::TimeToLive { id: 7 });
    server.turn().unwrap();
    assert_eq!(*question.lock(), []);
    assert_eq!(jobs.begin(), 1);
    assert!(matches!(question.lock().as_slice(), [Answer::TimeToLive(Some(_))]));
}

/// A full apply side holds entries back. When it has room again, nothing else may have to happen
/// before the Raft side gives it more: no message, no timer (they once had to, so that a busy
/// member waited for its next sign of life).
#[test]
fn room_in_a_full_apply_queue_is_heard_of_at_once() {
    let vfs = Arc::new(MemoryVfs::new());
    let now = Arc::new(AtomicU64::new(1));
    let config = ServerConfig { apply_bytes_max: Some(1), ..ServerConfig::default() };
    let mut server = testing::started(&vfs, &now, config);
    pass_until(&mut server, &now, |server| server.handle.serves());
    let last = server.handle.0.replica.status.commit() + 8;
    for key in 0..8_u8 {
        let request = PutRequest { key: vec![key].into(), ..PutRequest::default() };
        server.handle.0.propose(&Command::Put(request), Scope::Anywhere, None);
        while server.raft.is_ready() || server.log.is_ready() {
            server.turn().unwrap();
        }
    }
    assert_eq!(server.handle.0.replica.status.commit(), last);
    let mut turns = 0;
    while server.handle.0.replica.status.applied() < last {
        turns += 1;
        assert!(turns < 100, "applied {}", server.handle.0.replica.status.applied());
        let works = server.raft.is_ready() || server.log.is_ready();
        assert!(works || server.apply.is_ready(), "all sides wait");
        if works {
            server.turn().unwrap();
        }
        if server.apply.is_ready() {
            server.apply.round().unwrap();
        }
    }
}
