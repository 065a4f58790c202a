//! Connections with TLS or dictionary compression.

use std::{collections::BTreeMap, io::Read, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_net::{Config, Lane, PeerEvent, PeerListener, inquire};
use quorate_raft::NodeId;
use quorate_test_support::{PATIENCE, Wait};
use quorate_tls::{Tls, TlsConfig};

use crate::transport::{
    CLUSTER, Member, ONE, PEER_INFO, TWO, bulk, bulk_of, limits, listener, start, start_with,
};

#[test]
fn members_speak_under_tls_and_whoever_does_not_is_turned_away() {
    let directory = tempfile::tempdir().unwrap();
    let hosts = ["127.0.0.1".to_owned()];
    let year = Duration::from_hours(9_000);
    let identity = Some(quorate_tls::self_signed(directory.path(), &hosts, year).unwrap());
    let tls = TlsConfig { identity, trusts_any_server: true, ..TlsConfig::default() };
    let tls = Some(Arc::new(Tls::open(tls).unwrap()));
    let start = |me, listener, peer: (NodeId, SocketAddr), tls| {
        let peers = BTreeMap::from([(peer.0, peer.1.to_string())]);
        let address = String::new();
        let listen = Vec::new();
        let limits = limits();
        let cluster_id = CLUSTER;
        let peer_info = PEER_INFO;
        start_with(
            Config { me, cluster_id, peer_info, address, listen, peers, tls, limits },
            listener,
        )
    };
    let (first, at_first) = listener();
    let (second, at_second) = listener();
    let one = start(ONE, first, (TWO, at_second), tls.clone());
    let two = start(TWO, second, (ONE, at_first), tls.clone());
    one.connected();
    for number in 0..300 {
        // Some are more than a socket takes at once.
        let bytes = if number % 50 == 0 { 9 << 20 } else { 2_000 };
        one.transport.send(TWO, bulk(number, bytes)).unwrap();
        assert_eq!(two.message(), bulk(number, bytes));
    }
    for number in 300..900 {
        one.transport.send(TWO, bulk(number, 20_000)).unwrap();
    }
    for number in 300..900 {
        assert_eq!(two.message(), bulk(number, 20_000));
    }
    let wait = Wait::begin();
    while one.transport.stats().remove(0).round_trip.is_none() {
        wait.pause("no ping was answered");
    }
    let (third, _) = listener();
    let plain = start(NodeId(3), third, (ONE, at_first), None);
    assert!(inquire(&at_first.to_string(), None, None, PATIENCE).is_err());
    assert!(!plain.transport.stats().remove(0).active);
}

/// A member with TLS that listens under `scheme`, and its `host:port`.
fn listening(me: NodeId, scheme: &str, tls: &Arc<Tls>) -> (Member, SocketAddr) {
    let config = Config {
        me,
        cluster_id: CLUSTER,
        peer_info: PEER_INFO,
        address: String::new(),
        listen: Vec::new(),
        peers: BTreeMap::new(),
        tls: Some(Arc::clone(tls)),
        limits: limits(),
    };
    let member = start_with(config, PeerListener::bind(&format!("{scheme}127.0.0.1:0")).unwrap());
    let address = member.transport.addresses()[0];
    (member, address)
}

fn self_signed() -> (tempfile::TempDir, Arc<Tls>) {
    let home = tempfile::tempdir().unwrap();
    let hosts = ["127.0.0.1".to_owned()];
    let files = quorate_tls::self_signed(home.path(), &hosts, Duration::from_hours(24)).unwrap();
    let tls = TlsConfig { identity: Some(files), trusts_any_server: true, ..TlsConfig::default() };
    (home, Arc::new(Tls::open(tls).unwrap()))
}

#[test]
fn peers_reach_each_other_at_every_step_from_http_to_https() {
    const TLS: &str = "https://";
    let (_home, tls) = self_signed();
    // The first member's scheme, the second's, and the scheme under which the first lists the
    // second.
    for (own, real, listed) in [
        ("", "", ""),
        ("", TLS, ""),
        ("", TLS, TLS),
        (TLS, "", ""),
        (TLS, TLS, ""),
        (TLS, TLS, TLS),
    ] {
        let (one, first) = listening(ONE, own, &tls);
        let (two, second) = listening(TWO, real, &tls);
        two.transport.meet(&[(ONE, format!("{own}{first}"))].into()).unwrap();
        one.transport.meet(&[(TWO, format!("{listed}{second}"))].into()).unwrap();
        one.connected();
        two.connected();
        one.transport.send(TWO, bulk(1, 100)).unwrap();
        assert_eq!(two.message(), bulk(1, 100));
        assert_eq!(one.transport.stats()[0].key_exchange.is_some(), real == TLS);
        two.transport.serve_member_list(|_| b"roster".to_vec());
        let told = inquire(&format!("{listed}{second}"), None, Some(&tls), PATIENCE);
        assert_eq!(told.unwrap(), b"roster");
    }
}

#[test]
fn peer_listed_under_https_is_never_dialled_in_the_clear() {
    let (_home, tls) = self_signed();
    let (plain, address) = listening(TWO, "", &tls);
    plain.transport.serve_member_list(|_| b"roster".to_vec());
    inquire(&format!("https://{address}"), None, Some(&tls), PATIENCE).unwrap_err();
    let (one, _) = listening(ONE, "", &tls);
    let (mute, address) = listener();
    one.transport.meet(&[(TWO, format!("https://{address}"))].into()).unwrap();
    for attempt in mute.incoming().take(8) {
        let mut first = [0];
        attempt.unwrap().read_exact(&mut first).unwrap();
        assert_eq!(first, [22], "a TLS handshake record");
    }
}

#[test]
fn member_without_tls_sends_nothing_to_an_https_peer() {
    let (mute, address) = listener();
    let url = format!("https://{address}");
    let (own, _) = listener();
    let (_elsewhere, first_address) = listener();
    let one = start(ONE, own, (TWO, first_address), limits());
    one.transport.meet(&[(NodeId(3), url)].into()).unwrap();
    for attempt in mute.incoming().take(4) {
        assert_eq!(attempt.unwrap().read(&mut [0]).unwrap(), 0);
    }
    one.transport.serve_member_list(|_| b"roster".to_vec());
    let own_address = one.transport.addresses()[0];
    inquire(&own_address.to_string(), None, None, PATIENCE).unwrap();
    inquire(&format!("https://{own_address}"), None, None, PATIENCE).unwrap_err();
}

/// The messages are small and similar to each other.
#[test]
fn messages_shrink_more_once_their_like_is_known_also_on_new_connections() {
    let said = |number: u64| {
        let id = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let text = format!(
            r#"{{"kind":"Pod","apiVersion":"v1","metadata":{{"name":"web-{id:x}","namespace":"ns-{}","uid":"{:x}-{:x}","labels":{{"app":"web-{}","pod-template-hash":"{:x}"}},"managedFields":[{{"manager":"kube-controller-manager","operation":"Update","fieldsType":"FieldsV1","fieldsV1":{{"f:metadata":{{"f:generateName":{{}}}}}}}}]}},"spec":{{"restartPolicy":"Always","dnsPolicy":"ClusterFirst","containers":[{{"name":"web","terminationMessagePath":"/dev/termination-log","imagePullPolicy":"IfNotPresent"}}]}},"status":{{"phase":"Running","hostIP":"10.0.{}.{}"}}}}"#,
            id % 7,
            id.rotate_left(17),
            id ^ number,
            id % 11,
            id.rotate_left(40),
            id % 251,
            id % 13
        );
        // Sent on the bulk lane.
        bulk_of(number, Bytes::from(text))
    };
    let (first, at_first) = listener();
    let (second, at_second) = listener();
    let one = start(ONE, first, (TWO, at_second), limits());
    let mut two = start(TWO, second.try_clone().unwrap(), (ONE, at_first), limits());
    let mut number = 0;
    let mut taught = false;
    for _ in 0..2 {
        one.connected();
        // A large message uses no dictionary, and must not count as having carried it.
        let large = bulk(number, 100_000);
        one.transport.send(TWO, large.clone()).unwrap();
        assert_eq!(two.message(), large);
        let wait = Wait::begin();
        loop {
            let before = one.transport.stats().remove(0);
            for number in number..number + 100 {
                one.transport.send(TWO, said(number)).unwrap();
                assert_eq!(two.message(), said(number));
            }
            number += 100;
            let after = one.transport.stats().remove(0);
            let sent = after.sent_bytes - before.sent_bytes;
            let saved = after.saved_bytes - before.saved_bytes;
            if saved > 2 * sent {
                break;
            }
            assert!(!taught || saved > sent / 2, "the new connection begins with what is known");
            wait.pause(format_args!("{sent} bytes sent, {saved} saved"));
        }
        taught = true;
        drop(two);
        two = start(TWO, second.try_clone().unwrap(), (ONE, at_first), limits());
        // The other lane may notice first, while this one still counts as connected.
        one.wait(|event| matches!(event, PeerEvent::Disconnected(Lane::Bulk)).then_some(()));
    }
}
