//! Each feature runs through the assembly with no thread, socket or real clock.

mod memory;
mod retention_record;
mod world;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::FutureExt;
use quorate_archive_target::list_all;
use quorate_assembly::{Member, StopStage, StoreInbox};
use quorate_backups_daemon::BackupSchedule;
use quorate_etcd_api::{Front, backend::Backend, handle::kv};
use quorate_etcd_archive::{Catalog, histories};
use quorate_etcd_kv::standby::Verdict;
use quorate_etcd_proto::etcdserverpb::PutRequest;
use quorate_etcd_server::{ExtensionConfig, ServerConfig};
use quorate_etcd_standby::{FeedConfig, SourceConfig, StandbyConfig};
use quorate_net::{Lane, PeerEvent};
use quorate_sites_uplink::UplinkConfig;
use quorate_tikv_daemon::{JoinedStore, TikvSettings};
use quorate_vfs::{CrashStyle, Faults, MemoryVfs};

use self::world::{WALL_ZERO_MS, World, config};
use super::regions;

/// Returns the revision of the write.
fn put(world: &mut World, front: &Front) -> i64 {
    let request = PutRequest { key: "key".into(), ..PutRequest::default() };
    world.run(kv::put(front, request)).unwrap().header.unwrap().revision
}

/// A disk of this size, for which the process makes its files small.
fn disk(mebibytes: u64) -> MemoryVfs {
    let disk = MemoryVfs::with_seed(mebibytes);
    resize(&disk, mebibytes);
    disk
}

fn resize(disk: &MemoryVfs, mebibytes: u64) {
    disk.set_faults(Faults { capacity_bytes: Some(mebibytes << 20), ..Faults::default() });
}

fn with(name: &str, settings: impl ExtensionConfig) -> ServerConfig {
    let mut config = config(name);
    config.extensions.set(settings);
    config
}

fn with_store(name: &str) -> ServerConfig {
    let mut config = config(name);
    config.extensions.edit::<TikvSettings>().is_enabled = true;
    config
}

fn timestamp(world: &mut World, member: &Member) -> u64 {
    let regions = regions(member).unwrap();
    world.until(|| regions.backends().is_some());
    world.run(regions.backends().unwrap().agent.timestamp()).unwrap()
}

#[test]
fn clean_stop_archives_the_last_write_and_runs_repeat_exactly() {
    let run = || {
        let mut world = World::default();
        let mut config = config("a");
        config.extensions.edit::<BackupSchedule>().archive.to = Some("bucket".into());
        let (mut member, front) = world.start(&config, &disk(256)).unwrap();
        let target = world.network.archive("bucket");
        let end = || {
            let catalog = Catalog::read(&*target, &histories(&*target).ok()?.pop()?).ok()?;
            catalog.stretches().pop().filter(|it| it.is_restorable).map(|it| it.to)
        };
        world.until(|| end().is_some());
        let idle_ms = end().unwrap().time_ms;
        world.run(member.stop(StopStage::Serving, &|_| {}));
        assert!(end().unwrap().time_ms > idle_ms, "the time of the stop is not restorable");
        let revision = put(&mut world, &front);
        assert!(world.run(member.stop(StopStage::PortClosed, &|_| {})));
        assert!(end().unwrap().revision < revision);
        world.run(member.stop(StopStage::Ended, &|_| {}));
        assert_eq!(end().unwrap().revision, revision);
        assert!(end().unwrap().time_ms.abs_diff(WALL_ZERO_MS) < 60_000);
        let names = list_all(&*target, "", "").unwrap().into_iter();
        names.map(|name| (target.get(&name).unwrap(), name)).collect::<Vec<_>>()
    };
    assert_eq!(run(), run());
}

#[test]
fn crash_frees_the_member_and_its_store_reopens() {
    let disk = disk(256);
    let run = || {
        let mut world = World::default();
        let (member, front) = world.start(&with_store("a"), &disk).unwrap();
        let timestamp = timestamp(&mut world, &member);
        let host = Arc::downgrade(member.handle.host());
        let agent = Arc::downgrade(&regions(&member).unwrap().backends().unwrap().agent);
        disk.crash(CrashStyle::LoseAll, 1);
        drop((world, member, front));
        assert_eq!([host.strong_count(), agent.strong_count()], [0, 0]);
        resize(&disk, 256);
        timestamp
    };
    assert!(run() < run());
    let refusal = World::default().start(&config("a"), &disk).unwrap_err().to_string();
    assert!(refusal.contains("start this member with --tikv"), "{refusal}");
}

#[test]
fn store_joins_through_the_dialler() {
    let mut world = World::default();
    let (member, _) = world.start(&with_store("a"), &disk(256)).unwrap();
    let before = timestamp(&mut world, &member);
    let process = world.process(&with_store("b"), &disk(257));
    let mut store = JoinedStore::open(process, vec!["http://a:2380".into()], || {}).unwrap();
    let peer = Arc::new(OnceLock::new());
    let connected = Arc::clone(&peer);
    store.start(move |peer| connected.set(peer).map_err(|_| anyhow::anyhow!("twice"))).unwrap();
    world.until(|| store.regions().backends().is_some());

    let peer = peer.get().unwrap();
    let inbox = regions(&member).unwrap().inbox();
    let me = member.handle.membership().me;
    inbox.take(peer.node, PeerEvent::Connected(Lane::Urgent));
    peer.take(me, PeerEvent::Connected(Lane::Urgent));
    let wire = Arc::clone(&world.wire);
    let agent = Arc::clone(&store.regions().backends().unwrap().agent);
    let mut asked = Box::pin(agent.timestamp());
    world.until(|| {
        let packets = std::mem::take(&mut *wire.0.lock());
        for (to, packet) in packets {
            if to == me {
                inbox.packet(peer.node, packet);
            } else {
                peer.take(me, PeerEvent::Store(packet));
            }
        }
        asked.as_mut().now_or_never().is_some_and(|later| later.unwrap() > before)
    });
    assert!(world.run(store.stop()));
}

#[test]
fn standby_loads_a_base_follows_and_compares() {
    let mut world = World::default();
    let (_source, front) = world.start(&config("a"), &disk(256)).unwrap();
    let in_base = put(&mut world, &front);
    let feed = FeedConfig { urls: vec!["http://a:2379".into()], credentials_file: None };
    let compare_interval = Duration::from_secs(1);
    let standby =
        StandbyConfig { source: SourceConfig::Quorate(feed), tls: None, compare_interval };
    let (standby, _) = world.start(&with("b", standby), &disk(257)).unwrap();
    world.until(|| standby.handle.reader().revision() == in_base);
    let followed = put(&mut world, &front);
    let comparison = || standby.handle.reader().standby().unwrap()?.comparison;
    world.until(|| comparison().is_some_and(|it| it.revision == followed));
    assert_eq!(comparison().unwrap().members[0].verdict(), Verdict::Agrees);
}

#[test]
fn standby_that_has_not_reached_its_source_archives_nothing() {
    let mut world = World::default();
    let feed = FeedConfig { urls: vec!["http://a:2379".into()], credentials_file: None };
    let compare_interval = Duration::from_secs(1);
    let standby =
        StandbyConfig { source: SourceConfig::Quorate(feed), tls: None, compare_interval };
    let mut config = with("b", standby);
    config.extensions.edit::<BackupSchedule>().archive.to = Some("bucket".into());
    let (mut standby, _) = world.start(&config, &disk(256)).unwrap();
    // A cluster of the same age has archived its first state by then.
    let mut config = world::config("c");
    config.extensions.edit::<BackupSchedule>().archive.to = Some("other".into());
    let _other = world.start(&config, &disk(257)).unwrap();
    let other = world.network.archive("other");
    world.until(|| !histories(&*other).unwrap().is_empty());
    assert!(world.run(standby.stop(StopStage::PortClosed, &|_| {})));
    world.run(standby.stop(StopStage::Ended, &|_| {}));
    assert_eq!(list_all(&*world.network.archive("bucket"), "", "").unwrap(), [""; 0]);
}

#[test]
fn site_reports_the_answer_of_its_parent() {
    let mut world = World::default();
    let _parent = world.start(&config("a"), &disk(256)).unwrap();
    let urls = vec!["http://down:2379".into(), "http://a:2379".into()];
    let uplink = UplinkConfig { name: "edge".into(), urls, tls: None };
    let (site, _) = world.start(&with("b", uplink), &disk(257)).unwrap();
    let findings = || site.process.metrics.subsystems.examine().findings;
    world.until(|| findings().iter().any(|it| it.what.contains("the parent has no site edge")));
}

#[test]
fn alarm_follows_the_free_space() {
    let mut world = World::default();
    let mut config = config("a");
    config.disk.reserve_bytes = Some(64 << 20);
    let disk = disk(256);
    let (member, _) = world.start(&config, &disk).unwrap();
    for (mebibytes, is_full) in [(60, true), (256, false)] {
        resize(&disk, mebibytes);
        world.until(|| member.handle.reader().is_out_of_space() == is_full);
    }
}
