//! Deleting a range that is too large for one command.

use quorate_tikv_proto::kvrpcpb::{
    KvPair, RawBatchPutRequest, RawBatchPutResponse, RawDeleteRangeRequest, RawDeleteRangeResponse,
    RawScanRequest, RawScanResponse,
};

use super::{
    client::key,
    cluster::{STORES, Settings},
    leader::on_two_regions,
};

#[test]
fn large_range_is_cut_out_from_level_5() {
    for (level, entries) in [(4, 4), (5, 2)] {
        on_two_regions(Settings::default(), async |cluster, client| {
            for store in STORES {
                cluster.tikv(store).unwrap().handle.set_feature_level(level);
            }
            let a = key("a");
            let name = |nth: u32| key(&format!("a{nth:04}"));
            let pair = |nth| KvPair { key: name(nth), value: key("v"), ..Default::default() };
            let put = |context| RawBatchPutRequest {
                context,
                pairs: (0..=3_500).map(pair).collect(),
                ..Default::default()
            };
            client.send::<_, RawBatchPutResponse>(&a, put).await.unwrap();
            let (region, leader) = client.locate(&a).await;
            let leader = cluster.tikv(leader).unwrap();
            let route = leader.route(Some(&crate::peers::context_of(&region))).unwrap();
            let before = leader.view(route).await.unwrap().applied;
            let delete = |context| RawDeleteRangeRequest {
                context,
                start_key: name(1),
                end_key: name(3_500),
                ..Default::default()
            };
            client.send::<_, RawDeleteRangeResponse>(&a, delete).await.unwrap();
            assert_eq!(leader.view(route).await.unwrap().applied.0 - before.0, entries);
            client.lead(&a, STORES[2]).await;
            let scan = |context| RawScanRequest {
                context,
                start_key: key("a"),
                limit: 9,
                ..Default::default()
            };
            let left = client.send::<_, RawScanResponse>(&a, scan).await.unwrap().kvs;
            assert_eq!(left, [pair(0), pair(3_500)]);
            assert_eq!(client.get(&a, client.timestamp().await).await.unwrap(), "old");
        });
    }
}
