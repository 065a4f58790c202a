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
    ROUNDED_PEER,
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
    let (mut cluster, view) = (split_plainly(), ClientView::default());
    let mut end = |region_key, sender_id| {
        let header = Some(pdpb::RequestHeader { cluster_id: 0, sender_id });
        let request = pdpb::GetRegionRequest { header, region_key };
        let found = cluster.run(regions::get_region(&cluster.core(1), &view, request)).unwrap();
        let (region, leader) = (found.region.unwrap(), found.leader.unwrap());
        assert!(region.peers.contains(&leader));
        (region.end_key, leader.id & ROUNDED_PEER != 0)
    };
    let (exact, rounded) = ((Bytes::from(PLAIN[0]), false), (boundary("chunks/0"), true));
    assert_eq!(end(boundary("a"), 0), rounded);
    assert_eq!(end(boundary("a"), EXACT_BOUNDS_SENDER), exact);
    assert_eq!(end(Bytes::new(), 0), exact);
    view.note_timestamp();
    assert_eq!(end(Bytes::new(), 0), rounded);
    assert_eq!(end("a".into(), 0), exact);
    assert_eq!(end(boundary("a"), 0), exact);
}

#[test]
fn rounded_view_has_no_hole_and_no_empty_region() {
    let (mut cluster, view) = (split_plainly(), Arc::<ClientView>::default());
    let (core, middle) = (cluster.core(1), boundary("chunks/0"));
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
        cluster.lead(RegionId(3), 1);
        for at in 0..200 {
            let route = RegionRoute { region: RegionId(3), version: 1, term: None };
            cluster.running[&1].store.handle().write(route, format!("n{at:03}").as_bytes(), drop);
        }
        cluster.until("a split", |cluster| cluster.table(1).is_some_and(|all| all.len() > 2));
        let last = cluster.table(1).unwrap().pop().unwrap();
        assert_eq!(memcomparable::decode(&last.region.start).is_none(), level == 5);
        assert_eq!(cluster.run(cluster.core(1).split(&["a".into()])).is_ok(), level == 5);
    }
}
