//! A replica serves only while it is known to be current.

use std::{
    collections::BTreeMap,
    sync::{
        atomic::{AtomicBool, Ordering::SeqCst},
        mpsc,
    },
};

use quorate::{PeerInbox, PeerTransport, RecoveryError};

use super::{incarnations::refuses, survivors::lead, *};

/// The timeout of calls that must get no answer.
const BRIEFLY: Duration = Duration::from_millis(500);

/// A network in which some addresses are cut off from all others.
#[derive(Clone, Debug, Default)]
struct Network {
    inboxes: Arc<Mutex<BTreeMap<String, mpsc::Sender<Vec<u8>>>>>,
    cut: Arc<Mutex<BTreeSet<String>>>,
    own: String,
}

impl Network {
    fn connect(&self, cluster: &Cluster, id: u64) -> Config {
        cluster.config(id).transport(Self { own: cluster.address(id), ..self.clone() })
    }

    fn cut_off(&self, cluster: &Cluster, ids: &[u64]) {
        *self.cut.lock().unwrap() = ids.iter().map(|id| cluster.address(*id)).collect();
    }
}

impl PeerTransport for Network {
    fn start(&self, address: &str, inbox: PeerInbox) -> Result<(), BoxError> {
        let (sender, packets) = mpsc::channel();
        std::thread::spawn(move || packets.iter().for_each(|packet| inbox.deliver(packet)));
        self.inboxes.lock().unwrap().insert(address.to_owned(), sender);
        Ok(())
    }

    fn send(&self, to: &str, packet: Vec<u8>) -> bool {
        let is_cut = self.cut.lock().unwrap().iter().any(|it| *it == to || *it == self.own);
        !is_cut && self.inboxes.lock().unwrap().get(to).is_some_and(|it| it.send(packet).is_ok())
    }

    fn stop(&self, address: &str) {
        self.inboxes.lock().unwrap().remove(address);
    }
}

async fn has_fenced(member: &Node, count: u64) {
    until(async || metric(member, "quorate_groups_fenced") == count.to_string()).await;
}

#[tokio::test]
async fn restarted_member_serves_no_group_until_it_has_read_the_records() {
    let cluster = Cluster::new(28571, 2);
    let mut members = cluster.start_with(Cluster::config).await;
    members[0].create_group(7, &[1]).await.unwrap();
    let shard = replica(&members[0], 7).await;
    add(&shard, 0..2).await;
    // A group that runs does not need group 0.
    members.pop();
    until(async || members[0].leader().is_none()).await;
    add(&shard, 2..3).await;
    drop((shard, members));

    let first = start(cluster.config(1).request_timeout(BRIEFLY)).await;
    becomes(&first, 7, ReplicaState::Open).await;
    let shard = replica(&first, 7).await;
    until(async || shard.read(|it| it.0.all.len()).local().await == Ok(3)).await;
    assert_eq!(shard.propose(&9).await, Err(Error::NoLeader));
    assert_eq!(shard.read(|_| ()).await, Err(Error::NoLeader));
    assert_eq!(shard.open_session().await, Err(Error::NoLeader));
    assert_eq!((shard.leader(), shard.subscribe().next().await.unwrap().leader), (None, None));
    assert_eq!(metric(&shard, "quorate_is_leader"), "0");
    let written = first.backup_each(cluster.path("each")).await.unwrap();
    assert!(written[&7].is_err());
    until(async || shard.backup_stale(cluster.path("stale")).await.is_ok()).await;

    let _second = start(cluster.config(2)).await;
    until(async || shard.read(|it| it.0.all.clone()).await == Ok(vec![0, 1, 2])).await;
}

#[tokio::test]
async fn members_that_return_with_a_backlog_do_not_run_the_ended_incarnation() {
    let cluster = Cluster::new(28572, 5);
    let mut members = cluster.start_with(Cluster::config).await;
    members[0].create_group(7, &[3, 4, 5]).await.unwrap();
    members[0].group_moved(7).await.unwrap();
    add(&replica(&members[2], 7).await, 0..2).await;
    for member in &members {
        member.read(|_| ()).await.unwrap();
        member.take_snapshot().await.unwrap();
    }
    members.truncate(3);
    lead(&members[0], 1).await;
    let old = replica(&members[2], 7).await;
    until(async || old.leader().is_none()).await;
    old.backup_stale(cluster.path("stale")).await.unwrap();
    add(&members[0], 0..1).await;
    members[2].recover(7, Recovery::LostMajority, cluster.path("stale")).await.unwrap();
    add(&replica(&members[2], 7).await, 2..3).await;

    let gate = Gate::default();
    let mut returned = Vec::new();
    // They meet only one another until their state machines are restored.
    drop((old, members));
    for id in [4, 5] {
        let config = cluster.config(id).request_timeout(8 * BRIEFLY);
        returned.push(config.open(Start::Resume, gate.machine()).await.unwrap());
    }
    let backlog = gate.shut();
    let mut members = Vec::new();
    for id in 1..=3 {
        members.push(start(cluster.config(id)).await);
    }
    becomes(&returned[0], 7, ReplicaState::Open).await;
    let old = replica(&returned[0], 7).await;
    let term = metric(&old, "quorate_term");
    assert_eq!(old.propose(&9).await, Err(Error::NoLeader));
    assert_eq!(metric(&old, "quorate_term"), term, "the old replicas have held an election");
    drop(backlog);
    until(async || old.propose(&9).await == Err(Error::NotHere)).await;
    has(&replica(&members[2], 7).await, 3).await;
}

#[tokio::test]
async fn member_that_was_cut_off_is_told_on_contact() {
    let cluster = Cluster::new(28573, 3);
    let network = Network::default();
    let gate = Gate::default();
    let mut members = Vec::new();
    for id in 1..=3 {
        let machine = if id == 3 { gate.machine() } else { sound() };
        members.push(network.connect(&cluster, id).open(Start::Found, machine).await.unwrap());
    }
    members[0].create_group(7, &[3]).await.unwrap();
    members[0].create_group(8, &[2, 3]).await.unwrap();
    let old = replica(&members[2], 7).await;
    old.backup(cluster.path("empty")).await.unwrap();
    add(&replica(&members[2], 8).await, 0..1).await;
    lead(&members[0], 1).await;
    network.cut_off(&cluster, &[3]);
    let backlog = gate.shut();
    add(&members[0], 0..1).await;
    members[0].recover(7, Recovery::RollBack, cluster.path("empty")).await.unwrap();
    // The group without a leader is in doubt. The other is its own majority, and cannot know.
    has_fenced(&members[2], 1).await;
    add(&old, 0..1).await;
    assert_eq!(metric(&members[1], "quorate_groups_fenced"), "0");
    network.cut_off(&cluster, &[]);
    // Its own records stay behind the recovery.
    until(async || old.leader().is_none()).await;
    drop(backlog);
    has(&replica(&members[2], 8).await, 1).await;
    assert_eq!(old.propose(&1).await, Err(Error::NotHere));
    // What it has acknowledged meanwhile is not destroyed.
    let aside = cluster.path("3/set-aside/group-7");
    until(async || aside.exists()).await;
    members[0].recover(9, Recovery::Create, aside).await.unwrap();
    has(&replica(&members[0], 9).await, 1).await;
}

#[tokio::test]
async fn recovery_hears_a_witness_that_knows_of_later_commands() {
    let cluster = Cluster::new(28574, 2);
    let mut members = cluster.start_with(Cluster::config).await;
    members[0].add_witness(3, cluster.address(3)).await.unwrap();
    let witness = Config::join(cluster.path("3"), 3, cluster.address(3), [cluster.address(1)]);
    let witness = witness.wal_segment_bytes(1 << 20).groups(|_| Ok(sound()));
    let _witness = witness.open_witness().await.unwrap();
    let voter = MemberRole::Voter;
    roles(&members[0], &[(1, voter), (2, voter), (3, MemberRole::Witness)]).await;
    members[0].create_group(7, &[2, 3]).await.unwrap();
    members[0].group_moved(7).await.unwrap();
    let shard = replica(&members[1], 7).await;
    shard.backup(cluster.path("old")).await.unwrap();
    add(&shard, 0..1).await;
    lead(&members[0], 1).await;
    drop((shard, members.pop()));
    refuses(members[0].recover(7, Recovery::LostMajority, cluster.path("old")).await, "a witness");
}

#[tokio::test]
async fn group_goes_on_if_the_member_that_holds_it_is_lost() {
    let cluster = Cluster::new(28575, 3);
    let network = Network::default();
    let gate = Gate::default();
    let is_tried = Arc::new(AtomicBool::new(false));
    let config = |cluster: &Cluster, id| {
        let gate = gate.clone();
        let is_tried = Arc::clone(&is_tried);
        let factory = move |_| {
            is_tried.store(id == 3, SeqCst);
            Ok(if id == 3 { gate.machine() } else { sound() })
        };
        network.connect(cluster, id).groups(factory)
    };
    let members = cluster.start_with(config).await;
    members[0].create_group(7, &[1]).await.unwrap();
    let shard = replica(&members[0], 7).await;
    shard.backup(cluster.path("empty")).await.unwrap();
    add(&shard, 0..1).await;
    let slow = gate.shut();
    let lose = async {
        until(async || is_tried.load(SeqCst)).await;
        assert_eq!(metric(&shard, "quorate_groups_fenced"), "1");
        network.cut_off(&cluster, &[3]);
        add(&shard, 1..2).await;
        network.cut_off(&cluster, &[]);
        drop(slow);
    };
    let (outcome, ()) =
        tokio::join!(members[2].recover(7, Recovery::RollBack, cluster.path("empty")), lose);
    assert!(matches!(outcome, Err(RecoveryError::Interrupted(_))), "{outcome:?}");
    has(&shard, 2).await;
}

#[tokio::test]
async fn recovery_hears_a_member_that_returns_while_it_waits() {
    let cluster = Cluster::new(28576, 3);
    let network = Network::default();
    let gate = Gate::default();
    let mut members = Vec::new();
    for id in 1..=3 {
        let machine = if id == 2 { gate.machine() } else { sound() };
        members.push(network.connect(&cluster, id).open(Start::Found, machine).await.unwrap());
    }
    members[0].create_group(7, &[3]).await.unwrap();
    members[0].group_moved(7).await.unwrap();
    let shard = replica(&members[2], 7).await;
    shard.backup(cluster.path("empty")).await.unwrap();
    add(&shard, 0..1).await;
    lead(&members[0], 1).await;
    network.cut_off(&cluster, &[3]);
    let backlog = gate.shut();
    add(&members[0], 0..1).await;
    let before = members[0].applied();
    let returns = async {
        // The next entry is the hold, and member 2 keeps the call waiting behind it.
        until(async || members[0].applied() > before).await;
        network.cut_off(&cluster, &[]);
        until(async || members[0].group_status(7).unwrap().missing.is_empty()).await;
        drop(backlog);
    };
    let recovery = members[0].recover(7, Recovery::LostMajority, cluster.path("empty"));
    refuses(tokio::join!(recovery, returns).0, "member 3");
    has(&shard, 1).await;
}
