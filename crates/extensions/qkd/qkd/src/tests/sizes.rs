//! KMEs that do not deliver keys of 256 bits.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use serde_json::{Value, json};

use super::{Direct, connect, filled, kme, pass, settings};
use crate::{
    KmeError, QkdLinks, QkdPolicy, SaeId, SimulatedKme,
    client::{KeyDelivery, QuantumKey},
    supply::{KME_KEY_BITS_MAX, KME_KEY_BITS_MIN, KeySupply, offered_key},
};

/// A KME that delivers one size, whatever its status says.
#[derive(Debug)]
struct FixedSize {
    direct: Direct,
    bits: u64,
    status: Value,
    keys_left: AtomicU64,
}

fn fixed(kme: &SimulatedKme, caller: &'static str, bits: u64, status: Value) -> FixedSize {
    let direct = Direct { kme: kme.clone(), caller, corrupts: false.into() };
    FixedSize { direct, bits, status, keys_left: u64::MAX.into() }
}

fn range(min: u64, max: u64) -> Value {
    json!({ "key_size": max, "min_key_size": min, "max_key_size": max })
}

fn id(text: &str) -> SaeId {
    text.parse().unwrap()
}

impl KeyDelivery for FixedSize {
    fn status(&self, _: &SaeId) -> Result<Value, KmeError> {
        Ok(self.status.clone())
    }

    fn new_key(&self, slave: &SaeId, bits: u64) -> Result<QuantumKey, KmeError> {
        if bits != self.bits || self.keys_left.load(Relaxed) == 0 {
            return Err(KmeError::Refused { status: 400, message: "no such key".to_owned() });
        }
        self.keys_left.fetch_sub(1, Relaxed);
        self.direct.new_key(slave, bits)
    }

    fn key_with_id(&self, master: &SaeId, id: &str) -> Result<QuantumKey, KmeError> {
        self.direct.key_with_id(master, id)
    }

    fn is_simulated(&self) -> bool {
        true
    }
}

#[test]
fn links_are_keyed_with_the_sizes_of_the_kme() {
    let kme = kme(0.0);
    for (bits, status) in [
        (512, range(512, 512)),
        (304, range(300, 1024)),
        (352, json!({ "key_size": 352 })),
        (128, range(64, 192)),
        (256, range(32, 32)),
        (256, Value::Null),
    ] {
        let [a, b] = ["a", "b"].map(|name| {
            let kme = Arc::new(fixed(&kme, name, bits, status.clone()));
            QkdLinks::start_with(kme, settings(name, QkdPolicy::Refuse)).unwrap()
        });
        filled(&a);
        let [mut dialler, mut listener] = connect(&a, &b).unwrap();
        assert_eq!(pass(&mut dialler, &mut listener, b"data").unwrap(), b"data");
        assert_eq!((b.figures().keyed_links, a.figures().kme_failures), (1, 0), "{status}");
    }
}

#[test]
fn short_key_waits_for_its_second_half() {
    let kme = kme(0.0);
    let peer = id("b");
    let [a, b] = ["a", "b"].map(|name| fixed(&kme, name, 128, range(128, 128)));
    let mut supply = KeySupply::new(&a, &peer);
    a.keys_left.store(1, Relaxed);
    assert!(supply.next_key().is_err());
    a.keys_left.store(1, Relaxed);
    let key = supply.next_key().unwrap();
    assert_eq!(key.bytes.len(), 32);
    assert_eq!(offered_key(&b, &id("a"), &key.id).unwrap().bytes, key.bytes);
}

#[test]
fn kme_key_sizes_outside_the_limits_are_refused() {
    let kme = kme(0.0);
    let peer = id("b");
    for bits in [KME_KEY_BITS_MIN - 8, KME_KEY_BITS_MAX + 8, u64::MAX] {
        let a = fixed(&kme, "a", bits, range(bits, bits));
        let refusal = KeySupply::new(&a, &peer).next_key().err().unwrap().to_string();
        assert!(refusal.contains(&format!("keys of {bits} to {bits} bits")), "{refusal}");
    }
    let [a, b] = ["a", "b"].map(|name| fixed(&kme, name, 128, range(128, 128)));
    let half = a.new_key(&peer, 128).unwrap();
    let refusal = offered_key(&b, &id("a"), &half.id).err().unwrap().to_string();
    assert!(refusal.contains("less than 256 bits"), "{refusal}");
}
