//! Packets of stores travel on the members' connections.

use std::{collections::BTreeMap, sync::mpsc::channel};

use quorate_net::{
    Config, Lane, Limits, PeerEvent, STORE_QUESTION_BYTES_MAX, SendError, StorePacket, Transport,
    ask_member, store_node,
};
use quorate_node::{Admission, DirectoryId, PeerInfo, PeerMessage};
use quorate_test_support::PATIENCE;

use super::transport::{CLUSTER, ONE, PEER_INFO, TWO, limits, listener, start};

fn packet(number: u32, bytes: usize) -> StorePacket {
    StorePacket { from: number, to: 7, body: vec![3; bytes].into() }
}

#[test]
fn packets_arrive_in_order_on_each_lane_and_over_http() {
    for speaks_http in [false, true] {
        let (first, at_first) = listener();
        let (second, at_second) = listener();
        let limits = Limits { speaks_http, ..limits() };
        let one = start(ONE, first, (TWO, at_second), limits.clone());
        let two = start(TWO, second, (ONE, at_first), limits);
        one.connected();
        for lane in [Lane::Urgent, Lane::Bulk] {
            let sent = [packet(1, 0), packet(2, 200_000), packet(3, 600)];
            for packet in &sent {
                one.transport.send_packet(TWO, lane, packet.clone()).unwrap();
            }
            for packet in sent {
                let event = two.wait(|it| matches!(it, PeerEvent::Store(_)).then_some(it));
                assert_eq!(event, PeerEvent::Store(packet));
            }
        }
    }
}

#[test]
fn packet_over_the_frame_limit_is_refused() {
    let (first, _) = listener();
    let (_second, at_second) = listener();
    let one = start(ONE, first, (TWO, at_second), Limits { frame_bytes_max: 4096, ..limits() });
    let refused = one.transport.send_packet(TWO, Lane::Bulk, packet(1, 4096));
    assert!(matches!(refused, Err(SendError::TooLarge(_))), "{refused:?}");
}

#[test]
fn joined_store_sees_no_directory_id_and_sends_only_packets() {
    let (first, at_first) = listener();
    let (second, at_second) = listener();
    let me = store_node(4);
    let (peer_infos, seen) = channel();
    let member = start(ONE, first, (me, at_second), limits());
    // A change of the members leaves the stores alone.
    member.transport.meet(&BTreeMap::new()).unwrap();
    let peers = BTreeMap::from([(ONE, at_first.to_string())]);
    let address = String::new();
    let listen = Vec::new();
    let tls = None;
    let limits = limits();
    let config = Config {
        me,
        cluster_id: CLUSTER,
        peer_info: PEER_INFO,
        address,
        listen,
        peers,
        tls,
        limits,
    };
    let door = move |_, peer_info: PeerInfo| {
        let _ = peer_infos.send(peer_info.directory);
        Admission::Admitted
    };
    let (events, inbox) = channel();
    let take = move |_, event| _ = events.send(event);
    let store = Transport::start_on(vec![second], config, door, take).unwrap();
    let wait = |wanted| while inbox.recv_timeout(PATIENCE).unwrap() != wanted {};
    wait(PeerEvent::Connected(Lane::Urgent));
    member.connected();

    store.send(ONE, PeerMessage::Alive).unwrap();
    wait(PeerEvent::Disconnected(Lane::Urgent));
    wait(PeerEvent::Connected(Lane::Urgent));
    store.send_packet(ONE, Lane::Urgent, packet(4, 1)).unwrap();
    let first =
        member.wait(|it| matches!(it, PeerEvent::Store(_) | PeerEvent::Message(_)).then_some(it));
    assert_eq!(first, PeerEvent::Store(packet(4, 1)));
    let seen: Vec<_> = seen.try_iter().collect();
    assert!(seen.len() >= 4 && seen.iter().all(|id| *id == DirectoryId(0)), "{seen:?}");
}

#[test]
fn question_of_a_store_is_answered_up_to_its_limit() {
    let (first, at_first) = listener();
    let (_second, at_second) = listener();
    let member = start(ONE, first, (TWO, at_second), limits());
    let ask = |bytes| ask_member(&at_first.to_string(), &vec![1; bytes], None, PATIENCE);
    assert!(ask(1).is_err());
    member.transport.answer_stores(|question| question.repeat(2));
    assert_eq!(ask(STORE_QUESTION_BYTES_MAX).unwrap().len(), 2 * STORE_QUESTION_BYTES_MAX);
    assert!(ask(STORE_QUESTION_BYTES_MAX + 1).is_err());
}
