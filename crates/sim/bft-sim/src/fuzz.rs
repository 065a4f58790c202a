//! The body of the fuzz target `bft_message`, which a seeded test also calls.

use bytes::Bytes;
use quorate_bft::{self as bft, ORIGIN_BATCHES_MAX, protocol::Message, verify_anchor};

use crate::stand_in::{CLUSTER, StandInKey, genesis};

/// A key that accepts every signature, so that inputs reach the code behind the checks.
#[derive(Debug)]
pub struct CredulousKey;

impl bft::Crypto for CredulousKey {
    fn hash(&self, bytes: &[u8]) -> bft::Hash {
        StandInKey(0).hash(bytes)
    }

    fn sign(&self, _: &[u8]) -> Bytes {
        Bytes::new()
    }

    fn verify(&self, _: &[u8], _: &[u8], _: &[u8]) -> bool {
        true
    }
}

/// Splits `data` into parts, each with a two-byte length prefix, and feeds every part to the
/// parsers of messages, anchors and records, and to a running engine. Returns the number of valid
/// messages.
///
/// # Panics
/// If a message does not encode to the same bytes again, or the engine exceeds a limit.
pub fn feed(mut data: &[u8]) -> usize {
    let config = bft::Config::new(2, genesis(4));
    let mut now = bft::Now { mono_ms: 0, wall_ms: 0 };
    let mut out = Vec::new();
    let start = |anchor, records| {
        let now = bft::Now { mono_ms: 0, wall_ms: 0 };
        bft::Engine::start(config.clone(), CredulousKey, anchor, records, now, &mut Vec::new())
    };
    let Ok(mut engine) = start(None, Vec::new()) else { return 0 };
    let mut messages = 0;
    let mut parts = Vec::new();
    while let Some((length, rest)) = data.split_first_chunk() {
        let length = usize::from(u16::from_be_bytes(*length)).min(rest.len());
        let (part, rest) = rest.split_at(length);
        data = rest;
        // With the version and the cluster in front, every part reaches the decoders.
        let bytes = Bytes::from([&[1][..], &CLUSTER.to_be_bytes(), part].concat());
        if let Ok(message) = Message::decode(CLUSTER, &bytes) {
            assert_eq!(message.encode(CLUSTER), bytes, "a message has one encoding");
            messages += 1;
        } else {
            parts.push(bytes.clone());
        }
        if verify_anchor(&config.genesis, &CredulousKey, &bytes).is_ok() {
            assert!(start(Some(bytes.clone()), Vec::new()).is_ok(), "a valid anchor starts");
        }
        now.mono_ms += 100;
        let mut events = vec![bft::Event::Tick, bft::Event::Message { from: 1, bytes }];
        while let Some(event) = events.pop() {
            // With forged certificates, a divergence error is the correct result.
            let _ = engine.step(now, event, &mut out);
            for effect in out.drain(..) {
                if let bft::Effect::Checkpoint { height } = effect {
                    let state = bft::State { hash: bft::Hash::default(), bytes: 0 };
                    events.push(bft::Event::Checkpointed { height, state });
                } else if let bft::Effect::Send { to: 2, bytes, .. } = effect {
                    events.push(bft::Event::Message { from: 2, bytes });
                }
            }
        }
        assert!(engine.status().batches_held <= engine.members().len() * ORIGIN_BATCHES_MAX);
    }
    let _ = start(None, parts);
    messages
}
