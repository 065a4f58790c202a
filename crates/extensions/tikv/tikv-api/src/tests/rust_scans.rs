//! Raw scans by models of the Rust client's two releases.

use std::sync::Arc;

use bytes::Bytes;
use quorate_tikv_proto::{
    PERMISSION_DENIED, errorpb,
    kvrpcpb::{
        ApiVersion, Context, RawPutRequest, RawPutResponse, RawScanRequest, RawScanResponse,
    },
};
use quorate_tikv_store::RegionOrder;
use quorate_tikv_txn::{KvMethod, memcomparable};

use super::{
    client::{Client, Location, key, unwrapped},
    cluster::{STORES, Settings},
    leader::on_two_regions,
};
use crate::{
    TikvStore,
    peers::{PEER_REPLY_BYTES_MAX, context_of},
    rust_scans::{
        RustClient::{self, IgnoresRegionErrors, Retries},
        RustScan,
    },
};

/// Two keys on each side of the boundary at `m`.
const KEYS: [&str; 4] = ["b", "h", "p", "q"];

async fn put(client: &Client, name: &str, value: &Bytes) {
    let request = |context| RawPutRequest {
        context,
        key: key(name),
        value: value.clone(),
        ..Default::default()
    };
    client.send::<_, RawPutResponse>(&key(name), request).await.unwrap();
}

/// Writes the keys, and returns the routes of their two regions.
async fn filled(client: &Client) -> [Location; 2] {
    for name in KEYS {
        put(client, name, &key("v")).await;
    }
    [client.look_up(&key("b")).await, client.look_up(&key("p")).await]
}

/// The keys that the client collects along `routes`, joined; or its error.
async fn scan(
    client: &Client,
    release: RustClient,
    routes: &[Location],
    mut request: RawScanRequest,
) -> Result<String, String> {
    let mut found = Vec::new();
    for (region, store) in routes {
        request.context = Some(context_of(region));
        let sent = request.clone();
        let serve = async move |tikv: Arc<TikvStore>| {
            let response = unwrapped(&tikv.execute(sent.clone().into(), None).await.unwrap());
            RustScan { store: &tikv, request: &sent, account: None }.amend(release, response).await
        };
        let response: RawScanResponse = client.cluster.call(*store, serve).await.unwrap();
        if let Some(error) = response.region_error {
            return Err(error.message);
        }
        found.extend(response.kvs.iter().flat_map(|pair| pair.key.clone()));
        request.limit -= u32::try_from(response.kvs.len()).unwrap();
        if request.limit == 0 {
            break;
        }
        let lower = if request.reverse { &mut request.end_key } else { &mut request.start_key };
        *lower = region.end.clone();
    }
    Ok(String::from_utf8(found).unwrap())
}

fn range(start: &str, end: &str, limit: u32) -> RawScanRequest {
    let reverse = start > end;
    RawScanRequest {
        start_key: key(start),
        end_key: key(end),
        limit,
        reverse,
        ..Default::default()
    }
}

#[test]
fn stale_routes_find_each_key_once() {
    for merges_leftwards in [false, true] {
        on_two_regions(Settings::default(), async |_, client| {
            let routes = filled(client).await;
            let check = async |after: &str| {
                for (limit, expected) in [(9, "bhpq"), (3, "bhp"), (1, "b")] {
                    let found = scan(client, IgnoresRegionErrors, &routes, range("a", "z", limit));
                    assert_eq!(found.await.as_deref(), Ok(expected), "after {after}");
                }
            };
            client.lead(&key("b"), STORES[2]).await;
            check("a transfer").await;
            assert!(client.split(&key("f")).await && client.split(&key("pz")).await);
            check("splits").await;
            let [target, source] = if merges_leftwards { ["h", "p"] } else { ["p", "h"] };
            let source = client.look_up(&key(source)).await.0.id;
            while !client.order(&key(target), RegionOrder::Absorb(source)).await {
                client.back_off(1).await;
            }
            check("a merge").await;
        });
    }
}

#[test]
fn unknown_bounds_and_refusals_are_not_forwarded() {
    on_two_regions(Settings::default(), async |cluster, client| {
        let [(region, store), _] = filled(client).await;
        let mut unseen = (*region).clone();
        unseen.epoch.version += 9;
        let routes = [(Arc::new(unseen), store)];
        let error = scan(client, IgnoresRegionErrors, &routes, range("a", "z", 9)).await;
        assert!(error.unwrap_err().contains("connect again"));

        let tikv = cluster.tikv(store).unwrap();
        let request = &RawScanRequest { context: Some(context_of(&region)), ..range("a", "z", 9) };
        let denied: RawScanResponse = unwrapped(&KvMethod::RawScan.refusal(PERMISSION_DENIED));
        for release in [IgnoresRegionErrors, Retries] {
            let scan = RustScan { store: &tikv, request, account: None };
            assert_eq!(scan.amend(release, denied.clone()).await, denied);
        }
    });
}

#[test]
fn later_release_gets_keys_in_order_or_an_error() {
    on_two_regions(Settings::default(), async |_, client| {
        let routes = filled(client).await;
        let scan =
            async |routes: &[Location], request| scan(client, Retries, routes, request).await;
        assert_eq!(scan(&routes, range("a", "z", 4)).await.unwrap(), "bhpq");
        assert_eq!(scan(&routes, range("z", "a", 1)).await.unwrap(), "q");
        assert_eq!(scan(&routes, range("z", "a", 4)).await.unwrap(), "qphb");
        assert_eq!(scan(&routes, range("z", "i", 2)).await.unwrap(), "qp");
        assert_eq!(scan(&routes[..1], range("n", "a", 9)).await.unwrap(), "hb");
        assert!(scan(&routes, range("z", "a", 5)).await.unwrap_err().contains("out of order"));
        assert!(scan(&routes[1..], range("a", "z", 2)).await.unwrap_err().contains("has changed"));

        let top = Bytes::from_static(&[0xFF; 9]);
        let last = [client.look_up(&top).await];
        let start_key = memcomparable::encode(&top).into();
        let unbounded = RawScanRequest { start_key, limit: 9, ..Default::default() };
        assert!(scan(&last, unbounded).await.unwrap_err().contains("start over"));
    });
}

#[test]
fn forwarded_scan_beyond_its_size_is_an_error() {
    on_two_regions(Settings::default(), async |_, client| {
        let routes = filled(client).await;
        let value = Bytes::from(vec![0; PEER_REPLY_BYTES_MAX / 12]);
        for nth in 10..22 {
            put(client, &format!("c{nth}"), &value).await;
        }
        client.lead(&key("b"), STORES[2]).await;
        let is_refused = async || {
            let found = scan(client, IgnoresRegionErrors, &routes, range("a", "z", 99)).await;
            found.unwrap_err().contains("lower the limit")
        };
        assert!(is_refused().await, "from one region");
        assert!(client.split(&key("c15")).await);
        assert!(is_refused().await, "from two");
    });
}

/// The keys that the store of `route` fetches after its region has answered that it is merging.
async fn forwarded(
    client: &Client,
    (region, store): &Location,
    mut request: RawScanRequest,
) -> Result<String, String> {
    let Context { api_version, cluster_id, .. } = request.context.unwrap_or_default();
    request.context = Some(Context { api_version, cluster_id, ..context_of(region) });
    let error = errorpb::Error {
        proposal_in_merging_mode: Some(errorpb::ProposalInMergingMode::default()),
        ..Default::default()
    };
    let response = RawScanResponse { kvs: Vec::new(), region_error: Some(error.into()) };
    let tikv = client.cluster.tikv(*store).unwrap();
    let scan = RustScan { store: &tikv, request: &request, account: None };
    let response = scan.amend(IgnoresRegionErrors, response).await;
    let keys = response.kvs.iter().flat_map(|pair| pair.key.clone()).map(char::from).collect();
    response.region_error.map_or(Ok(keys), |error| Err(error.message))
}

#[test]
fn scan_for_another_cluster_is_not_forwarded() {
    on_two_regions(Settings::default(), async |cluster, client| {
        let [route, _] = filled(client).await;
        let scan = async |cluster_id| {
            let context = Some(Context { cluster_id, ..Default::default() });
            forwarded(client, &route, RawScanRequest { context, ..range("a", "z", 9) }).await
        };
        let own = cluster.tikv(route.1).unwrap().agent.cluster_id();
        assert_eq!(scan(own).await.unwrap(), "bh");
        assert!(scan(own ^ 2).await.unwrap_err().contains("connect again"));
    });
}

#[test]
fn forwarded_scan_keeps_its_limit_and_the_end_that_the_client_knows() {
    on_two_regions(Settings::default(), async |_, client| {
        let [route, (source, _)] = filled(client).await;
        put(client, "i", &key("v")).await;
        assert!(client.split(&key("f")).await);
        assert_eq!(forwarded(client, &route, range("a", "z", 2)).await.unwrap(), "bh");
        while !client.order(&key("h"), RegionOrder::Absorb(source.id)).await {
            client.back_off(1).await;
        }
        while client.look_up(&key("p")).await.0.id == source.id {
            client.back_off(1).await;
        }
        assert_eq!(forwarded(client, &route, range("z", "a", 9)).await.unwrap(), "ihb");
    });
}

#[test]
fn forwarded_scan_of_api_v2_translates_the_bounds_of_regions() {
    on_two_regions(Settings::default(), async |_, client| {
        let name = |last: &str| format!("r\0\0\0key-{last}");
        let api_version = ApiVersion::V2.into();
        for key in ["b", "d", "h", "q"].map(|last| key(&name(last))) {
            let request = |context: Option<Context>| RawPutRequest {
                context: context.map(|it| Context { api_version, ..it }),
                key: key.clone(),
                value: "v".into(),
                ..Default::default()
            };
            client.send::<_, RawPutResponse>(&key, request).await.unwrap();
        }
        let route = client.look_up(&key(&name("b"))).await;
        assert!(client.split(&key(&name("h"))).await);
        let context = Some(Context { api_version, ..Default::default() });
        let request = RawScanRequest { context, ..range(&name("c"), &name("q"), 9) };
        assert_eq!(forwarded(client, &route, request).await.unwrap(), name("d") + &name("h"));
    });
}

#[test]
fn forwarded_scan_waits_for_a_leader_but_not_for_ever() {
    on_two_regions(Settings::default(), async |cluster, client| {
        let [(region, _), _] = filled(client).await;
        cluster.crash(STORES[0], None);
        cluster.crash(STORES[1], None);
        let route = (region, STORES[2]);
        let begun_ms = cluster.now_ms();
        let outcome = cluster.within(60_000, forwarded(client, &route, range("a", "z", 9))).await;
        assert!(outcome.expect("it does not end").is_err());
        assert!(cluster.now_ms() - begun_ms >= 1_000);
    });
}
