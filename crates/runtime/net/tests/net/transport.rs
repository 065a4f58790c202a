//! Transports on loopback.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::mpsc::{Receiver, channel},
    time::Duration,
};

use bytes::Bytes;
use quorate_net::{
    Config, Damaged, Lane, Limits, PeerEvent, SendError, Transport,
    frame::{HEADER_BYTES, header},
    handshake::{HandshakeResult, Hello, PROTOCOL_VERSION, Welcome},
    inquire,
};
use quorate_node::{Admission, DirectoryId, PeerInfo, PeerMessage};
use quorate_raft::{GroupId, NodeId};
use quorate_test_support::{PATIENCE, Wait, wait_until};

pub(super) const CLUSTER: u64 = 0xc1a5;
pub(super) const PEER_INFO: PeerInfo = PeerInfo { directory: DirectoryId(7), command_version: 1 };
const OTHER: PeerInfo = PeerInfo { directory: DirectoryId(8), command_version: 1 };
pub(super) const ONE: NodeId = NodeId(1);
pub(super) const TWO: NodeId = NodeId(2);

pub(super) struct Member {
    pub(super) transport: Transport,
    inbox: Receiver<(NodeId, PeerEvent)>,
}

pub(super) fn limits() -> Limits {
    Limits { redial_wait_max: Duration::from_millis(50), ..Limits::default() }
}

pub(super) fn start(
    me: NodeId,
    listener: TcpListener,
    peer: (NodeId, SocketAddr),
    limits: Limits,
) -> Member {
    start_in(CLUSTER, me, listener, peer.0, peer.1, limits)
}

fn start_in(
    cluster_id: u64,
    me: NodeId,
    listener: TcpListener,
    peer: NodeId,
    address: SocketAddr,
    limits: Limits,
) -> Member {
    let peers = BTreeMap::from([(peer, address.to_string())]);
    let address = String::new();
    let listen = Vec::new();
    let tls = None;
    let config =
        Config { me, cluster_id, peer_info: PEER_INFO, address, listen, peers, tls, limits };
    start_with(config, listener)
}

pub(super) fn start_with(config: Config, listener: impl Into<quorate_net::PeerListener>) -> Member {
    let (sender, inbox) = channel();
    let door = |_, peer_info| {
        if peer_info == PEER_INFO { Admission::Admitted } else { Admission::OtherDirectory }
    };
    let transport = Transport::start_on(vec![listener], config, door, move |from, event| {
        // The receiver is gone once the test is over.
        let _ = sender.send((from, event));
    })
    .unwrap();
    Member { transport, inbox }
}

pub(super) fn listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

fn pair() -> (Member, Member) {
    let (first, at_first) = listener();
    let (second, at_second) = listener();
    let one = start(ONE, first, (TWO, at_second), limits());
    let two = start(TWO, second, (ONE, at_first), limits());
    (one, two)
}

#[test]
fn lent_reader_that_blocks_is_relieved_in_order() {
    let (one, two) = pair();
    let (lent, was_lent) = channel();
    let (unblock, blocked) = channel::<()>();
    let blocked = std::sync::Mutex::new(blocked);
    two.transport.deliver_within(move |deliver| {
        if deliver() == Some(Lane::Urgent) && lent.send(()).is_ok() {
            let _ = blocked.lock().unwrap().recv();
        }
    });
    one.connected();
    let mut sent = (0..).map(|id| PeerMessage::ServiceReply { id, body: Bytes::new() });
    let mut send = || {
        let message = sent.next().unwrap();
        one.transport.send(TWO, message.clone()).unwrap();
        message
    };
    // A read that also brings a ping does not lend its thread.
    let mut expected = Vec::new();
    for _ in 0..3 {
        wait_until("a reader is lent", || {
            expected.push(send());
            two.transport.relieve_readers(Duration::ZERO);
            was_lent.try_recv().is_ok()
        });
    }
    drop(unblock);
    expected.push(send());
    for message in expected {
        assert_eq!(two.message(), message);
    }
}

impl Member {
    /// The next event that `wanted` accepts; earlier ones are skipped.
    pub(super) fn wait<T>(&self, wanted: impl Fn(PeerEvent) -> Option<T>) -> T {
        loop {
            let (_, event) = self.inbox.recv_timeout(PATIENCE).expect("what was waited for came");
            if let Some(found) = wanted(event) {
                return found;
            }
        }
    }

    pub(super) fn connected(&self) {
        while !self.transport.stats().iter().all(|peer| peer.active) {
            self.wait(|event| matches!(event, PeerEvent::Connected(_)).then_some(()));
        }
    }

    pub(super) fn message(&self) -> PeerMessage {
        self.wait(|event| match event {
            PeerEvent::Message(message) => Some(message),
            PeerEvent::Store(_)
            | PeerEvent::Connected(_)
            | PeerEvent::Disconnected(_)
            | PeerEvent::Gone
            | PeerEvent::KnowsOtherDirectory
            | PeerEvent::Removed
            | PeerEvent::FoundAt(_) => None,
        })
    }
}

fn urgent(id: u64) -> PeerMessage {
    PeerMessage::ServiceRequest { id, body: Bytes::from(vec![1; 10]) }
}

pub(super) fn bulk(number: u64, bytes: usize) -> PeerMessage {
    bulk_of(number, Bytes::from(vec![2; bytes]))
}

pub(super) fn bulk_of(number: u64, data: Bytes) -> PeerMessage {
    PeerMessage::SnapshotChunk {
        group: GroupId(0),
        term: quorate_raft::Term(1),
        transfer: 1,
        snapshot: quorate_raft::SnapshotMeta::default(),
        number,
        last: false,
        data,
    }
}

#[test]
fn messages_of_both_lanes_arrive_in_order() {
    let (one, two) = pair();
    one.connected();
    for number in 0..250 {
        one.transport.send(TWO, urgent(number)).unwrap();
        one.transport.send(TWO, bulk(number, 2000)).unwrap();
    }
    for first in (250..500).step_by(10) {
        let both = |number| [urgent(number), bulk(number, 2000)].map(|message| (TWO, message));
        let mut batch: Vec<_> = (first..first + 10).flat_map(both).collect();
        batch.insert(3, (ONE, bulk(1, 1)));
        assert_eq!(one.transport.send_all(&mut batch), [(GroupId(0), ONE)], "it is no peer");
        assert_eq!(batch, []);
    }
    let mut requests = 0;
    let mut chunks = 0;
    while requests + chunks < 1000 {
        match two.message() {
            message if message == urgent(requests) => requests += 1,
            message => {
                assert_eq!(message, bulk(chunks, 2000));
                chunks += 1;
            }
        }
    }
    let sent = one.transport.stats().remove(0);
    assert_eq!((sent.sent_messages, sent.send_failures), (1000, 0));
    let received = two.transport.stats().remove(0);
    assert_eq!(received.received_messages, 1000);
    assert!(sent.sent_bytes + sent.saved_bytes > 1_000_000 && sent.saved_bytes > 500_000);
    assert!(received.received_bytes > 10_000);
}

#[test]
fn members_understand_each_other_over_http() {
    let (first, at_first) = listener();
    let (second, at_second) = listener();
    let speaks_http =
        Limits { speaks_http: true, ping_interval: Duration::from_millis(5), ..limits() };
    let one = start(ONE, first, (TWO, at_second), speaks_http.clone());
    let two = start(TWO, second, (ONE, at_first), speaks_http);
    one.connected();
    two.connected();
    for number in 0..100 {
        one.transport.send(TWO, bulk(number, 2000)).unwrap();
        two.transport.send(ONE, bulk(number, 2000)).unwrap();
    }
    for number in 0..100 {
        assert_eq!((one.message(), two.message()), (bulk(number, 2000), bulk(number, 2000)));
    }
    let wait = Wait::begin();
    while one.transport.stats().remove(0).round_trip.is_none() {
        wait.pause("no ping was answered");
    }
}

/// As `curl` does.
#[test]
fn whoever_looks_at_the_peer_port_is_told_who_lives_there() {
    let (first, _) = listener();
    let (_second, at_second) = listener();
    let speaks_http = Limits { speaks_http: true, ..limits() };
    let one = start(ONE, first, (TWO, at_second), speaks_http);
    let mut stream = TcpStream::connect(one.transport.addresses()[0]).unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\nHost: peer\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.1 403"), "{answer}");
    assert!(body.contains("\"verdict\":\"UnknownSender\""), "{answer}");
}

#[test]
fn a_peer_that_comes_back_is_reached_again() {
    let (first, at_first) = listener();
    let (second, at_second) = listener();
    let one = start(ONE, first, (TWO, at_second), limits());
    let two = start(TWO, second, (ONE, at_first), limits());
    one.connected();
    drop(two);
    for _ in [Lane::Urgent, Lane::Bulk] {
        one.wait(|event| matches!(event, PeerEvent::Disconnected(_)).then_some(()));
    }
    let again = TcpListener::bind(at_second).unwrap();
    let two = start(TWO, again, (ONE, at_first), limits());
    one.connected();
    one.transport.send(TWO, urgent(7)).unwrap();
    assert_eq!(two.message(), urgent(7));
}

#[test]
fn a_peer_that_has_ended_is_known_to_have_gone() {
    let (one, two) = pair();
    one.connected();
    two.connected();
    drop(two.transport);
    one.wait(|event| matches!(event, PeerEvent::Gone).then_some(()));
}

#[test]
fn without_a_connection_a_message_is_refused_at_once() {
    let (first, _) = listener();
    let (second, at_second) = listener();
    drop(second);
    let one = start(ONE, first, (TWO, at_second), limits());
    assert_eq!(one.transport.send(TWO, urgent(1)), Err(SendError::Disconnected));
    assert_eq!(one.transport.send(NodeId(9), urgent(1)), Err(SendError::UnknownPeer));
    assert_eq!(one.transport.stats().remove(0).send_failures, 1);
}

#[test]
fn members_come_and_go_while_it_runs() {
    const THREE: NodeId = NodeId(3);
    let (first, at_first) = listener();
    let (second, at_second) = listener();
    let (third, at_third) = listener();
    let one = start(ONE, first, (TWO, at_second), limits());
    let two = start(TWO, second, (ONE, at_first), limits());
    let three = start(THREE, third, (ONE, at_first), limits());
    one.connected();
    assert_eq!(one.transport.send(THREE, urgent(1)), Err(SendError::UnknownPeer));
    let all = BTreeMap::from([(ONE, at_first), (TWO, at_second), (THREE, at_third)]);
    let all = all.into_iter().map(|(node, address)| (node, address.to_string()));
    let all: BTreeMap<_, _> = all.collect();
    one.transport.meet(&all).unwrap();
    three.connected();
    one.connected();
    one.transport.send(THREE, urgent(2)).unwrap();
    assert_eq!(three.message(), urgent(2));
    let rest = BTreeMap::from([(TWO, at_second.to_string())]);
    one.transport.meet(&rest).unwrap();
    three.wait(|event| matches!(event, PeerEvent::Disconnected(_)).then_some(()));
    assert_eq!(one.transport.send(THREE, urgent(3)), Err(SendError::UnknownPeer));
    one.transport.send(TWO, urgent(4)).unwrap();
    assert_eq!(two.message(), urgent(4), "who stays has kept its connection");
}

#[test]
fn non_member_may_ask_for_the_member_list() {
    let (one, two) = pair();
    let at_one = one.transport.addresses()[0].to_string();
    assert!(inquire(&at_one, None, None, PATIENCE).is_err(), "nobody was told what to say");
    one.transport
        .serve_member_list(|damaged| format!("{:?}", damaged.map(|it| it.member.0)).into());
    let ask =
        |damaged| String::from_utf8(inquire(&at_one, damaged, None, PATIENCE).unwrap()).unwrap();
    assert_eq!(ask(None), "None");
    let damaged = Damaged { cluster_id: CLUSTER, member: TWO, directory: PEER_INFO.directory };
    wait_until("the member has connected", || ask(Some(damaged)) == "None");
    let elsewhere = Damaged { cluster_id: CLUSTER + 1, member: NodeId(3), ..damaged };
    assert_eq!(ask(Some(elsewhere)), "None");
    drop(two);
    wait_until("the member is gone", || ask(Some(damaged)) == "Some(2)");
    drop(one);
    assert!(inquire(&at_one, None, None, PATIENCE).is_err());
}

/// Performs the handshake by hand.
fn dial(address: SocketAddr, hello: &Hello) -> (TcpStream, Welcome) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let body = hello.encode();
    let header = header([&body[..]].into_iter(), 1000).unwrap();
    stream.write_all(&[&header[..], &body].concat()).unwrap();
    let mut answer = [0; HEADER_BYTES + 36];
    stream.read_exact(&mut answer).unwrap();
    let welcome = Welcome::decode(&answer[HEADER_BYTES..]).unwrap();
    (stream, welcome)
}

fn hello() -> Hello {
    let version = PROTOCOL_VERSION;
    let cluster_id = CLUSTER;
    let lane = Lane::Urgent;
    let address = String::new();
    Hello { version, cluster_id, from: TWO, peer_info: PEER_INFO, to: ONE, lane, address }
}

/// Asserts that the other side has closed without sending more.
fn assert_closed(mut stream: TcpStream) {
    let mut rest = Vec::new();
    // A reset is a closed connection too.
    let _ = stream.read_to_end(&mut rest);
    assert!(rest.is_empty(), "something more came");
}

#[test]
fn whoever_does_not_belong_is_told_why_and_closed() {
    let (first, at_first) = listener();
    let _one = start(ONE, first, (TWO, at_first), limits());
    for (stranger, verdict) in [
        (Hello { cluster_id: 5, ..hello() }, HandshakeResult::WrongCluster),
        (Hello { to: NodeId(5), ..hello() }, HandshakeResult::WrongTarget),
        (Hello { from: NodeId(5), ..hello() }, HandshakeResult::UnknownSender),
        (Hello { version: PROTOCOL_VERSION + 1, ..hello() }, HandshakeResult::WrongVersion),
        (Hello { peer_info: OTHER, ..hello() }, HandshakeResult::OtherDirectory),
    ] {
        let (stream, welcome) = dial(at_first, &stranger);
        assert_eq!((welcome.verdict, welcome.cluster_id, welcome.from), (verdict, CLUSTER, ONE));
        assert_closed(stream);
    }
}

#[test]
fn members_of_different_clusters_never_connect() {
    let (first, at_first) = listener();
    let (second, at_second) = listener();
    let one = start_in(1, ONE, first, TWO, at_second, limits());
    let two = start_in(2, TWO, second, ONE, at_first, limits());
    let (_, welcome) = dial(at_first, &Hello { cluster_id: 2, ..hello() });
    assert_eq!(welcome.verdict, HandshakeResult::WrongCluster);
    assert_eq!(one.transport.send(TWO, urgent(1)), Err(SendError::Disconnected));
    assert_eq!(two.transport.send(ONE, urgent(1)), Err(SendError::Disconnected));
}

#[test]
fn garbage_costs_its_sender_the_connection_and_nobody_else_anything() {
    let (one, two) = pair();
    one.connected();
    let address = one.transport.addresses()[0];
    for garbage in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0; 64], &[0xff; 64], b"PRI * HTTP/2.0\r\n"] {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(garbage).unwrap();
        assert_closed(stream);
    }
    let (mut stream, welcome) = dial(address, &hello());
    assert_eq!(welcome.verdict, HandshakeResult::Accepted);
    stream.write_all(&[0xaa; 100]).unwrap();
    assert_closed(stream);
    one.transport.send(TWO, urgent(3)).unwrap();
    assert_eq!(two.message(), urgent(3));
}

#[test]
fn a_peer_that_reads_nothing_costs_a_bounded_amount() {
    let (first, _) = listener();
    let (second, at_second) = listener();
    let limits = Limits { queue_messages_max: 50, queue_bytes_max: 4 << 20, ..limits() };
    let one = start(ONE, first, (TWO, at_second), limits);
    // A peer that welcomes both lanes and then reads no more.
    let lanes: Vec<TcpStream> = (0..2).map(|_| welcome(&second, PEER_INFO)).collect();
    one.connected();
    let refused = (0..10_000)
        .find(|number| one.transport.send(TWO, bulk(*number, 1 << 20)) == Err(SendError::Full));
    assert!(refused.is_some_and(|count| count < 5_000), "the queue grew to {refused:?} MiB");
    // The urgent lane does not wait behind it.
    one.transport.send(TWO, urgent(1)).unwrap();
    drop(lanes);
}

/// Accepts one connection from any caller.
fn welcome(listener: &TcpListener, peer_info: PeerInfo) -> TcpStream {
    let (mut stream, _) = listener.accept().unwrap();
    stream.read_exact(&mut [0; HEADER_BYTES + 46]).unwrap();
    let version = PROTOCOL_VERSION;
    let verdict = HandshakeResult::Accepted;
    let body = Welcome { version, cluster_id: CLUSTER, from: TWO, peer_info, verdict }.encode();
    let header = header([&body[..]].into_iter(), 1000).unwrap();
    stream.write_all(&[&header[..], &body].concat()).unwrap();
    stream
}

/// The accepting side refuses the dialler's directory, and the dialler is informed. The dialler
/// likewise refuses the other's directory.
#[test]
fn a_member_from_another_directory_is_met_in_neither_direction() {
    let (first, at_first) = listener();
    let (second, at_second) = listener();
    let one = start(ONE, first, (TWO, at_second), limits());
    let stream = welcome(&second, OTHER);
    assert_closed(stream);
    assert_eq!(one.transport.send(TWO, urgent(1)), Err(SendError::Disconnected));
    let (sender, inbox) = channel();
    let config = Config {
        me: TWO,
        cluster_id: CLUSTER,
        peer_info: OTHER,
        address: String::new(),
        listen: Vec::new(),
        peers: BTreeMap::from([(ONE, at_first.to_string())]),
        tls: None,
        limits: limits(),
    };
    let two = Transport::start_on(
        vec![second],
        config,
        |_, _| Admission::Admitted,
        move |_, event| {
            let _ = sender.send(event);
        },
    );
    assert_eq!(inbox.recv_timeout(PATIENCE), Ok(PeerEvent::KnowsOtherDirectory));
    assert_eq!(two.unwrap().send(ONE, urgent(1)), Err(SendError::Disconnected));
}

/// A member that missed its removal is informed of it, and an unknown caller's address is reported.
/// Neither is admitted.
#[test]
fn whoever_is_no_member_is_told_so_and_heard_of() {
    let (first, at_first) = listener();
    let (sender, inbox) = channel();
    let config = Config {
        me: ONE,
        cluster_id: CLUSTER,
        peer_info: PEER_INFO,
        address: String::new(),
        listen: Vec::new(),
        peers: BTreeMap::new(),
        tls: None,
        limits: limits(),
    };
    let nobody = |_, _| panic!("nobody is remembered");
    let one = Transport::start_on(vec![first], config, nobody, move |from, event| {
        let _ = sender.send((from, event));
    });
    one.as_ref().unwrap().part_from(&BTreeSet::from([TWO]));
    let (second, _) = listener();
    let two = start(TWO, second, (ONE, at_first), limits());
    two.wait(|event| (event == PeerEvent::Removed).then_some(()));
    let address = "three:2380".to_owned();
    let (stream, welcome) =
        dial(at_first, &Hello { from: NodeId(3), address: address.clone(), ..hello() });
    assert_eq!(welcome.verdict, HandshakeResult::UnknownSender);
    assert_closed(stream);
    assert_eq!(inbox.recv_timeout(PATIENCE), Ok((NodeId(3), PeerEvent::FoundAt(address))));
    drop(one);
}

#[test]
fn caller_that_is_refused_as_unknown_shows_its_evidence() {
    for speaks_http in [false, true] {
        let limits = Limits { speaks_http, ..limits() };
        let (first, at_first) = listener();
        let (second, at_second) = listener();
        let one = start(ONE, first, (NodeId(3), at_second), limits.clone());
        let (sender, heard) = channel();
        let take = move |from, body: &[u8], _: &str| _ = sender.send((from, body.to_vec()));
        one.transport.exchange_evidence(|_| None, take);
        let two = start(TWO, second, (ONE, at_first), limits);
        two.transport.exchange_evidence(|to| (to == ONE).then(|| "{seen".into()), |_, _, _| {});
        assert_eq!(heard.recv_timeout(PATIENCE), Ok((TWO, b"{seen".to_vec())));
    }
}

/// The timeout covers the whole handshake: a caller that trickles bytes is closed when it expires,
/// and holds no slot.
#[test]
fn trickled_handshake_gets_no_extra_time() {
    let (first, at_first) = listener();
    let limits = Limits { handshake_wait: Duration::from_millis(300), ..limits() };
    let one = start(ONE, first, (TWO, at_first), limits);
    let mut stream = TcpStream::connect(at_first).unwrap();
    let body = hello().encode();
    let header = header([&body[..]].into_iter(), 1000).unwrap();
    // Sending it all would take far longer than the timeout; the socket shows when that expires.
    let mut sent = 0;
    for byte in header.iter().chain(&body) {
        stream.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        if stream.write_all(&[*byte]).is_err() || matches!(stream.read(&mut [0]), Ok(0)) {
            break;
        }
        sent += 1;
    }
    assert!(sent < 40, "{sent} bytes were dripped");
    wait_until("the connection is closed", || one.transport.unauthenticated() == 0);
}

#[test]
fn unauthenticated_flood_keeps_no_member_out() {
    let (first, at_first) = listener();
    let (second, at_second) = listener();
    let limits = Limits { handshake_wait: PATIENCE, unauthenticated_max: 8, ..limits() };
    let one = start(ONE, first, (TWO, at_second), limits.clone());
    let silent: Vec<TcpStream> = (0..100).map(|_| TcpStream::connect(at_first).unwrap()).collect();
    let two = start(TWO, second, (ONE, at_first), limits);
    two.connected();
    two.transport.send(ONE, urgent(1)).unwrap();
    assert_eq!(one.message(), urgent(1));
    assert!(one.transport.unauthenticated() <= 8);
    drop(silent);
}

/// A peer that dials again has abandoned its older connection, which is closed instead of being
/// left to time out.
#[test]
fn of_each_lane_of_a_peer_there_is_one_connection() {
    let (first, at_first) = listener();
    let _one = start(ONE, first, (TWO, at_first), limits());
    let (older, welcome) = dial(at_first, &hello());
    assert_eq!(welcome.verdict, HandshakeResult::Accepted);
    let (mut newer, _) = dial(at_first, &hello());
    assert_closed(older);
    newer.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
    assert!(
        newer.read(&mut [0]).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
    );
}

#[test]
fn pings_measure_the_round_trip() {
    let (first, at_first) = listener();
    let (second, at_second) = listener();
    let limits = Limits { ping_interval: Duration::from_millis(5), ..limits() };
    let one = start(ONE, first, (TWO, at_second), limits.clone());
    let two = start(TWO, second, (ONE, at_first), limits);
    one.connected();
    let mut number = 0;
    while one.transport.stats()[0].round_trip.is_none() {
        one.transport.send(TWO, urgent(number)).unwrap();
        assert_eq!(two.message(), urgent(number));
        number += 1;
    }
    assert!(one.transport.stats()[0].round_trip.is_some_and(|wait| wait < PATIENCE));
}

#[test]
fn a_peer_that_falls_silent_loses_its_connection() {
    let (first, at_first) = listener();
    let limits = Limits { idle_wait_max: Duration::from_millis(200), ..limits() };
    let _one = start(ONE, first, (TWO, at_first), limits);
    let (silent, welcome) = dial(at_first, &hello());
    assert_eq!(welcome.verdict, HandshakeResult::Accepted);
    assert_closed(silent);
}
