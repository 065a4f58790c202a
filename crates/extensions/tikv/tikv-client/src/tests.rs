//! The client against a scripted server that is both PD and every store.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::{Buf, Bytes};
use h2::{RecvStream, server::SendResponse};
use http::{HeaderMap, Request, Response};
use prost::Message;
use quorate_dial::grpc::frame;
use quorate_tikv_proto::{errorpb, kvrpcpb as pb, metapb, pdpb};
use tokio::net::TcpListener;

use crate::{ApiVersion, DirectDialer, Error, Keyspace, Mode, Pd, Policy, RegionCache, Router};

const RECONNECTING: Policy = Policy { reconnects: true, ..Policy::FAIL_FAST };

/// The reply to one `RawGet`. When the script is used up, the value is the id of the store.
enum Step {
    RegionError(Box<errorpb::Error>),
    /// A gRPC status code.
    Status(u16),
    /// No reply. PD names this store as the leader from then on.
    Hang(u64),
}

struct Cluster {
    address: String,
    script: Mutex<VecDeque<Step>>,
    leader: Mutex<u64>,
}

impl Cluster {
    async fn serve(self: Arc<Self>, request: Request<RecvStream>, mut reply: SendResponse<Bytes>) {
        let (head, mut body) = request.into_parts();
        let mut stream = reply.send_response(Response::new(()), false).unwrap();
        let mut status = 0;
        while let Some(Ok(mut message)) = body.data().await {
            message.advance(5);
            if head.uri.path() == "/tikvpb.Tikv/RawGet" && self.hangs() {
                return std::future::pending().await;
            }
            match self.respond(head.uri.path(), message) {
                Ok(response) => stream.send_data(response, false).unwrap(),
                Err(code) => status = code,
            }
        }
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", status.into());
        // The client may have dropped the call.
        let _ = stream.send_trailers(trailers);
    }

    fn hangs(&self) -> bool {
        let mut script = self.script.lock().unwrap();
        let Some(&Step::Hang(leader)) = script.front() else { return false };
        *self.leader.lock().unwrap() = leader;
        script.pop_front().is_some()
    }

    fn respond(&self, path: &str, request: Bytes) -> Result<Bytes, u16> {
        let response = match path {
            "/pdpb.PD/GetMembers" => {
                let client_urls = vec![format!("http://{}", self.address)];
                let leader = Some(pdpb::Member { client_urls, ..Default::default() });
                frame(&pdpb::GetMembersResponse { leader, ..Default::default() })
            }
            "/pdpb.PD/GetRegion" => {
                let region = Some(metapb::Region { id: 5, ..Default::default() });
                let leader = peer(*self.leader.lock().unwrap());
                frame(&pdpb::GetRegionResponse { region, leader, ..Default::default() })
            }
            "/pdpb.PD/GetStore" => {
                let store = metapb::Store { address: self.address.clone(), ..Default::default() };
                frame(&pdpb::GetStoreResponse { header: None, store: Some(store) })
            }
            "/pdpb.PD/Tso" => {
                let count = pdpb::TsoRequest::decode(request).unwrap().count;
                let timestamp = Some(pdpb::Timestamp { logical: 100, ..Default::default() });
                frame(&pdpb::TsoResponse { header: None, count, timestamp })
            }
            "/tikvpb.Tikv/RawGet" => {
                let context = pb::RawGetRequest::decode(request).unwrap().context.unwrap();
                let value = context.peer.unwrap().store_id.to_string().into();
                let region_error = match self.script.lock().unwrap().pop_front() {
                    Some(Step::Status(code)) => return Err(code),
                    Some(Step::RegionError(error)) => Some(error),
                    Some(Step::Hang(_)) | None => None,
                };
                frame(&pb::RawGetResponse { region_error, value, ..Default::default() })
            }
            _ => return Err(12),
        };
        Ok(response.unwrap())
    }
}

#[expect(clippy::unnecessary_wraps, reason = "the fields that hold a peer are optional")]
fn peer(store_id: u64) -> Option<metapb::Peer> {
    Some(metapb::Peer { id: store_id, store_id, ..Default::default() })
}

async fn router(policy: Policy, script: impl Into<VecDeque<Step>>) -> Router {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let endpoints = [format!("http://{address}")];
    let cluster =
        Arc::new(Cluster { address, script: Mutex::new(script.into()), leader: Mutex::new(1) });
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let cluster = Arc::clone(&cluster);
            tokio::spawn(async move {
                let mut connection = h2::server::handshake(socket).await.unwrap();
                while let Some(Ok((request, reply))) = connection.accept().await {
                    tokio::spawn(Arc::clone(&cluster).serve(request, reply));
                }
            });
        }
    });
    let pd = Pd::connect(Arc::new(DirectDialer(None)), &endpoints, policy).await.unwrap();
    let keyspace = Keyspace { mode: Mode::Raw, version: ApiVersion::V1 };
    Router::new(Arc::new(RegionCache::new(&pd, keyspace)))
}

async fn get(router: &Router) -> Result<Bytes, Error> {
    let request = |context, _: &_| pb::RawGetRequest { context, ..Default::default() };
    Ok(router.send(&"key".into(), request).await?.0.value)
}

#[tokio::test]
async fn request_follows_the_leader_that_a_store_names() {
    let not_leader = Some(errorpb::NotLeader { region_id: 5, leader: peer(2) });
    let error = Box::new(errorpb::Error { not_leader, ..Default::default() });
    let router = router(Policy::FAIL_FAST, [Step::RegionError(error)]).await;
    assert_eq!(get(&router).await.unwrap(), "2");
    assert_eq!((get(&router).await.unwrap(), router.retries()), ("2".into(), 1));
}

#[tokio::test]
async fn unavailable_store_is_retried_only_if_the_policy_reconnects() {
    let fails = router(Policy::FAIL_FAST, [Step::Status(14)]).await;
    assert!(matches!(get(&fails).await, Err(Error::Unavailable(_))));
    let reconnects = router(RECONNECTING, [Step::Status(14), Step::Status(14)]).await;
    assert_eq!((get(&reconnects).await.unwrap(), reconnects.retries()), ("1".into(), 2));
}

#[tokio::test]
async fn call_to_a_store_that_hangs_ends_when_another_leads() {
    let replaced = router(RECONNECTING, [Step::Hang(2)]).await;
    let answer = tokio::time::timeout(Duration::from_mins(1), get(&replaced)).await;
    assert_eq!(answer.unwrap().unwrap(), "2");
}

#[tokio::test]
async fn slow_call_goes_on_if_its_store_still_leads_or_it_may_not_be_repeated() {
    let waits = async |policy: Policy, leader| {
        let policy = Policy { patience: Duration::ZERO, ..policy };
        let router = router(policy, [Step::Hang(leader)]).await;
        tokio::time::timeout(Duration::from_millis(1_500), get(&router)).await.is_err()
    };
    assert_eq!(tokio::join!(waits(RECONNECTING, 1), waits(Policy::FAIL_FAST, 2)), (true, true));
}

#[tokio::test]
async fn permanent_failures_are_not_retried() {
    let disk_full = Some(errorpb::DiskFull::default());
    let full = Step::RegionError(Box::new(errorpb::Error { disk_full, ..Default::default() }));
    let router = router(RECONNECTING, [full, Step::Status(7)]).await;
    let full = Error::Refused(
        "region 5 at store 1: its disk is full: delete data, or give it more space".into(),
    );
    assert_eq!(get(&router).await, Err(full));
    assert!(matches!(get(&router).await, Err(Error::Refused(_))));
    let unknown = router.pd().call::<()>("/pdpb.PD/Unknown", &()).await;
    assert!(matches!(unknown, Err(Error::Unimplemented(_))), "{unknown:?}");
    assert_eq!(router.retries(), 0);
}

#[tokio::test]
async fn concurrent_callers_share_one_request_for_timestamps() {
    let router = router(Policy::FAIL_FAST, []).await;
    let pd = router.pd();
    let timestamps = tokio::try_join!(pd.timestamp(), pd.timestamp(), pd.timestamp());
    assert_eq!(timestamps, Ok((98, 99, 100)));
}
