//! The simulated KME's keys, and the three methods of the API on them.

use std::{collections::VecDeque, fmt::Write};

use crate::bb84::Bb84Abort;
use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use http::{Method, Uri};
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};

use crate::{SIMULATED, SaeId, client::KEY_BYTES};

/// The keys of 256 bits that are stored.
pub(crate) const STORED_KEYS_MAX: usize = 1024;
/// The keys that a master has got and its slave has not. The oldest is forgotten.
pub(crate) const UNCLAIMED_KEYS_MAX: usize = 4096;
/// The keys of one request.
pub(crate) const REQUESTED_KEYS_MAX: usize = 128;
const KEY_BITS: std::ops::RangeInclusive<usize> = 64..=1024;

/// A status of HTTP, and its reason.
#[derive(Debug)]
pub(crate) struct Refusal(pub(crate) u16, pub(crate) &'static str);

const MALFORMED: Refusal = Refusal(400, "the request is malformed");

#[derive(Debug, Default)]
pub(crate) struct KeyStore {
    /// Alice's byte goes to a master, and Bob's to its slave.
    bytes: VecDeque<(u8, u8)>,
    unclaimed: VecDeque<Unclaimed>,
    /// The sampled error rate, and why it gave no key.
    pub(crate) last_run: Option<(f64, Option<Bb84Abort>)>,
}

#[derive(Debug)]
struct Unclaimed {
    id: String,
    master: String,
    slave: String,
    key: Vec<u8>,
}

impl KeyStore {
    pub(crate) fn is_full(&self) -> bool {
        self.bytes.len() >= STORED_KEYS_MAX * KEY_BYTES
    }

    pub(crate) fn add(&mut self, [alice, bob]: &[Vec<u8>; 2]) {
        self.bytes.extend(alice.iter().copied().zip(bob.iter().copied()));
        self.bytes.truncate(STORED_KEYS_MAX * KEY_BYTES);
    }

    pub(crate) fn answer(
        &mut self,
        caller: &str,
        method: &Method,
        uri: &Uri,
        body: &[u8],
    ) -> Result<Value, Refusal> {
        let route = uri.path().strip_prefix("/api/v1/keys/").and_then(|it| it.split_once('/'));
        let route = route.and_then(|(other, name)| {
            let other = percent_decode_str(other).decode_utf8().ok()?;
            other.parse::<SaeId>().is_ok().then_some((other, name))
        });
        let (other, name) = route.unwrap_or_default();
        let request = if method == Method::GET {
            parameters(uri.query().unwrap_or_default())
        } else if method != Method::POST {
            return Err(Refusal(405, "only GET and POST are served"));
        } else if body.is_empty() {
            Map::new()
        } else {
            serde_json::from_slice(body).map_err(|_| MALFORMED)?
        };
        let keys = match name {
            "status" => return Ok(self.status(caller, &other)),
            "enc_keys" => self.issue(caller, &other, &request)?,
            "dec_keys" => self.claim(&other, caller, &request)?,
            _ => return Err(Refusal(404, "there is no such method")),
        };
        Ok(json!({ "keys": keys, "key_container_extension": { "source": SIMULATED } }))
    }

    fn status(&self, master: &str, slave: &str) -> Value {
        json!({
            "source_KME_ID": SIMULATED,
            "target_KME_ID": SIMULATED,
            "master_SAE_ID": master,
            "slave_SAE_ID": slave,
            "key_size": KEY_BYTES * 8,
            "stored_key_count": self.bytes.len() / KEY_BYTES,
            "max_key_count": STORED_KEYS_MAX,
            "max_key_per_request": REQUESTED_KEYS_MAX,
            "max_key_size": KEY_BITS.end(),
            "min_key_size": KEY_BITS.start(),
            "max_SAE_ID_count": 0,
            "status_extension": {
                "source": SIMULATED,
                "error_rate": self.last_run.map(|(rate, _)| rate),
                "abort": self.last_run.and_then(|(_, abort)| abort).map(|it| it.to_string()),
            },
        })
    }

    fn issue(
        &mut self,
        master: &str,
        slave: &str,
        request: &Map<String, Value>,
    ) -> Result<Vec<Value>, Refusal> {
        let given = |name| request.get(name).filter(|it| !it.is_null() && **it != json!([]));
        if given("extension_mandatory").is_some() {
            return Err(Refusal(400, "not all extension_mandatory parameters are supported"));
        }
        if given("additional_slave_SAE_IDs").is_some() {
            return Err(Refusal(400, "a key has one slave"));
        }
        let count = |name, default| match given(name) {
            None => Ok(default),
            Some(value) => value.as_u64().and_then(|it| it.try_into().ok()).ok_or(MALFORMED),
        };
        let number = count("number", 1)?;
        let bits = count("size", KEY_BYTES * 8)?;
        if !(1..=REQUESTED_KEYS_MAX).contains(&number) {
            return Err(Refusal(400, "number shall be 1 to max_key_per_request"));
        }
        if !KEY_BITS.contains(&bits) || bits % 8 != 0 {
            return Err(Refusal(400, "size shall be a multiple of 8 from 64 to 1024"));
        }
        if self.bytes.len() < number * bits / 8 {
            return Err(Refusal(503, "there are not enough keys"));
        }
        let mut keys = Vec::new();
        for _ in 0..number {
            let id = uuid()?;
            let (own, key): (Vec<_>, Vec<_>) = self.bytes.drain(..bits / 8).unzip();
            keys.push(json!({ "key_ID": id, "key": BASE64.encode(own) }));
            if self.unclaimed.len() == UNCLAIMED_KEYS_MAX {
                self.unclaimed.pop_front();
            }
            self.unclaimed.push_back(Unclaimed {
                id,
                master: master.into(),
                slave: slave.into(),
                key,
            });
        }
        Ok(keys)
    }

    /// Gives all of the keys, each once, or none.
    fn claim(
        &mut self,
        master: &str,
        slave: &str,
        request: &Map<String, Value>,
    ) -> Result<Vec<Value>, Refusal> {
        let listed = request.get("key_IDs").and_then(Value::as_array);
        let ids: Vec<_> = match listed {
            Some(listed) => listed.iter().map(|it| it.get("key_ID")).collect(),
            None => vec![request.get("key_ID")],
        };
        let ids: Option<Vec<_>> = ids.into_iter().map(|id| id?.as_str()).collect();
        let ids =
            ids.filter(|ids| (1..=REQUESTED_KEYS_MAX).contains(&ids.len())).ok_or(MALFORMED)?;
        let mut keys = Vec::new();
        for id in &ids {
            let found = self.unclaimed.iter().find(|it| it.id == *id && it.master == master);
            let found =
                found.ok_or(Refusal(400, "one or more keys specified are not found on KME"))?;
            if found.slave != slave {
                return Err(Refusal(401, "the key is for another SAE"));
            }
            keys.push(json!({ "key_ID": id, "key": BASE64.encode(&found.key) }));
        }
        self.unclaimed.retain(|it| !ids.contains(&it.id.as_str()));
        Ok(keys)
    }
}

fn parameters(query: &str) -> Map<String, Value> {
    let value = |text: &str| text.parse::<u64>().map_or_else(|_| text.into(), Value::from);
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, text)| (name.to_owned(), value(text))).collect()
}

/// A UUID of version 4. It does not follow the seed, so that a restart never issues an id again.
fn uuid() -> Result<String, Refusal> {
    let mut bytes = [0; 16];
    aws_lc_rs::rand::fill(&mut bytes)
        .map_err(|_| Refusal(503, "the system's random number generator failed"))?;
    (bytes[6], bytes[8]) = (bytes[6] & 0x0f | 0x40, bytes[8] & 0x3f | 0x80);
    let mut id = String::new();
    for (at, byte) in bytes.into_iter().enumerate() {
        let _ = write!(id, "{}{byte:02x}", if [4, 6, 8, 10].contains(&at) { "-" } else { "" });
    }
    Ok(id)
}
