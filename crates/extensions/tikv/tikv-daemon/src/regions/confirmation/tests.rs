//! One member's wait on a simulated clock. The test plays the joined store and the other members.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use parking_lot::Mutex;
use quorate_etcd_kv::{Command, JoinedStore, StoreChange, StoreCommand, StoreFounding, auth::ROOT};
use quorate_etcd_proto::{authpb::User, etcdserverpb::AuthUserGrantRoleRequest};
use quorate_etcd_server::testing::{self, Cluster, MS};
use quorate_tasks::{BoxFuture, SteppedTasks};

use super::*;
use crate::regions::{StoreAdmission, questions::LeasesAnswer};

const STORE: u32 = 2;
const DIRECTORY: u64 = 7;
const NONCE: u64 = 6;
/// The start of the wait, in milliseconds. The lease that a process's start stands for has ended.
const BEGIN_MS: u64 = 60_000;

/// The store's answer at each millisecond of the wait. `None` is a failed connection.
type StoreScript = fn(u64) -> Option<StoreAnswer>;

struct Peers {
    clock: Arc<AtomicU64>,
    store: StoreScript,
    /// What each other member has left of the store's lease, in milliseconds. `None` is silence.
    leases_ms: Mutex<Vec<Option<u64>>>,
    awaited: AccessVersion,
}

impl StoreDialer for Peers {
    fn ask_store(
        &self,
        address: &str,
        question: Vec<u8>,
        _: Duration,
    ) -> BoxFuture<'static, anyhow::Result<Vec<u8>>> {
        let question = StoreQuestion::decode(question.as_slice()).unwrap();
        let answer = if address == "store:2380" {
            assert_eq!((question.directory, question.nonce), (DIRECTORY, NONCE));
            assert_eq!(question.awaited, Some(self.awaited));
            (self.store)(self.clock.load(SeqCst) / MS - BEGIN_MS)
        } else {
            assert!(question.wants_leases);
            let left_ms = self.leases_ms.lock().pop().expect("each other member is asked once");
            left_ms
                .map(|ms| StoreAnswer::Leases(LeasesAnswer { remaining_ms: [(STORE, ms)].into() }))
        };
        let bytes = answer.map(|it| StoreAnswerFrame { answer: Some(it) }.encode_to_vec());
        Box::pin(async { bytes.ok_or_else(|| anyhow::anyhow!("no connection")) })
    }
}

/// Three members with authentication, a store of the leader, and a joined store that serves.
struct World {
    cluster: Cluster,
    leader: usize,
    /// How long before the wait this member has sent the store a view.
    view_age_ms: Option<u64>,
    /// A member was removed since the last tick.
    has_lost_member: bool,
}

impl World {
    fn at_level(level: u8) -> Self {
        let mut cluster = Cluster::new(3, &testing::at_level(level));
        cluster.run_until(|it| (0..3).all(|number| it.handle(number).serves()));
        let leader = cluster.leader();
        let members = vec![cluster.handle(leader).membership().me.0];
        let mut world = Self { cluster, leader, view_age_ms: None, has_lost_member: false };
        world.change_stores(StoreChange::Found(StoreFounding {
            cluster_id: 5,
            nonce: NONCE,
            members,
        }));
        world.join(DIRECTORY, "store");
        world.change_stores(StoreChange::Created(1));
        world.change_stores(StoreChange::Created(STORE));
        world.change_access(AuthChange::UserAdd(User { name: ROOT.into(), ..User::default() }));
        let grant = AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() };
        world.change_access(AuthChange::UserGrantRole(grant));
        world.change_access(AuthChange::Enable(true));
        world
    }

    fn new() -> Self {
        Self::at_level(FEATURE_LEVEL_CONFIRMATIONS)
    }

    fn join(&mut self, directory: u64, name: &str) {
        let peer_url = format!("http://{name}:2380");
        self.change_stores(StoreChange::Join(JoinedStore { id: 0, directory, peer_url }));
    }

    fn change_stores(&mut self, change: StoreChange) {
        let command = Command::Stores(StoreCommand { change: Some(change) });
        self.cluster.propose(self.leader, &command).unwrap();
    }

    fn change_access(&mut self, change: AuthChange) {
        self.cluster.propose(self.leader, &change.into()).unwrap();
    }

    /// Returns the milliseconds that the reply to `change` waits, and its error or else nothing.
    fn wait(
        &self,
        change: AuthChange,
        store: StoreScript,
        leases_ms: &[Option<u64>],
    ) -> (u64, String) {
        let clock = Arc::new(AtomicU64::new(0));
        let mut tasks = SteppedTasks::default();
        let runtime = tasks.runtime(Arc::clone(&clock), 0, 1);
        let leases = Arc::new(ViewLeases::new(runtime.now()));
        if self.has_lost_member {
            leases.note_members(runtime.now(), vec![NodeId(9)]);
        }
        if let Some(age_ms) = self.view_age_ms {
            clock.store((BEGIN_MS - age_ms) * MS, SeqCst);
            leases.grant(runtime.now(), STORE);
        }
        clock.store(BEGIN_MS * MS, SeqCst);
        let handle = self.cluster.handle(self.leader);
        let dialer = Arc::new(Peers {
            clock: Arc::clone(&clock),
            store,
            leases_ms: Mutex::new(leases_ms.to_vec()),
            awaited: AccessVersion { revision: handle.users().revision(), is_enabled: true },
        });
        let confirmations = Confirmations { runtime: runtime.clone(), handle, dialer, leases };
        let (reply, replies) = std::sync::mpsc::channel();
        let wait = async move { reply.send(confirmations.confirm(&change).await).unwrap() };
        let _task = runtime.spawn("wait", wait).unwrap();
        for ms in 0..BEGIN_MS {
            tasks.step();
            if let Ok(outcome) = replies.try_recv() {
                return (ms, outcome.err().map_or_default(|it| it.to_string()));
            }
            clock.fetch_add(MS, SeqCst);
        }
        panic!("the wait does not end");
    }
}

fn revocation() -> AuthChange {
    AuthChange::UserDelete("app".into())
}

fn succeeds_after(ms: u64) -> (u64, String) {
    (ms, String::new())
}

const SILENT: StoreScript = |_| None;
const UNASKED: StoreScript = |_| panic!("the store is asked");

#[test]
fn revocation_waits_until_the_store_confirms_it() {
    let world = World::new();
    let lagging = |ms| Some(StoreAnswer::Confirmed(ms >= 200));
    assert_eq!(world.wait(revocation(), lagging, &[]), succeeds_after(200));
    let (ms, error) = world.wait(revocation(), |_| Some(StoreAnswer::Confirmed(false)), &[]);
    assert!(ms == 4_000 && error.contains("no confirmation from joined store 2."), "{ms} {error}");
}

#[test]
fn revocation_waits_for_the_longest_lease_of_a_silent_store() {
    let mut world = World::new();
    for (leases_ms, ms) in [([0, 0], 0), ([900, 300], 900), ([300, 4_000], 4_000)] {
        assert_eq!(world.wait(revocation(), SILENT, &leases_ms.map(Some)), succeeds_after(ms));
    }
    for leases_ms in [[Some(0), Some(4_001)], [Some(0), None], [None, Some(0)]] {
        let (ms, error) = world.wait(revocation(), SILENT, &leases_ms);
        assert!(ms == 4_000 && error.contains("earlier rules"), "{leases_ms:?}: {ms} {error}");
    }
    world.view_age_ms = Some(3_050);
    assert_eq!(world.wait(revocation(), SILENT, &[Some(0); 2]), succeeds_after(2_000));
}

#[test]
fn no_lease_stands_in_for_a_confirmation_of_tikv_auth() {
    let mut world = World::new();
    assert_eq!(world.wait(AuthChange::Enable(true), SILENT, &[Some(0); 2]), succeeds_after(0));
    world.change_access(AuthChange::TikvAuth(true));
    for change in [AuthChange::TikvAuth(true), AuthChange::Enable(true)] {
        let (_, error) = world.wait(change, SILENT, &[]);
        assert!(error.contains("ignores tikv-auth"), "{error}");
    }
    assert_eq!(world.wait(revocation(), SILENT, &[Some(0); 2]), succeeds_after(0));
}

#[test]
fn store_that_cannot_confirm_is_excused_only_below_feature_level_8() {
    let earlier_release = |_| Some(StoreAnswer::Later(String::new()));
    for (level, ms) in [(7, 0), (8, 500)] {
        let waited = World::at_level(level).wait(revocation(), earlier_release, &[Some(500); 2]);
        assert_eq!(waited, succeeds_after(ms), "level {level}");
    }
}

#[test]
fn nothing_waits_for_a_change_that_takes_no_right_or_a_store_that_has_not_served() {
    let mut world = World::new();
    for change in [AuthChange::RoleAdd("app".into()), AuthChange::TikvAuth(false)] {
        assert_eq!(world.wait(change, UNASKED, &[]), succeeds_after(0));
    }
    world.join(DIRECTORY + 1, "new");
    let confirming = |_| Some(StoreAnswer::Confirmed(true));
    assert_eq!(world.wait(revocation(), confirming, &[]), succeeds_after(0));
    world.change_access(AuthChange::Enable(false));
    assert_eq!(world.wait(revocation(), UNASKED, &[]), succeeds_after(0));
}

#[test]
fn member_reports_the_lease_of_each_view_that_it_has_sent() {
    let World { mut cluster, leader, .. } = World::new();
    let clock = Arc::new(AtomicU64::new(0));
    let runtime = SteppedTasks::default().runtime(Arc::clone(&clock), 0, 1);
    let admission = StoreAdmission::new(&runtime, cluster.handle(leader), None, None);
    clock.store(BEGIN_MS * MS, SeqCst);
    let mut ask = |question: &StoreQuestion| {
        let answer = cluster.wait(admission.answer(&question.encode_to_vec()));
        StoreAnswerFrame::decode(answer.as_slice()).unwrap().answer.unwrap()
    };
    let leases = StoreQuestion { wants_leases: true, ..StoreQuestion::default() };
    let left = |ms| StoreAnswer::Leases(LeasesAnswer { remaining_ms: [(STORE, ms)].into() });
    assert_eq!(ask(&leases), left(0));
    let view = ask(&StoreQuestion {
        directory: DIRECTORY,
        peer_url: "http://store:2380".to_owned(),
        feature_level_max: FEATURE_LEVEL_CONFIRMATIONS.into(),
        ..StoreQuestion::default()
    });
    assert!(matches!(view, StoreAnswer::View(_)), "{view:?}");
    assert_eq!(ask(&leases), left(5_050));
}

#[test]
fn member_that_is_cut_off_reports_no_leases() {
    let World { mut cluster, leader, .. } = World::new();
    let follower = (leader + 1) % 3;
    cluster.cut.insert(follower);
    let clock = Arc::new(AtomicU64::new(0));
    let runtime = SteppedTasks::default().runtime(Arc::clone(&clock), 0, 1);
    let admission = StoreAdmission::new(&runtime, cluster.handle(follower), None, None);
    let question = StoreQuestion { wants_leases: true, ..StoreQuestion::default() }.encode_to_vec();
    let answer =
        cluster.wait_while(admission.answer(&question), |_| _ = clock.fetch_add(MS, SeqCst));
    let answer = StoreAnswerFrame::decode(answer.as_slice()).unwrap().answer;
    assert!(matches!(answer, Some(StoreAnswer::Later(_))), "{answer:?}");
}

#[test]
fn removed_member_may_have_given_a_whole_lease() {
    let mut world = World::new();
    world.has_lost_member = true;
    let (ms, error) = world.wait(revocation(), SILENT, &[Some(0); 2]);
    assert!(ms == 4_000 && error.contains("earlier rules"), "{ms} {error}");
}
