//! Full disks, and large responses to writes.

use std::sync::Arc;

use bytes::Bytes;
use quorate_duties::DiskRoom;
use quorate_tikv_proto::kvrpcpb::{RawCasRequest, RawCasResponse, RawDeleteRequest, RawPutRequest};
use quorate_tikv_txn::KvRequest;

use super::{
    client::{Client, key, unwrapped},
    cluster::{STORES, Settings},
    leader::on_two_regions,
    transaction::Protocol,
};
use crate::peers::context_of;

/// The stores that a put and a deletion are refused for.
async fn refusals(client: &Client) -> [Vec<u64>; 2] {
    let (region, leader) = client.look_up(&key("a")).await;
    let context = Some(context_of(&region));
    let put = RawPutRequest { context: context.clone(), key: key("a"), ..Default::default() };
    let delete = RawDeleteRequest { context, key: key("a"), ..Default::default() };
    let full = async |request: KvRequest| {
        let response = client.execute(leader, request).await.unwrap();
        let error = response.region_error();
        error.map_or_default(|error| error.disk_full.clone().unwrap().store_id)
    };
    [full(put.into()).await, full(delete.into()).await]
}

#[test]
fn growth_is_refused_only_while_the_replicas_with_room_are_no_quorum() {
    on_two_regions(Settings::default(), async |cluster, client| {
        let rooms = STORES.map(|store| {
            let room = Arc::new(DiskRoom::default());
            cluster.tikv(store).unwrap().follow_disk(Arc::clone(&room));
            room
        });
        // The last store has no replica.
        let cases: [(&[usize], bool); 4] =
            [(&[1, 3], false), (&[1, 2], true), (&[0], false), (&[0, 1, 2], true)];
        for (full, is_refused) in cases {
            let begun = client.writing(Protocol::TwoPhase, &["b"], "new").await;
            begun.prewrite(&[key("b")]).await.unwrap();
            for nth in full {
                rooms[*nth].observe(99, 100);
            }
            cluster.wait(3_000).await;
            let [mut refused_for, none] = refusals(client).await;
            refused_for.sort_unstable();
            let ids = full.iter().filter(|_| is_refused).map(|nth| u64::from(STORES[*nth].0));
            assert_eq!([refused_for, none], [ids.collect(), Vec::new()]);
            assert_eq!(client.get(&key("a"), client.timestamp().await).await.unwrap(), "old");
            // The read rolls the expired lock back.
            assert!(
                client.get(&key("b"), client.timestamp().await).await.is_none_or(|it| it != "new")
            );
            for room in &rooms {
                room.observe(10_000, 100);
            }
            cluster.wait(100).await;
            assert_eq!(refusals(client).await, [[0; 0]; 2]);
        }
    });
}

#[test]
fn withheld_response_reaches_its_client_whole() {
    on_two_regions(Settings::default(), async |_, client| {
        let a = key("a");
        let value = Bytes::from(vec![7; 100_000]);
        let (region, leader) = client.look_up(&a).await;
        let context = Some(context_of(&region));
        let swap =
            RawCasRequest { context, key: a, previous_not_exist: true, ..Default::default() };
        for expected in [(true, Bytes::new()), (false, value.clone())] {
            let request = RawCasRequest { value: value.clone(), ..swap.clone() };
            let response: RawCasResponse =
                unwrapped(&client.execute(leader, request.into()).await.unwrap());
            assert_eq!((response.succeed, response.previous_value), expected);
        }
    });
}
