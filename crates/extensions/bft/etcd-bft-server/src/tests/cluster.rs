//! Whole members, with their threads, on disks and a network in memory.

use std::{
    collections::BTreeMap,
    sync::Arc,
    thread::{self, JoinHandle},
};

use anyhow::{Context, Result};
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_etcd_api::backend::{Backend, MembersChange, ServerError};
use quorate_etcd_kv::{
    COMPACTION_SETTING, Command, QUOTA_SETTING, Setting, SettingRequest, auth::Caller,
};
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb as pb;
use quorate_keys::signing::{MemberKeys, SignatureSuite};
use quorate_storage::WalConfig;
use quorate_test_support::PATIENCE;
use quorate_vfs::MemoryVfs;

use super::{apply, empty_machine, put, request};
use crate::{
    BftBootstrap, BftChannel, BftDirectory, BftHandle, BftNode, BftOrigin, BftPeers, BftStop,
    log::RecordLog,
    request::{PUT_KEY_BYTES_MAX, Request},
    shared::{CONSOLE_MESSAGE_BYTES_MAX, PEER_INBOX_BYTES_MAX},
};

pub(super) const NAMES: [&str; 4] = ["a", "b", "c", "d"];

pub(super) type Network = Arc<Mutex<BTreeMap<u64, BftHandle>>>;

pub(super) struct Link(pub(super) u64, pub(super) Network);

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Link")
    }
}

impl BftPeers for Link {
    fn send(&self, to: u64, channel: BftChannel, body: Bytes) {
        let peer = self.1.lock().get(&to).cloned();
        peer.inspect(|peer| peer.deliver(self.0, channel, body));
    }

    fn meet(&self, _: &BTreeMap<u64, String>) {}

    fn hello_at(&self, url: &str) -> Result<Vec<u8>> {
        let is_there = |it: &&BftHandle| url == format!("http://{}:1", it.0.config.name);
        self.1.lock().values().find(is_there).context("no such member")?.hello()
    }
}

pub(super) fn keys(name: &str) -> MemberKeys {
    MemberKeys::for_tests("etcd-cluster", name, SignatureSuite::Ed25519).unwrap()
}

pub(super) fn config(name: &str) -> ServerConfig {
    let listed = NAMES.map(|name| (name.to_owned(), vec![format!("http://{name}:1")]));
    ServerConfig {
        name: name.into(),
        initial_cluster: listed.into(),
        snapshot_count: 16,
        cluster_ready_wait: PATIENCE,
        wal_segment_bytes: Some(1 << 16),
        ..ServerConfig::default()
    }
}

/// A member of a cluster that begins below the feature level.
pub(super) fn earlier(name: &str) -> ServerConfig {
    ServerConfig { new_cluster_level: 7, ..config(name) }
}

fn bootstrap(name: &str) -> BftBootstrap {
    BftBootstrap::new(&config(name), &keys(name), [1; 32], None).unwrap()
}

fn origin(name: &str) -> BftOrigin {
    origin_with(name, config)
}

pub(super) fn origin_with(name: &str, config: fn(&str) -> ServerConfig) -> BftOrigin {
    let bootstrap =
        |name: &str| BftBootstrap::new(&config(name), &keys(name), [1; 32], None).unwrap();
    let mut own = bootstrap(name);
    for (other, _) in own.others() {
        assert!(own.origin().unwrap().is_none(), "founding needs every hello");
        own.take(&other, &bootstrap(&other).hello().unwrap()).unwrap();
    }
    own.origin().unwrap().unwrap()
}

pub(super) fn node(name: &str, disk: &Arc<MemoryVfs>, network: &Network) -> BftNode {
    node_with(name, config, disk, network)
}

/// A member of a cluster in which `config` gives each member's settings.
pub(super) fn node_with(
    name: &str,
    config: fn(&str) -> ServerConfig,
    disk: &Arc<MemoryVfs>,
    network: &Network,
) -> BftNode {
    let directory = BftDirectory::open(Arc::clone(disk) as _, "/member".as_ref()).unwrap();
    let origin = origin_with(name, config);
    let link = Arc::new(Link(origin.member_id(), Arc::clone(network)));
    BftNode::start(&config(name), keys(name), origin, directory, link, Arc::default()).unwrap()
}

pub(super) struct Running(pub(super) BftHandle, pub(super) JoinHandle<Result<BftStop>>);

impl Running {
    fn start(name: &str, disk: &Arc<MemoryVfs>, network: &Network) -> Self {
        Self::run(node(name, disk, network), network)
    }

    pub(super) fn run(node: BftNode, network: &Network) -> Self {
        network.lock().insert(node.handle().identity().member_id, node.handle());
        Self(node.handle(), thread::spawn(move || node.run()))
    }

    pub(super) fn stop(self, network: &Network) {
        network.lock().remove(&self.0.identity().member_id);
        self.0.stop();
        assert_eq!(self.1.join().unwrap().unwrap(), BftStop::Asked);
    }
}

#[tokio::test]
async fn a_late_member_that_the_quorum_needs_catches_up_from_restarted_ones() {
    let network = Network::default();
    let disks = NAMES.map(|_| Arc::new(MemoryVfs::new()));
    let start = |at: usize| Running::start(NAMES[at], &disks[at], &network);
    let first = [0, 1, 2].map(start);
    first[0].0.ready().await.unwrap();
    let mut revision = 1;
    while first.iter().any(|member| member.0.report().certified_height < 96) {
        first[0].0.order(put("k", "v", 0), async { Ok(None) }).await.unwrap();
        revision += 1;
    }
    for member in first {
        member.stop(&network);
    }
    let second = [0, 1, 3].map(start);
    let late = &second[2].0;
    late.ready().await.unwrap();
    assert_eq!(late.reader().revision(), revision);
    assert!(late.0.metrics.snapshots_received.series().count() > 0);
    for member in second {
        member.stop(&network);
    }
}

#[tokio::test]
async fn blocks_and_checkpoints_wait_for_a_purge_of_several_rounds() {
    let network = Network::default();
    // Megabytes take seconds on a busy machine, and the timeout of requests grows with this one.
    let patient = |name: &str| ServerConfig {
        election_timeout: std::time::Duration::from_secs(10),
        ..earlier(name)
    };
    let start = |at: usize| {
        Running::run(node_with(NAMES[at], patient, &Arc::new(MemoryVfs::new()), &network), &network)
    };
    let members = [0, 1, 2].map(start);
    let member = &members[0].0;
    member.ready().await.unwrap();
    for _ in 0..20 {
        member.order(put("k", vec![7; 1 << 20], 0), async { Ok(None) }).await.unwrap();
    }
    let compaction = Command::Compaction(pb::CompactionRequest { revision: 21, physical: true });
    member.order(request(&compaction), async { Ok(None) }).await.unwrap();
    member.purged(21).await.unwrap();
    assert!(member.0.published.lock().live_bytes < 2 << 20);
    // A certificate needs the same digest from all three.
    let height = member.report().height;
    while member.report().certified_height <= height {
        member.order(put("l", "v", 0), async { Ok(None) }).await.unwrap();
    }
    for member in members {
        member.stop(&network);
    }
}

#[tokio::test]
async fn the_approval_that_completes_a_change_is_answered_with_success() {
    let network = Network::default();
    let members = NAMES.map(|name| Running::start(name, &Arc::new(MemoryVfs::new()), &network));
    let id = members[3].0.identity().member_id;
    for (asked, member) in members.iter().take(3).enumerate() {
        member.0.ready().await.unwrap();
        let change = MembersChange::Update { id, peer_urls: vec!["http://new:1".into()] };
        match member.0.change_members_for(None, change).await {
            Err(ServerError::AwaitsApprovals { needed: 3, members: 4 }) if asked < 2 => {}
            outcome => assert_eq!((asked, outcome.unwrap()), (2, id)),
        }
    }
    for member in members {
        member.stop(&network);
    }
}

pub(super) fn new_quota(bytes: u64) -> SettingRequest {
    let replace = Some(Setting { version: 0, value: bytes.to_string().into() });
    SettingRequest { name: QUOTA_SETTING.into(), replace }
}

pub(super) async fn await_state(member: &BftHandle, holds: impl Fn() -> bool) {
    let wait = async {
        while !holds() {
            member.read_barrier().await.unwrap();
        }
    };
    tokio::time::timeout(PATIENCE, wait).await.unwrap();
}

pub(super) async fn await_quota(member: &BftHandle, bytes: u64) {
    await_state(member, || member.status().quota_bytes == bytes).await;
}

#[tokio::test]
async fn own_settings_count_without_a_restart_and_after_one() {
    let network = Network::default();
    let disks = NAMES.map(|_| Arc::new(MemoryVfs::new()));
    let node = |at: usize| node_with(NAMES[at], earlier, &disks[at], &network);
    let first = [0, 1, 2].map(|at| Running::run(node(at), &network));
    let replace = Some(Setting { version: 0, value: "periodic 100000000".into() });
    let retention = SettingRequest { name: COMPACTION_SETTING.into(), replace };
    for (Running(member, _), gib) in first.iter().zip([9, 8, 7]) {
        member.ready().await.unwrap();
        member.own_setting(None, &new_quota(gib << 30)).await.unwrap();
        member.own_setting(None, &retention).await.unwrap();
    }
    let member = &first[0].0;
    await_quota(member, 8 << 30).await;
    member.order(put("k", "v", 0), async { Ok(None) }).await.unwrap();
    await_state(member, || member.reader().compact_revision() == 2).await;
    let stored = member.0.own_settings();
    for member in first {
        member.stop(&network);
    }
    let restarted = node(0);
    assert_eq!(restarted.handle().0.own_settings(), stored);
}

#[tokio::test]
async fn full_quota_is_a_finding_whose_remedy_works() {
    let network = Network::default();
    let members = NAMES.map(|name| Running::start(name, &Arc::new(MemoryVfs::new()), &network));
    // The first member's own quota is the default, and does not count.
    for Running(member, _) in &members[1..] {
        member.ready().await.unwrap();
        member.own_setting(None, &new_quota(1 << 20)).await.unwrap();
    }
    let member = &members[0].0;
    member.ready().await.unwrap();
    let order = async |request| member.order(request, async { Ok(None) }).await;
    let is_accusing = || {
        member.0.metrics.subsystems.examine().findings.iter().any(|it| it.code == "misdeed-proved")
    };
    assert!(!is_accusing());
    member.0.refusals.lock().insert((members[1].0.identity().member_id, "equivocation"), 1);
    assert!(is_accusing());
    let findings = || {
        let all = member.0.metrics.subsystems.examine().findings.into_iter();
        all.filter(|it| it.code.starts_with("quota")).collect::<Vec<_>>()
    };
    await_quota(member, 1 << 20).await;
    order(put("k", vec![7; 1 << 20], 0)).await.unwrap();
    order(put("l", "v", 0)).await.unwrap_err();
    let [alarm, low] = findings().try_into().unwrap();
    assert!(alarm.remedy.contains("does not clear by itself"), "{alarm:?}");
    assert!(low.remedy.contains("at least 2 members"), "{low:?}");

    let action = pb::alarm_request::AlarmAction::Deactivate;
    let member_id = member.identity().member_id;
    for command in [
        Command::DeleteRange(pb::DeleteRangeRequest { key: "k".into(), ..Default::default() }),
        Command::Compaction(pb::CompactionRequest { revision: 3, physical: false }),
        Command::Alarm(pb::AlarmRequest { action: action.into(), member_id, alarm: 1 }),
    ] {
        order(request(&command)).await.unwrap();
    }
    order(put("l", "v", 0)).await.unwrap();
    assert!(findings().is_empty());
    for member in members {
        member.stop(&network);
    }
}

#[test]
fn a_start_is_on_disk_before_the_member_can_send_a_batch() {
    let disk = Arc::new(MemoryVfs::new());
    for starts in 1..=2 {
        drop(node("a", &disk, &Network::default()));
        let config = WalConfig { segment_bytes: 1 << 16, ..WalConfig::default() };
        let log = RecordLog::open(Arc::clone(&disk) as _, "/member/bft/wal".as_ref(), config);
        assert_eq!(log.unwrap().records().unwrap().len(), starts);
    }
}

#[test]
fn a_flooding_peer_loses_only_its_own_messages() {
    let node = node("a", &Arc::new(MemoryVfs::new()), &Network::default());
    let handle = node.handle();
    let half = Bytes::from(vec![0; PEER_INBOX_BYTES_MAX / 2]);
    for peer in [7, 7, 7, 8] {
        handle.deliver(peer, BftChannel::Engine, half.clone());
    }
    handle.deliver(8, BftChannel::Chunk, vec![0; PEER_INBOX_BYTES_MAX + 1].into());
    assert_eq!(handle.report().refusals, [((7, "flood"), 1)].into());

    // A message that the loop has left for the next round keeps its room.
    let mut taken = handle.0.inbox.lock().take().messages;
    handle.deliver(7, BftChannel::Engine, half.clone());
    taken.truncate(1);
    handle.0.inbox.lock().put_back(taken);
    for peer in [7, 7, 8, 8] {
        handle.deliver(peer, BftChannel::Engine, half.clone());
    }
    assert_eq!(handle.report().refusals, [((7, "flood"), 3)].into());
}

#[test]
fn long_messages_of_the_console_are_not_parsed() {
    let handle = node("a", &Arc::new(MemoryVfs::new()), &Network::default()).handle();
    for channel in [BftChannel::Question, BftChannel::Answer] {
        handle.deliver(7, channel, vec![0; CONSOLE_MESSAGE_BYTES_MAX].into());
        handle.deliver(8, channel, vec![0; CONSOLE_MESSAGE_BYTES_MAX + 1].into());
    }
    assert_eq!(handle.report().refusals, [((8, "oversized"), 2)].into());
}

#[tokio::test]
async fn a_long_key_is_refused_by_name_and_skipped_in_a_block() {
    let put = |bytes| pb::PutRequest { key: vec![0; bytes].into(), ..Default::default() };
    let within = |request| {
        let failure = vec![pb::RequestOp { request: Some(request) }];
        pb::TxnRequest { failure, ..Default::default() }
    };
    let inner = within(pb::request_op::Request::RequestPut(put(PUT_KEY_BYTES_MAX + 1)));
    let nested = Command::Txn(within(pb::request_op::Request::RequestTxn(inner)));
    let nested = Command::By(Caller::certified("ann"), Box::new(nested));
    let [fits, long] = [0, 1].map(|more| Command::Put(put(PUT_KEY_BYTES_MAX + more)));

    let mut machine = empty_machine();
    let requests = [&fits, &long, &nested].map(request);
    let skipped = apply(&mut machine, 1, 0, &requests).skipped;
    assert_eq!((skipped, machine.keys), ([((1, "request"), 2)].into(), 1));
    let handle = node("a", &Arc::new(MemoryVfs::new()), &Network::default()).handle();
    for command in [long, nested] {
        let refusal = handle.propose(&command, async { Err(ServerError::Timeout) }).await;
        let refusal = refusal.unwrap_err().to_string();
        assert!(refusal.contains("a key has at most 32768 bytes"), "{refusal}");
    }
}

#[test]
fn foreign_hellos_and_a_lost_directory_are_refused_by_name() {
    let refusal = |hello: &[u8]| bootstrap("a").take("b", hello).unwrap_err().to_string();
    let foreign = MemberKeys::for_tests("other", "b", SignatureSuite::Ed25519).unwrap();
    let foreign =
        BftBootstrap::new(&config("b"), &foreign, [1; 32], None).unwrap().hello().unwrap();
    let mut forged = bootstrap("b").hello().unwrap();
    *forged.last_mut().unwrap() ^= 1;
    assert_eq!(refusal(b"a roster of Raft"), "it does not run with --consensus bft");
    assert_eq!(refusal(&foreign), "its key certificate is refused");
    assert_eq!(refusal(&forged), "its hello is forged");
    assert_eq!(refusal(&bootstrap("c").hello().unwrap()), "its key certificate is for \"c\"");

    let mut wiped = bootstrap("a");
    let id = origin("a").member_id();
    wiped.take("b", &origin("b").hello(&keys("b"), vec![id], 0, &[]).unwrap()).unwrap();
    assert!(wiped.origin().unwrap().is_none(), "one member may lie");
    wiped.take("c", &origin("c").hello(&keys("c"), vec![id], 0, &[]).unwrap()).unwrap();
    assert!(wiped.origin().unwrap_err().to_string().starts_with("this member has served before"));
}

#[tokio::test]
async fn initial_auth_is_on_before_any_member_serves_and_a_late_member_leaves_it_off() {
    fn asking(name: &str) -> ServerConfig {
        ServerConfig { has_initial_auth: true, snapshot_count: 100_000, ..config(name) }
    }
    let network = Network::default();
    let start = |name| {
        Running::run(node_with(name, asking, &Arc::new(MemoryVfs::new()), &network), &network)
    };
    let first = ["a", "b", "c"].map(start);
    for Running(member, _) in &first {
        member.ready().await.unwrap();
        assert!(member.reader().auth().is_enabled());
    }
    first[0].0.raise_level(None, 8).await.unwrap_err();
    let disable = quorate_etcd_kv::auth::AuthChange::Enable(false).into();
    let disable = Command::By(Caller::certified("root"), Box::new(disable));
    first[0].0.order(Request::Command(disable.encode()), async { Ok(None) }).await.unwrap();
    let late = start("d");
    late.0.ready().await.unwrap();
    assert!(!late.0.reader().auth().is_enabled());
    first.into_iter().chain([late]).for_each(|member| member.stop(&network));
}

#[test]
fn initial_auth_stops_a_new_cluster_that_takes_only_signed_changes() {
    let network = Network::default();
    let signed = |name: &str| bootstrap(name).requiring_signatures(true);
    let members = NAMES.map(|name| {
        let mut own = signed(name);
        for (other, _) in own.others() {
            own.take(&other, &signed(&other).hello().unwrap()).unwrap();
        }
        let origin = own.origin().unwrap().unwrap();
        let directory = BftDirectory::open(Arc::new(MemoryVfs::new()), "/member".as_ref()).unwrap();
        let link = Arc::new(Link(origin.member_id(), Arc::clone(&network)));
        let config = ServerConfig { has_initial_auth: true, ..config(name) };
        let node = BftNode::start(&config, keys(name), origin, directory, link, Arc::default());
        Running::run(node.unwrap(), &network)
    });
    quorate_test_support::wait_until("a stop", || members.iter().any(|it| it.1.is_finished()));
    let ends = members.map(|Running(member, thread)| {
        assert!(member.catching_up().is_some());
        member.stop();
        thread.join().unwrap()
    });
    assert!(ends.iter().any(|it| format!("{it:?}").contains("takes only signed changes")));
}
