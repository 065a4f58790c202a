//! The feature level: the switch, bounded purges and replicated settings.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use prost::Message;
use quorate_bft as bft;
use quorate_engine::{Engine, Table};
use quorate_etcd_api::backend::{Backend, MembersChange, ServerError};
use quorate_etcd_kv::{
    AutoCompaction, COMPACTION_SETTING, Command, Setting, SettingChange, SettingRequest,
    StoredSetting,
    auth::{AuthChange, Caller, ROOT},
};
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::{authpb::User, etcdserverpb::AuthUserGrantRoleRequest};
use quorate_keys::signing::MemberKeys;
use quorate_vfs::MemoryVfs;

use super::{
    apply,
    cluster::{
        Link, NAMES, Network, Running, await_state, config, earlier, keys, node_with, origin_with,
    },
    empty_machine, finalized, put, request,
};
use crate::{
    BftBootstrap, BftChannel, BftDirectory, BftNode, BftPeers, StoppedBftMember,
    backend::members_after,
    members::{self, Listing, is_finalized},
    request::Request,
    state::Machine,
};

pub(super) fn retention(version: u64, value: &'static str) -> SettingChange {
    SettingChange { name: COMPACTION_SETTING.into(), version, value: value.into() }
}

pub(super) fn vote(machine: &mut Machine, member: u64, version: u64, value: &'static str) {
    apply(machine, member, 0, &[Request::Setting(retention(version, value))]);
}

pub(super) fn agreed(machine: &Machine) -> Option<(u64, String)> {
    let Setting { version, value } = machine.settings.values().remove(COMPACTION_SETTING)?;
    Some((version, String::from_utf8(value.into()).unwrap()))
}

/// The figures are part of the format: members sign the state after each block's purge.
#[test]
fn blocks_purge_is_bounded_in_bytes_from_the_feature_level_on() {
    let left_mib = |mut machine: Machine| {
        apply(&mut machine, 1, 0, &vec![put("k", vec![7; 1 << 20], 0); 32]);
        let added = put("l", vec![7; 1 << 20], 0);
        [Request::compaction(33), Request::Barrier, added].map(|asked| {
            apply(&mut machine, 1, 0, &[asked]);
            machine.checkpoint(1).unwrap().bytes >> 20
        })
    };
    assert_eq!(left_mib(empty_machine()), [1, 1, 2]);
    assert_eq!(left_mib(finalized(empty_machine())), [22, 12, 2]);
}

#[test]
fn small_changes_are_purged_as_fast_at_the_feature_level() {
    let [below, at] = [empty_machine(), finalized(empty_machine())].map(|mut machine| {
        apply(&mut machine, 1, 0, &vec![put("k", "v", 0); 4_000]);
        let mut busy = vec![put("k", "v", 0); 1_200];
        busy.push(Request::compaction(4_001));
        apply(&mut machine, 1, 0, &busy);
        machine.checkpoint(1).unwrap()
    });
    assert_eq!(below, at);
}

/// Release 0.5.0 skips both kinds as malformed.
#[test]
fn newer_requests_change_nothing_below_the_feature_level() {
    let [mut asked, mut spared] = [(); 2].map(|()| empty_machine());
    for machine in [&mut asked, &mut spared] {
        apply(machine, 1, 0, &[put("k", "v", 0)]);
    }
    for member in 1..=4 {
        let compaction = Request::AutoCompaction { version: 0, revision: 2 };
        let requests = [Request::Setting(retention(0, "revision 5")), compaction];
        let skipped = apply(&mut asked, member, 0, &requests).skipped;
        assert_eq!(skipped, [((member, "request"), 2)].into());
    }
    assert_eq!(asked.checkpoint(1).unwrap(), spared.checkpoint(1).unwrap());
}

#[test]
fn setting_needs_the_votes_of_more_members_than_may_lie() {
    let machine = &mut finalized(empty_machine());
    for (member, value) in [(4, "revision 1"), (4, "revision 1"), (1, "revision 5")] {
        vote(machine, member, 0, value);
    }
    vote(machine, 2, 0, "unreadable");
    vote(machine, 3, 0, "unreadable");
    assert_eq!(agreed(machine), None);
    vote(machine, 2, 0, "revision 5");
    let five = Some((1, "revision 5".to_owned()));
    assert_eq!(agreed(machine), five);

    // Neither late votes count, nor those from before the change, nor a withdrawn one.
    vote(machine, 2, 0, "revision 1");
    vote(machine, 3, 0, "revision 1");
    vote(machine, 3, 1, "revision 1");
    vote(machine, 3, 1, "revision 5");
    vote(machine, 4, 1, "revision 1");
    assert_eq!(agreed(machine), five);
    let row = machine.layers.view().unwrap().get(Table("bft_totals"), b"setting/auto-compaction");
    let pinned = b"\x0a\x0arevision 5\x10\x01\x22\x0e\x08\x04\x12\x0arevision 1";
    assert_eq!(*row.unwrap().unwrap(), *pinned);

    // Nor does the vote of a member that has left.
    let next = (1..=3).map(|id| Listing::default().into_member(id, b"key")).collect();
    let last = bft::Commit { height: 1, time_ms: 0, batches: Vec::new(), next_members: Some(next) };
    machine.apply(&last, 4, |_| 0).unwrap();
    let reopened = &mut finalized(Machine::open(machine.layers.clone(), Arc::default()).unwrap());
    vote(reopened, 1, 1, "revision 1");
    assert_eq!(agreed(reopened), five);
}

#[test]
fn automatic_compaction_by_an_earlier_retention_has_no_effect() {
    let machine = &mut finalized(empty_machine());
    apply(machine, 1, 0, &[put("k", "v", 0)]);
    vote(machine, 1, 0, "revision 5");
    vote(machine, 2, 0, "revision 5");
    let compacts = [0, 1].map(|version| {
        apply(machine, 3, 0, &[Request::AutoCompaction { version, revision: 2 }]);
        machine.reader().unwrap().compact_revision() == 2
    });
    assert_eq!(compacts, [false, true]);
}

#[test]
fn bytes_of_the_feature_level_are_pinned() {
    let compaction = Request::AutoCompaction { version: 2, revision: 3 };
    let numbers = [1_u64, 2, 3].map(u64::to_be_bytes).concat();
    assert_eq!(compaction.encode(1), [&[20], &*numbers].concat());
    let change = retention(2, "revision 5");
    let encoded = [&[19], &numbers[..8], &change.encode_to_vec()].concat();
    assert_eq!(Request::Setting(change).encode(1), encoded);
    let member = Listing { name: "a".into(), ..Listing::default() }.into_member(1, b"key");
    assert_eq!(*members::finalized(&[member])[0].info, *b"\x0a\x01a\x20\x08");
}

#[test]
fn new_cluster_has_the_feature_level_if_all_initial_members_do_and_keeps_it() {
    let mixed = |name: &str| if name == "c" { earlier(name) } else { config(name) };
    assert!(NAMES.iter().all(|name| !is_finalized(&origin_with(name, mixed).genesis.members)));
    let before = origin_with("a", config).genesis.members;
    let peer_urls = vec!["http://e:1".to_owned()];
    let newcomer = Listing { name: "e".into(), peer_urls: peer_urls.clone(), ..Listing::default() };
    let add = MembersChange::Add { peer_urls, is_learner: false, is_witness: false };
    let (_, next) = members_after(&before, add, Some(newcomer.into_member(5, b"key"))).unwrap();
    assert!(next.iter().all(|member| Listing::of(member).level == 8));
}

/// Answers for the member `d` with the hello of an earlier release.
#[derive(Debug)]
struct BesideOldMember(Link);

impl BftPeers for BesideOldMember {
    fn send(&self, to: u64, channel: BftChannel, body: Bytes) {
        self.0.send(to, channel, body);
    }

    fn meet(&self, _: &BTreeMap<u64, String>) {}

    fn hello_at(&self, url: &str) -> anyhow::Result<Vec<u8>> {
        let old = || BftBootstrap::new(&earlier("d"), &keys("d"), [1; 32], None)?.hello();
        if url == "http://d:1" { old() } else { self.0.hello_at(url) }
    }
}

fn node_beside_old(
    keys: MemberKeys,
    config: fn(&str) -> ServerConfig,
    network: &Network,
) -> BftNode {
    let directory = BftDirectory::open(Arc::new(MemoryVfs::new()), "/member".as_ref()).unwrap();
    let origin = origin_with("a", config);
    let link = Arc::new(BesideOldMember(Link(origin.member_id(), Arc::clone(network))));
    BftNode::start(&config("a"), keys, origin, directory, link, Arc::default()).unwrap()
}

#[tokio::test]
async fn member_of_an_earlier_release_holds_the_feature_level_back_and_cannot_join_it() {
    for config in [earlier, config] {
        let network = Network::default();
        let other = |name| node_with(name, config, &Arc::new(MemoryVfs::new()), &network);
        let nodes = vec![node_beside_old(keys("a"), config, &network), other("b"), other("c")];
        let members: Vec<_> = nodes.into_iter().map(|node| Running::run(node, &network)).collect();
        let member = &members[0].0;
        member.ready().await.unwrap();
        let refusal = if member.is_finalized() {
            let peer_urls = vec!["http://d:1".to_owned()];
            let add = MembersChange::Add { peer_urls, is_learner: false, is_witness: false };
            member.change_members_for(None, add).await.unwrap_err()
        } else {
            member.raise_level(None, 8).await.unwrap_err()
        };
        assert!(refusal.to_string().contains("upgrade"), "{refusal}");
        for member in members {
            member.stop(&network);
        }
    }
}

#[tokio::test]
async fn member_that_was_down_gets_the_settings_at_the_feature_level() {
    let network = Network::default();
    let disks = NAMES.map(|_| Arc::new(MemoryVfs::new()));
    let start =
        |at: usize| Running::run(node_with(NAMES[at], earlier, &disks[at], &network), &network);
    let members = [0, 1, 2].map(start);
    let set = async |hours: u64| {
        let value = AutoCompaction::Periodic(Duration::from_hours(hours));
        let replace = Some(Setting { version: 0, value: value.to_setting().into() });
        let request = SettingRequest { name: COMPACTION_SETTING.into(), replace };
        for Running(member, _) in &members {
            member.ready().await.unwrap();
            member.own_setting(None, &request).await.unwrap();
        }
        StoredSetting::Set(value)
    };
    let missed = set(12).await;
    let first = &members[0].0;
    let refusal = first.raise_level(None, 8).await.unwrap_err().to_string();
    assert!(refusal.contains("\"d\" does not answer"), "{refusal}");

    let late = start(3);
    late.0.ready().await.unwrap();
    assert!(matches!(first.raise_level(None, 7).await, Err(ServerError::LevelRefused(7, _))));
    for (asked, Running(member, _)) in members.iter().enumerate() {
        match member.raise_level(None, 8).await {
            Err(ServerError::AwaitsApprovals { .. }) if asked < 2 => {}
            outcome => assert_eq!((asked, outcome.is_ok()), (2, true)),
        }
    }
    await_state(first, || late.0.0.own_settings().compaction == missed).await;

    late.stop(&network);
    let missed = set(24).await;
    let beyond = first.report().height + 48;
    await_state(first, || members.iter().all(|it| it.0.report().certified_height > beyond)).await;
    let late = start(3);
    late.0.ready().await.unwrap();
    assert!(late.0.0.metrics.snapshots_received.series().count() > 0);
    assert_eq!(late.0.0.own_settings().compaction, missed);
    for member in members.into_iter().chain([late]) {
        member.stop(&network);
    }
}

#[tokio::test]
async fn members_own_certificate_does_not_raise_the_feature_level() {
    let with_auth = |name: &str| ServerConfig { has_initial_auth: true, ..earlier(name) };
    let network = Network::default();
    let node = |name| node_with(name, with_auth, &Arc::new(MemoryVfs::new()), &network);
    let members = ["a", "b", "c"].map(|name| Running::run(node(name), &network));
    let member = &members[0].0;
    member.ready().await.unwrap();
    let user = User { name: "b".into(), ..User::default() };
    let grant = AuthUserGrantRoleRequest { user: "b".into(), role: ROOT.into() };
    for change in [AuthChange::UserAdd(user), AuthChange::UserGrantRole(grant)] {
        let command = Command::By(Caller::certified(ROOT), Box::new(change.into()));
        member.order(request(&command), async { Ok(None) }).await.unwrap();
    }
    let refusal = member.raise_level(Some(&Caller::certified("b")), 8).await.unwrap_err();
    assert!(refusal.to_string().contains("own certificate"), "{refusal}");
    for member in members {
        member.stop(&network);
    }
}

/// Fetches snapshots through the second link, and sends all else through the first.
#[derive(Debug)]
struct Misled(Link, Link);

impl BftPeers for Misled {
    fn send(&self, to: u64, channel: BftChannel, body: Bytes) {
        let link = if channel == BftChannel::Fetch { &self.1 } else { &self.0 };
        link.send(to, channel, body);
    }

    fn meet(&self, _: &BTreeMap<u64, String>) {}

    fn hello_at(&self, url: &str) -> anyhow::Result<Vec<u8>> {
        self.0.hello_at(url)
    }
}

#[tokio::test]
async fn member_takes_nothing_from_another_cluster_with_its_genesis() {
    // Both clusters have the same members in each epoch, and differ only in their blocks.
    let start = async |network: &Network, disks: &[Arc<MemoryVfs>; 4]| {
        let node = |at: usize| node_with(NAMES[at], earlier, &disks[at], network);
        let members = [0, 1, 2, 3].map(|at| Running::run(node(at), network));
        for Running(member, _) in &members {
            member.ready().await.unwrap();
        }
        for Running(member, _) in &members[..3] {
            drop(member.raise_level(None, 8).await);
        }
        await_state(&members[3].0, || members[3].0.is_finalized()).await;
        let [a, b, c, d] = members;
        let beyond = d.0.report().height;
        await_state(&d.0, || d.0.report().certified_height > beyond).await;
        d.stop(network);
        [a, b, c]
    };
    let networks = [(); 2].map(|()| Network::default());
    let disks = [(); 2].map(|()| NAMES.map(|_| Arc::new(MemoryVfs::new())));
    let ours = start(&networks[0], &disks[0]).await;
    let beyond = ours[0].0.report().height + 48;
    let theirs = start(&networks[1], &disks[1]).await;
    for members in [&ours, &theirs] {
        let is_ahead = || members.iter().all(|it| it.0.report().certified_height > beyond);
        await_state(&members[0].0, is_ahead).await;
    }

    let directory = BftDirectory::open(Arc::clone(&disks[0][3]) as _, "/member".as_ref()).unwrap();
    let origin = origin_with("d", earlier);
    let id = origin.member_id();
    let [own, other] = networks.each_ref().map(|network| Link(id, Arc::clone(network)));
    let peers = Arc::new(Misled(own, other));
    let node = BftNode::start(&earlier("d"), keys("d"), origin, directory, peers, Arc::default());
    let late = Running::run(node.unwrap(), &networks[0]);
    networks[1].lock().insert(id, late.0.clone());
    let has_refused = |kind| late.0.report().refusals.keys().any(|it| it.1 == kind);
    let has_installed = || late.0.0.metrics.snapshots_received.series().count() > 0;
    quorate_test_support::wait_until("the other cluster's snapshot and messages", || {
        has_installed() || (has_refused("snapshot") && has_refused("bad_signature"))
    });
    assert!(!has_installed());
    networks[1].lock().remove(&id);
    for member in ours.into_iter().chain([late]) {
        member.stop(&networks[0]);
    }
    for member in theirs {
        member.stop(&networks[1]);
    }
}

#[tokio::test]
async fn stopped_member_replays_its_log_at_the_feature_level() {
    let rare = |name: &str| ServerConfig { snapshot_count: 4_096, ..config(name) };
    let network = Network::default();
    let disks = NAMES.map(|_| Arc::new(MemoryVfs::new()));
    let mut directory = BftDirectory::open(Arc::clone(&disks[0]) as _, "/member".as_ref()).unwrap();
    origin_with("a", rare).store(&mut directory).unwrap();
    drop(directory);
    let start =
        |at: usize| Running::run(node_with(NAMES[at], rare, &disks[at], &network), &network);
    let members = [0, 1, 2].map(start);
    members[0].0.ready().await.unwrap();
    for asked in [put("k", "v", 0), Request::AutoCompaction { version: 0, revision: 2 }] {
        members[0].0.order(asked, async { Ok(None) }).await.unwrap();
    }
    for member in members {
        member.stop(&network);
    }
    let stopped = StoppedBftMember::open(Arc::clone(&disks[0]) as _, "/member".as_ref()).unwrap();
    assert_eq!(stopped.store().reader().compact_revision(), 2);
}
