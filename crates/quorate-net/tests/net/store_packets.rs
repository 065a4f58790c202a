//! Packets of stores travel on the members' connections.

use quorate_net::{Lane, Limits, PeerEvent, SendError, StorePacket};

use super::transport::{ONE, TWO, limits, listener, start};

fn packet(number: u32, bytes: usize) -> StorePacket {
    StorePacket { from: number, to: 7, body: vec![3; bytes].into() }
}

#[test]
fn packets_arrive_in_order_on_each_lane_and_over_http() {
    for speaks_http in [false, true] {
        let ((first, at_first), (second, at_second)) = (listener(), listener());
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
    let ((first, _), (_second, at_second)) = (listener(), listener());
    let one = start(ONE, first, (TWO, at_second), Limits { frame_bytes_max: 4096, ..limits() });
    let refused = one.transport.send_packet(TWO, Lane::Bulk, packet(1, 4096));
    assert!(matches!(refused, Err(SendError::TooLarge(_))), "{refused:?}");
}
