//! Links between two members that share a simulated KME, without sockets.

mod https;
mod sizes;

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use crate::bb84::{Bb84Link, OpticalChannel};
use http::Method;
use quorate_test_support::wait_until;
use quorate_tls::{LinkCipher, LinkLayer};
use serde_json::{Value, json};

use crate::{
    QkdPolicy::{Degrade, Refuse},
    client::{KeyDelivery, QuantumKey, key_in},
    ids::QKD_ID_BYTES_MAX,
    links::{ALARM_INTERVAL, QKD_PEERS_MAX, Standing},
    pool::POOLED_KEYS_MAX,
    records::{ChainSecret, QKD_RECORD_BYTES_MAX},
    session::Session,
    simulator::store::{REQUESTED_KEYS_MAX, STORED_KEYS_MAX, UNCLAIMED_KEYS_MAX},
    *,
};

const EXPORTER: &[u8; 32] = &[9; 32];
const HOUR: Duration = Duration::from_hours(1);

fn ask(kme: &SimulatedKme, caller: &str, path: &str, body: &Value) -> Result<Value, u16> {
    let uri = format!("/api/v1/keys/{path}").parse().unwrap();
    let body = body.to_string();
    kme.0.lock().answer(caller, &Method::POST, &uri, body.as_bytes()).map_err(|it| it.0)
}

#[derive(Debug)]
struct Direct {
    kme: SimulatedKme,
    caller: &'static str,
    corrupts: AtomicBool,
}

impl Direct {
    fn call(&self, path: &str, body: &Value) -> Result<Value, KmeError> {
        let refused = |status| KmeError::Refused { status, message: String::new() };
        ask(&self.kme, self.caller, path, body).map_err(refused)
    }

    fn key(&self, path: &str, body: &Value) -> Result<QuantumKey, KmeError> {
        let mut key = key_in(&self.call(path, body)?)?;
        key.bytes[0] ^= u8::from(self.corrupts.load(Relaxed));
        Ok(key)
    }
}

impl KeyDelivery for Direct {
    fn status(&self, slave: &SaeId) -> Result<Value, KmeError> {
        self.call(&format!("{slave}/status"), &json!({}))
    }

    fn new_key(&self, slave: &SaeId, bits: u64) -> Result<QuantumKey, KmeError> {
        self.key(&format!("{slave}/enc_keys"), &json!({ "size": bits }))
    }

    fn key_with_id(&self, master: &SaeId, id: &str) -> Result<QuantumKey, KmeError> {
        self.key(&format!("{master}/dec_keys"), &json!({ "key_ID": id }))
    }

    fn is_simulated(&self) -> bool {
        true
    }
}

fn kme(intercepted: f64) -> SimulatedKme {
    let channel = OpticalChannel { intercepted, ..OpticalChannel::default() };
    let kme = SimulatedKme::default();
    kme.distil(&mut Bb84Link::new(channel, 1 << 15, 1).unwrap());
    kme
}

fn settings(own: &str, policy: QkdPolicy) -> QkdSettings {
    let peers = ["a", "b"].map(|id| id.parse().unwrap()).into();
    QkdSettings { own: own.parse().unwrap(), peers, policy, rekey_interval: HOUR }
}

fn member(kme: &SimulatedKme, caller: &'static str, policy: QkdPolicy) -> (QkdLinks, Arc<Direct>) {
    let direct = Arc::new(Direct { kme: kme.clone(), caller, corrupts: false.into() });
    (QkdLinks::start_with(Arc::clone(&direct) as _, settings(caller, policy)).unwrap(), direct)
}

/// Sends `plain` in pieces, and returns the received bytes.
fn pass(from: &mut Session, to: &mut Session, plain: &[u8]) -> io::Result<Vec<u8>> {
    let mut sealed = Vec::new();
    let mut opened = Vec::new();
    from.seal(plain, &mut sealed)?;
    sealed.chunks(777).try_for_each(|piece| to.open(piece, &mut opened))?;
    Ok(opened)
}

fn sessions(dialler: &QkdLinks, listener: &QkdLinks) -> [Session; 2] {
    [(dialler, true), (listener, false)].map(|(links, dials)| {
        let standing = Standing { member: Arc::clone(&links.0), is_keyed: None };
        Session::new(standing, dials, EXPORTER).unwrap()
    })
}

fn connect(dialler: &QkdLinks, listener: &QkdLinks) -> io::Result<[Session; 2]> {
    let [mut a, mut b] = sessions(dialler, listener);
    for _ in 0..3 {
        pass(&mut a, &mut b, &[])?;
        pass(&mut b, &mut a, &[])?;
    }
    Ok([a, b])
}

#[track_caller]
fn until(condition: impl FnMut() -> bool) {
    wait_until("the condition holds", condition);
}

fn filled(links: &QkdLinks) {
    until(|| links.figures().pooled[0].1 == POOLED_KEYS_MAX);
}

#[test]
fn data_is_unreadable_with_the_tls_exporter_alone() {
    let kme = kme(0.0);
    let a = member(&kme, "a", Refuse).0;
    let b = member(&kme, "b", Refuse).0;
    filled(&a);
    let [mut dialler, mut listener] = sessions(&a, &b);
    // An observer that has broken TLS follows the handshake up to the switch.
    let mut observer = ChainSecret::first(EXPORTER).direction(true).unwrap();
    let mut wire = Vec::new();
    while !listener.is_established() {
        let mut sealed = Vec::new();
        dialler.seal(&[], &mut sealed).unwrap();
        listener.open(&sealed, &mut Vec::new()).unwrap();
        wire.extend(sealed);
        pass(&mut listener, &mut dialler, &[]).unwrap();
    }
    while let Some((size, ..)) = observer.open(&mut wire).unwrap() {
        wire.drain(..size);
    }
    dialler.seal(b"secret", &mut wire).unwrap();
    assert!(observer.open(&mut wire.clone()).is_err());
    assert!(ChainSecret::first(EXPORTER).direction(true).unwrap().open(&mut wire.clone()).is_err());
    let mut opened = Vec::new();
    listener.open(&wire, &mut opened).unwrap();
    assert_eq!(opened, b"secret");
    assert!(listener.open(&wire, &mut opened).is_err(), "a replay");
}

#[test]
fn link_is_rekeyed_while_data_flows() {
    let kme = kme(0.0);
    let a = member(&kme, "a", Refuse).0;
    let b = member(&kme, "b", Refuse).0;
    filled(&a);
    let [mut dialler, mut listener] = connect(&a, &b).unwrap();
    let data = vec![5; 2 * QKD_RECORD_BYTES_MAX + 1];
    for keys in 2..10 {
        filled(&a);
        dialler.advance(Instant::now() + HOUR).unwrap();
        until(|| {
            assert_eq!(pass(&mut dialler, &mut listener, &data).unwrap(), data);
            assert_eq!(pass(&mut listener, &mut dialler, b"pong").unwrap(), b"pong");
            b.figures().keys_used == keys
        });
    }
    assert_eq!((a.figures().keyed_links, a.figures().keys_used), (1, 9));
    drop(dialler);
    assert_eq!(a.figures().keyed_links, 0);
}

#[test]
fn eavesdropped_link_degrades_or_is_refused_and_recovers() {
    let kme = kme(1.0);
    let a = member(&kme, "a", Degrade).0;
    let b = member(&kme, "b", Degrade).0;
    let refusals =
        [connect(&member(&kme, "a", Refuse).0, &b), connect(&a, &member(&kme, "b", Refuse).0)];
    assert!(refusals.into_iter().all(|it| it.unwrap_err().to_string().contains("is refuse")));
    let [mut dialler, mut listener] = connect(&a, &b).unwrap();
    assert_eq!(pass(&mut dialler, &mut listener, b"x").unwrap(), b"x");
    assert_eq!((a.figures().degraded_links, b.figures().degraded_links), (1, 1));
    let warning = "1 of its peer links continue without a fresh quantum key (SIMULATED)";
    assert_eq!(a.figures().warning().unwrap(), warning);
    kme.distil(&mut Bb84Link::new(OpticalChannel::default(), 1 << 14, 2).unwrap());
    filled(&a);
    until(|| {
        pass(&mut dialler, &mut listener, b"ping").unwrap();
        pass(&mut listener, &mut dialler, b"pong").unwrap();
        b.figures().keyed_links == 1
    });
    assert_eq!((a.figures().degraded_links, b.figures().degraded_links), (0, 0));
    assert_eq!((a.figures().warning(), b.figures().warning()), (None, None));
}

#[test]
fn log_tells_changes_and_not_each_connection() {
    let links = member(&SimulatedKme::default(), "a", Degrade).0;
    let now = Instant::now();
    let is_news = |peer: &str, is_keyed, minutes: u32| {
        links.0.is_news(Some(&peer.parse().unwrap()), is_keyed, now + ALARM_INTERVAL * minutes)
    };
    assert!(is_news("b", true, 0) && !is_news("b", true, 5));
    assert!(is_news("b", false, 5) && !is_news("b", false, 5) && is_news("b", false, 6));
    assert!(is_news("b", true, 6));
    assert!(is_news("x", false, 6) && !is_news("y", false, 6), "unlisted peers share one entry");
}

#[test]
fn stale_key_meets_the_policy() {
    let kme = kme(0.0);
    let a = member(&kme, "a", Degrade).0;
    let b = member(&kme, "b", Refuse).0;
    filled(&a);
    let [mut dialler, mut listener] = connect(&a, &b).unwrap();
    dialler.advance(Instant::now() + 2 * HOUR).unwrap();
    assert_eq!(a.figures().degraded_links, 1);
    assert!(listener.advance(Instant::now() + 2 * HOUR).is_err());
    assert!(b.figures().warning().unwrap().contains("has refused"));
}

#[test]
fn differing_keys_or_an_unlisted_peer_never_establish_a_strict_link() {
    for (caller, corrupts) in [("a", true), ("c", false)] {
        let kme = kme(0.0);
        let a = member(&kme, caller, Degrade).0;
        let (b, direct) = member(&kme, "b", Refuse);
        until(|| a.figures().pooled.iter().all(|(_, keys)| *keys == POOLED_KEYS_MAX));
        direct.corrupts.store(corrupts, Relaxed);
        let [mut dialler, mut listener] = connect(&a, &b).unwrap();
        assert!(!listener.is_established() && b.figures().refusals == 1);
        assert!(pass(&mut dialler, &mut listener, b"data").is_err());
    }
}

#[test]
fn peer_without_the_layer_meets_the_policy() {
    let kme = kme(1.0);
    assert!(member(&kme, "a", Refuse).0.begin(true, None).is_err());
    let links = member(&kme, "a", Degrade).0;
    let mut cipher = links.begin(true, None).unwrap();
    let mut sent = Vec::new();
    cipher.seal(b"as it is", &mut sent).unwrap();
    assert_eq!((&sent[..], links.figures().degraded_links), (&b"as it is"[..], 1));
}

#[test]
fn qkd_records_ids_and_peers_over_their_limits_are_refused() {
    let mut direction = ChainSecret::first(EXPORTER).direction(true).unwrap();
    assert!(direction.open(&mut [0x40, 0x11]).unwrap().is_none());
    assert!(direction.open(&mut [0x40, 0x12]).is_err());
    assert!("a".repeat(QKD_ID_BYTES_MAX).parse::<SaeId>().is_ok());
    for id in [&"a".repeat(QKD_ID_BYTES_MAX + 1), "", "..", "a\nb", " a"] {
        assert!(id.parse::<SaeId>().is_err());
    }
    for url in ["http://kme", "kme:443", "https://kme:99999", "https://a@kme"] {
        assert!(url.parse::<KmeUrl>().is_err(), "{url}");
    }
    let peers = (0..=QKD_PEERS_MAX).map(|id| id.to_string().parse().unwrap()).collect();
    let direct = member(&kme(1.0), "a", Degrade).1;
    assert!(QkdLinks::start_with(direct, QkdSettings { peers, ..settings("a", Degrade) }).is_err());
    let short = json!({ "keys": [{ "key_ID": "1", "key": "AAAA" }] });
    assert!(key_in(&short).is_err() && key_in(&json!({ "keys": [] })).is_err());
}

#[test]
fn simulated_kme_gives_a_key_once_and_only_to_its_slave() {
    let kme = kme(0.0);
    let issued = ask(&kme, "a", "b/enc_keys", &json!({ "size": 512 })).unwrap();
    assert_eq!(issued["key_container_extension"]["source"], SIMULATED);
    let ids = json!({ "key_IDs": [{ "key_ID": issued["keys"][0]["key_ID"] }] });
    assert_eq!(ask(&kme, "c", "a/dec_keys", &ids), Err(401));
    assert_eq!(ask(&kme, "b", "a/dec_keys", &ids), Ok(issued));
    assert_eq!(ask(&kme, "b", "a/dec_keys", &ids), Err(400));
    assert_eq!(ask(&kme, "a", "b/enc_keys", &json!({ "size": 65 })), Err(400));
}

#[test]
fn simulated_kme_keeps_to_its_limits() {
    let kme = SimulatedKme::default();
    let issue = |number| ask(&kme, "a", "b/enc_keys", &json!({ "number": number, "size": 64 }));
    let refill = || kme.0.lock().add(&[vec![1; 1 << 16], vec![1; 1 << 16]]);
    assert_eq!(issue(1), Err(503));
    refill();
    assert_eq!(
        ask(&kme, "a", "b/status", &json!({})).unwrap()["stored_key_count"],
        STORED_KEYS_MAX
    );
    assert_eq!(issue(REQUESTED_KEYS_MAX + 1), Err(400));
    let oldest = json!({ "key_ID": issue(1).unwrap()["keys"][0]["key_ID"] });
    refill();
    (0..UNCLAIMED_KEYS_MAX / REQUESTED_KEYS_MAX)
        .for_each(|_| drop(issue(REQUESTED_KEYS_MAX).unwrap()));
    assert_eq!(ask(&kme, "b", "a/dec_keys", &oldest), Err(400));
}
