//! Plain bounds, as each kind of client sees them.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use quorate_tikv_proto::{EXACT_BOUNDS_SENDER, pdpb};
use quorate_tikv_region::RegionId;
use quorate_tikv_store::RegionRoute;
use quorate_tikv_txn::memcomparable;

use super::cluster::{Cluster, boundary};
use crate::{
    ROUNDED_PEER, SettingName,
    service::{bounds::ClientView, regions},
};

const PLAIN: [&str; 3] = ["chunks/0/1", "chunks/0/2", "chunks/0/3"];

fn split_plainly() -> Cluster {
    let mut cluster = Cluster::new(3, 1);
    cluster.timestamp(1);
    cluster.run(cluster.core(1).split(&PLAIN.map(Bytes::from))).unwrap();
    cluster
}

#[test]
fn view_follows_what_the_connection_has_sent() {
    let mut cluster = split_plainly();
    let view = ClientView::default();
    cluster.run(cluster.core(1).split(&[boundary("\0")])).unwrap();
    let core = cluster.core(1);
    let mut end = |region_key, sender_id| {
        let header = Some(pdpb::RequestHeader { cluster_id: 0, sender_id });
        let request = pdpb::GetRegionRequest { header, region_key };
        let found = cluster.run(regions::get_region(&cluster.core(1), &view, request)).unwrap();
        let region = found.region.unwrap();
        let leader = found.leader.unwrap();
        assert!(region.peers.contains(&leader));
        (region.end_key, leader.id & ROUNDED_PEER != 0)
    };
    let exact = (Bytes::from(PLAIN[0]), false);
    let rounded = (boundary("chunks/0"), true);
    assert_eq!(end(boundary("a"), 0), rounded);
    assert_eq!(end(boundary("a"), EXACT_BOUNDS_SENDER), exact);
    end(Bytes::new(), 0);
    assert_eq!(end(boundary("a"), 0), exact);
    view.note_timestamp(&core);
    assert_eq!(end("a".into(), EXACT_BOUNDS_SENDER), exact);
    assert_eq!(end(boundary("\0"), 0), rounded);
    // From here on the connection is shared.
    assert_eq!(end("a".into(), 0), exact);
    assert_eq!(end(boundary("a"), 0), rounded);
    assert_eq!(end(boundary("\0"), 0), exact);
}

#[test]
fn query_of_both_kinds_never_gives_one_the_view_of_the_other() {
    let mut cluster = split_plainly();
    let view = Arc::<ClientView>::default();
    view.note_timestamp(&cluster.core(1));
    let keys = vec![boundary("a"), "a".into(), PLAIN[1].into()];
    let query = pdpb::QueryRegionRequest { keys, ..Default::default() };
    let replies = regions::queries(cluster.core(1), view, stream::iter([Ok(query)]));
    let reply = cluster.run(replies.collect::<Vec<_>>()).remove(0).unwrap();
    let end = |id| Some(reply.regions_by_id.get(id)?.region.clone()?.end_key);
    let ends: Vec<_> = reply.key_id_map.iter().map(end).collect();
    assert_eq!(ends, [Some(boundary("chunks/0")), None, Some(PLAIN[2].into())]);
}

/// A raw client and a transaction use one connection to store 2.
fn share_connection(cluster: &mut Cluster) {
    let core = cluster.core(2);
    let view = ClientView::default();
    let request = pdpb::GetRegionRequest { header: None, region_key: "a".into() };
    cluster.run(regions::get_region(&core, &view, request)).unwrap();
    view.note_timestamp(&core);
}

/// Fills the last region with raw keys, and returns whether it splits at a plain one.
fn splits_plainly(cluster: &mut Cluster) -> bool {
    cluster.lead(RegionId(3), 1);
    for at in 0..200 {
        let route = RegionRoute { region: RegionId(3), version: 1, term: None };
        cluster.running[&1].store.handle().write(route, format!("n{at:03}").as_bytes(), drop);
    }
    cluster.until("a split", |cluster| cluster.table(1).is_some_and(|all| all.len() > 2));
    let last = cluster.table(1).unwrap().pop().unwrap();
    memcomparable::decode(&last.region.start).is_none()
}

#[test]
fn shared_connection_stops_raw_splits_until_they_are_asked_for() {
    for is_asked in [false, true] {
        let mut cluster = Cluster::at_level(5, 3, 2, |config| config.split_bytes = 64 << 10);
        cluster.run(cluster.core(1).refresh()).unwrap();
        share_connection(&mut cluster);
        cluster.until("the setting", |it| {
            (1..=3).all(|store| it.core(store).known_setting(SettingName::RawSplits) == 0)
        });
        if is_asked {
            let on = [(SettingName::RawSplits, 1)].into();
            cluster.run(cluster.core(1).cluster_settings(on)).unwrap();
        }
        assert_eq!(splits_plainly(&mut cluster), is_asked);
        let (_, text) = super::duties::examine(&cluster, 3);
        assert_eq!(text.contains("tikv-raw-splits is 0"), !is_asked, "{text}");
    }
}

#[test]
fn upgrade_under_a_shared_connection_seeds_raw_splits_off() {
    let mut cluster = Cluster::at_level(4, 3, 2, |_| {});
    share_connection(&mut cluster);
    cluster.pass(2);
    for store in cluster.running.values() {
        store.store.handle().set_feature_level(5);
    }
    let mut first = None;
    cluster.until("the seed", |it| {
        let settings = it.running[&1].agent.cluster_settings();
        first = settings.into_iter().find(|setting| setting.name == "tikv-raw-splits");
        first.is_some()
    });
    assert_eq!(first.unwrap().value, "0");
}

#[test]
fn rounded_view_has_no_hole_and_no_empty_region() {
    let mut cluster = split_plainly();
    let view = Arc::<ClientView>::default();
    let core = cluster.core(1);
    let middle = boundary("chunks/0");
    let scan = pdpb::ScanRegionsRequest { start_key: boundary(""), limit: 2, ..Default::default() };
    let found = cluster.run(regions::scan_regions(&core, &view, scan)).unwrap().region_metas;
    assert_eq!((found.len(), &found[0].end_key, &found[1].start_key), (2, &middle, &middle));
    let before = pdpb::GetRegionRequest { header: None, region_key: middle.clone() };
    let before = cluster.run(regions::get_prev_region(&core, &view, before)).unwrap();
    assert_eq!(before.region.as_ref(), found.first());
    let query = pdpb::QueryRegionRequest { prev_keys: vec![middle], ..Default::default() };
    let replies = regions::queries(core, view, stream::iter([Ok(query)]));
    let reply = cluster.run(replies.collect::<Vec<_>>()).remove(0).unwrap();
    assert_eq!(reply.regions_by_id[&reply.prev_key_id_map[0]].region, before.region);
}

#[test]
fn plain_bounds_wait_for_level_5() {
    for level in [4, 5] {
        let mut cluster = Cluster::at_level(level, 3, 2, |config| config.split_bytes = 64 << 10);
        assert_eq!(splits_plainly(&mut cluster), level == 5);
        assert_eq!(cluster.run(cluster.core(1).split(&["a".into()])).is_ok(), level == 5);
    }
}
