//! Each limit of TiKV's API on a store, reached.

use std::{
    fmt,
    net::{Ipv4Addr, SocketAddr},
    pin::pin,
    sync::Arc,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::join};
use h2::{
    SendStream,
    client::{ResponseFuture, SendRequest},
};
use parking_lot::Mutex;
use prost::Message;
use quorate_rpc::{
    ClientTransport, Code, Status,
    grpc::{PREFIX_BYTES, put_prefix},
    server::{ListenAddress, ListenConfig, serve},
};
use quorate_tikv_pd::PdListener;
use quorate_tikv_proto::{
    deadlock::WaitForEntry,
    kvrpcpb::{
        GetRequest, GetResponse, RawBatchGetRequest, RawGetRequest, RawPutRequest, RawPutResponse,
        UnsafeDestroyRangeRequest, UnsafeDestroyRangeResponse,
    },
    tikvpb::{
        BatchCommandsEmptyRequest, BatchCommandsRequest, BatchCommandsResponse,
        batch_commands_request::{Request, request::Cmd},
        batch_commands_response::response::Cmd as Answer,
    },
};
use quorate_tikv_region::codec;
use quorate_tikv_store::StoreEvent;

use super::{
    client::{key, unwrapped},
    cluster::{Cluster, STORES, Settings},
    leader::on_two_regions,
    transaction::Protocol,
};
use crate::{ScanExecutor, TikvConfig, TikvStore, peers::context_of, tikv_service};

/// Another service on the first store, which gets only the ticks that a test gives it.
fn second_service(cluster: &Cluster, config: TikvConfig) -> Arc<TikvStore> {
    let first = cluster.tikv(STORES[0]).unwrap();
    TikvStore::new(first.handle.clone(), Arc::clone(&first.agent), config)
}

#[test]
fn read_reports_the_lock_after_sixteen_waits() {
    on_two_regions(Settings::default(), async |cluster, client| {
        let a = key("a");
        let tikv = cluster.tikv(STORES[0]).unwrap();
        let writer = client.writing(Protocol::OnePhase, &["a"], "new").await;
        let context = Some(context_of(&client.look_up(&a).await.0));
        let get =
            GetRequest { context, key: a, version: client.timestamp().await, ..Default::default() };
        cluster.faults.borrow_mut().stalled.extend(STORES);
        let read = async {
            cluster.wait(10).await;
            let mut read = pin!(tikv.execute(get.into(), None));
            for _ in 0..16 {
                assert!(read.as_mut().now_or_never().is_none());
                tikv.leaderships.wake_blocked_reads();
            }
            let response: GetResponse = unwrapped(&read.now_or_never().unwrap().unwrap());
            cluster.faults.take();
            response.error.unwrap().locked.unwrap().lock_version
        };
        assert_eq!(join(writer.must_commit(), read).await.1, writer.start_ts);
    });
}

#[test]
fn request_gives_up_after_three_elections() {
    on_two_regions(Settings::default(), async |cluster, client| {
        let a = key("a");
        let tikv = cluster.tikv(STORES[0]).unwrap();
        let context = Some(context_of(&client.look_up(&a).await.0));
        let version = client.timestamp().await;
        let get = GetRequest { context, key: a.clone(), version, ..Default::default() };
        assert_eq!(client.get(&a, version).await.unwrap(), "old");
        let mut read = pin!(tikv.execute(get.into(), None));
        // An attempt has four steps: it asks for the term, the safe point, a timestamp and a view.
        for step in 0..=1 + 3 * 4 {
            client.lead(&a, STORES[1]).await;
            client.lead(&a, STORES[0]).await;
            if let Some(response) = read.as_mut().now_or_never() {
                assert!(response.unwrap().region_error().unwrap().stale_command.is_some());
                return assert_eq!(step, 1 + 3 * 4);
            }
            cluster.wait(20).await;
        }
        panic!("the read goes on");
    });
}

#[derive(Default)]
struct HeldScans(Mutex<Vec<Box<dyn FnOnce() + Send>>>);

impl fmt::Debug for HeldScans {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HeldScans")
    }
}

impl ScanExecutor for HeldScans {
    fn run(&self, scan: Box<dyn FnOnce() + Send>) {
        self.0.lock().push(scan);
    }
}

#[test]
fn store_cleans_sixteen_regions_at_a_time() {
    on_two_regions(Settings::default(), async |cluster, client| {
        let scans = Arc::new(HeldScans::default());
        let tikv =
            second_service(cluster, TikvConfig { scans: scans.clone(), ..Default::default() });
        for name in (10..28).map(|nth| key(&format!("b{nth}"))) {
            assert!(client.split(&name).await);
        }
        cluster.wait(200).await;
        let led = tikv.agent.led_regions().len();
        assert!(led > 16, "{led}");
        let mut counts = Vec::new();
        while counts.last() != Some(&0) {
            for _ in 0..20 {
                tikv.tick();
                cluster.wait(2).await;
            }
            let held = std::mem::take(&mut *scans.0.lock());
            counts.push(held.len());
            for scan in held {
                scan();
            }
        }
        tikv.stop();
        // Each region is read for locks and for garbage.
        assert_eq!(counts.iter().max(), Some(&16));
        assert!(counts.iter().sum::<usize>() >= 2 * led, "{counts:?}");
    });
}

#[test]
fn calls_between_stores_are_bounded_at_both_ends() {
    on_two_regions(Settings::default(), async |cluster, _| {
        let tikv = second_service(cluster, TikvConfig::default());
        let edge = WaitForEntry::default();
        let mut calls: Vec<_> =
            (0..=16_384).map(|_| Box::pin(tikv.detect_deadlock(&edge))).collect();
        let ended = calls.iter_mut().position(|call| call.now_or_never().is_some());
        assert_eq!(ended, Some(16_384));
        // The third variant of a call is a request. Each that is taken holds the service.
        let request = codec::encode(&(2_u8, 1_u64, "RawGet", Bytes::new()));
        tikv.observe(&vec![StoreEvent::Message(STORES[1], request.into()); 16_385]);
        assert_eq!(Arc::strong_count(&tikv), 1 + 16_384);
        tikv.stop();
    });
}

#[test]
fn destroying_a_range_gives_up_on_a_region_without_a_leader() {
    on_two_regions(Settings::default(), async |cluster, _| {
        for store in &STORES[1..] {
            cluster.crash(*store, None);
            cluster.announce_gone(*store);
        }
        let start_key = key("m");
        let end_key = key("n");
        let began_ms = cluster.now_ms();
        let request = UnsafeDestroyRangeRequest { context: None, start_key, end_key };
        let response =
            cluster.tikv(STORES[0]).unwrap().execute(request.into(), None).await.unwrap();
        assert!(unwrapped::<UnsafeDestroyRangeResponse>(&response).error.contains("unavailable"));
        assert_eq!((cluster.now_ms() - began_ms) / 1_000, 17, "each lookup waits for a second");
    });
}

#[test]
fn response_over_128_mib_is_an_error() {
    on_two_regions(Settings::default(), async |_, client| {
        let a = key("a");
        let value = Bytes::from(vec![7; 1 << 20]);
        let put = |context| RawPutRequest {
            context,
            key: key("a"),
            value: value.clone(),
            ..Default::default()
        };
        assert_eq!(client.send(&a, put).await, Some(RawPutResponse::default()));
        let (region, leader) = client.look_up(&a).await;
        let get = async |count| {
            let context = Some(context_of(&region));
            let keys = vec![a.clone(); count];
            let request = RawBatchGetRequest { context, keys, ..Default::default() };
            let response = client.execute(leader, request.into()).await.unwrap();
            (response.encoded_len() >> 20, response.region_error().is_some())
        };
        assert_eq!([get(127).await, get(128).await], [(127, false), (0, true)]);
    });
}

#[derive(Debug)]
struct OpenAccess;

impl quorate_tikv_pd::StoreAccess for OpenAccess {
    fn rights(
        &self,
        _: &quorate_rpc::ClientInfo,
    ) -> Result<Option<Arc<quorate_tikv_pd::ClientRights>>, Status> {
        Ok(None)
    }

    fn is_member<'a>(
        &'a self,
        _: &'a quorate_rpc::ClientInfo,
    ) -> futures_util::future::BoxFuture<'a, bool> {
        Box::pin(std::future::ready(false))
    }
}

/// Serves the first store on a socket. The cluster is paused meanwhile, so no request that needs
/// the store is answered.
fn over_grpc(cluster: &Cluster, test: impl AsyncFnOnce(SendRequest<Bytes>)) {
    over_transport(cluster, &Arc::default(), async |address| {
        test(connect(address, Ipv4Addr::LOCALHOST).await).await;
    });
}

fn over_transport(
    cluster: &Cluster,
    transport: &Arc<ClientTransport>,
    test: impl AsyncFnOnce(SocketAddr),
) {
    let service =
        tikv_service(second_service(cluster, TikvConfig::default()), Arc::new(OpenAccess));
    let listen = vec!["127.0.0.1:0".parse().unwrap()];
    let config = ListenConfig { listen, threads: 1, ..ListenConfig::default() };
    let running = serve(transport, vec![service], &config).unwrap();
    let ListenAddress::Tcp(address) = running.addresses()[0] else { panic!("not TCP") };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(test(address));
    running.stop();
}

async fn connect(address: SocketAddr, from: Ipv4Addr) -> SendRequest<Bytes> {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind((from, 0).into()).unwrap();
    let socket = socket.connect(address).await.unwrap();
    let (client, connection) = h2::client::handshake(socket).await.unwrap();
    tokio::spawn(connection);
    client
}

async fn open(client: &SendRequest<Bytes>, method: &str) -> (ResponseFuture, SendStream<Bytes>) {
    let request = http::Request::post(format!("http://localhost/tikvpb.Tikv/{method}"));
    let request = request.header("content-type", "application/grpc").body(()).unwrap();
    client.clone().ready().await.unwrap().send_request(request, false).unwrap()
}

fn prefix(length: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_prefix(&mut bytes, length);
    bytes
}

#[test]
fn message_over_64_mib_is_refused_by_its_prefix() {
    on_two_regions(Settings::default(), async |cluster, _| {
        over_grpc(cluster, async |client| {
            // A message within the limit is only cut short.
            for (length, code) in
                [(64 << 20, Code::Internal), ((64 << 20) + 1, Code::ResourceExhausted)]
            {
                let (response, mut body) = open(&client, "RawPut").await;
                body.send_data(prefix(length).into(), true).unwrap();
                let status = Status::from_header_map(response.await.unwrap().headers());
                assert_eq!(status.unwrap().code(), code);
            }
        });
    });
}

#[test]
fn batch_stream_is_not_read_while_4096_requests_are_open() {
    on_two_regions(Settings::default(), async |cluster, client| {
        let context = Some(context_of(&client.look_up(&key("a")).await.0));
        let get = Cmd::RawGet(RawGetRequest { context, key: key("a"), ..Default::default() });
        let empty = Cmd::Empty(BatchCommandsEmptyRequest::default());
        over_grpc(cluster, async |client| {
            let (response, mut requests) = open(&client, "BatchCommands").await;
            let mut send = |command: &Cmd, count, id| {
                let mut batch = BatchCommandsRequest::default();
                batch.requests.resize(count, Request { cmd: Some(command.clone()) });
                batch.request_ids.resize(count, id);
                let message = [prefix(batch.encoded_len()), batch.encode_to_vec()].concat();
                requests.send_data(message.into(), false).unwrap();
            };
            send(&get, 4_095, 1);
            send(&empty, 1, 2);
            let mut responses = response.await.unwrap().into_body();
            let first = responses.data().await.unwrap().unwrap().slice(PREFIX_BYTES..);
            assert_eq!(BatchCommandsResponse::decode(first).unwrap().request_ids, [2]);
            send(&get, 1, 3);
            send(&empty, 1, 4);
            // Later calls of the same connection and thread overtake it.
            for _ in 0..3 {
                let (response, mut body) = open(&client, "GetLockWaitInfo").await;
                body.send_data(prefix(0).into(), true).unwrap();
                response.await.unwrap();
            }
            assert!(responses.data().now_or_never().is_none());
        });
    });
}

#[test]
fn principal_with_its_share_of_a_stores_requests_keeps_no_other_out() {
    on_two_regions(Settings::default(), async |cluster, client| {
        let context = Some(context_of(&client.look_up(&key("a")).await.0));
        let get = Cmd::RawGet(RawGetRequest { context, key: key("a"), ..Default::default() });
        // An admitted request for no region is answered at once.
        let probe = Cmd::RawGet(RawGetRequest::default());
        let transport = Arc::new(ClientTransport::default());
        transport.division().set(true);
        over_transport(cluster, &transport, async |address| {
            let mut streams = Vec::new();
            // Whether the probe is refused, after `gets` that stay open, on a new connection.
            let mut is_busy = async |host, gets| {
                let client = connect(address, Ipv4Addr::new(127, 0, 0, host)).await;
                let (response, mut requests) = open(&client, "BatchCommands").await;
                let mut batch = BatchCommandsRequest::default();
                batch.requests.resize(gets, Request { cmd: Some(get.clone()) });
                batch.requests.push(Request { cmd: Some(probe.clone()) });
                batch.request_ids.resize(gets + 1, 1);
                let message = [prefix(batch.encoded_len()), batch.encode_to_vec()].concat();
                requests.send_data(message.into(), false).unwrap();
                let mut responses = response.await.unwrap().into_body();
                let first = responses.data().await.unwrap().unwrap().slice(PREFIX_BYTES..);
                let answer = BatchCommandsResponse::decode(first).unwrap().responses.remove(0);
                streams.push((requests, responses));
                let Some(Answer::RawGet(answer)) = answer.cmd else { panic!("{answer:?}") };
                answer.region_error.is_some_and(|it| it.server_is_busy.is_some())
            };
            for _ in 0..4 {
                assert!(!is_busy(1, 2_030).await);
            }
            assert!(is_busy(1, 100).await);
            assert!(!is_busy(2, 100).await);
        });
    });
}
