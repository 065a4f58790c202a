//! Tokens: a user, the revision at which its password was looked at, an end, and a signature.
//!
//! A simple token is signed with a key of the cluster, so every member takes it, also after a restart:
//! `base64url(revision 8 bytes, end 8 bytes, user, HMAC-SHA256 32 bytes)`, a dot, and the index that its maker had applied. As in etcd each
//! use at a member puts its end off there. Whether the password has changed since is the state's to say.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::hmac;
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use bytes::Buf;
use parking_lot::Mutex;
use quorate_kv::{
    Reader,
    auth::{AuthError, Caller},
};
use sha2::{Digest, Sha256};

use super::{AuthSettings, recent::Recent};

/// What a token says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Claims {
    pub(super) caller: Caller,
    /// Since the Unix epoch.
    pub(super) end: Duration,
}

/// The tokens whose signatures were checked.
#[derive(Debug, Default)]
pub(crate) struct Tokens(Mutex<Recent<Claims>>);

impl Tokens {
    /// Whose token this is; `None` for one that is forged or has expired.
    pub(crate) fn caller(
        &self,
        settings: &AuthSettings,
        reader: &Reader,
        token: &str,
        now: Duration,
    ) -> Option<Caller> {
        let digest = Sha256::digest(token).into();
        let used = |claims: &mut Claims| {
            (now < claims.end).then(|| {
                if settings.jwt.is_none() {
                    claims.end = claims.end.max(now.saturating_add(settings.token_ttl));
                }
                claims.caller.clone()
            })
        };
        if let Some(known) = self.0.lock().get(&digest) {
            return used(known);
        }
        let mut claims = match &settings.jwt {
            Some(jwt) => jwt.verify(token, now),
            None => verify_simple(reader, token),
        }?;
        let caller = used(&mut claims)?;
        self.0.lock().insert(digest, claims);
        Some(caller)
    }
}

/// A new token.
pub(crate) fn issue(
    settings: &AuthSettings,
    reader: &Reader,
    caller: &Caller,
    now: Duration,
) -> Result<String, AuthError> {
    if let Some(jwt) = &settings.jwt {
        return jwt.sign(caller, now).ok_or(AuthError::VerifyOnly);
    }
    let key = key(reader).ok_or(AuthError::NotEnabled)?;
    let end_ms =
        u64::try_from(now.saturating_add(settings.token_ttl).as_millis()).unwrap_or(u64::MAX);
    let said =
        [&caller.revision.to_be_bytes(), &end_ms.to_be_bytes(), caller.user.as_bytes()].concat();
    let index = reader.applied().index.to_string();
    let tag = hmac::sign(&key, &signed(&index, &said));
    Ok(format!("{}.{index}", BASE64.encode([&said, tag.as_ref()].concat())))
}

/// Whether a simple token says that its maker had applied more than `reader` shows: its key may not be here yet.
pub(crate) fn is_ahead(reader: &Reader, token: &str) -> bool {
    let index = token.split_once('.').and_then(|(_, index)| index.parse::<u64>().ok());
    index.is_some_and(|index| index > reader.applied().index)
}

/// The time by which tokens end. It has to be one that members share.
pub(crate) fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn verify_simple(reader: &Reader, token: &str) -> Option<Claims> {
    let (bytes, index) = token.split_once('.')?;
    index.parse::<u64>().ok()?;
    let bytes = BASE64.decode(bytes).ok()?;
    let (mut said, tag) = bytes.split_last_chunk::<32>()?;
    hmac::verify(&key(reader)?, &signed(index, said), tag).ok()?;
    let (revision, end_ms) = (said.try_get_u64().ok()?, said.try_get_u64().ok()?);
    let user = String::from_utf8(said.to_vec()).ok()?;
    Some(Claims { caller: Caller { user, revision }, end: Duration::from_millis(end_ms) })
}

fn signed(index: &str, said: &[u8]) -> Vec<u8> {
    [index.as_bytes(), b".", said].concat()
}

fn key(reader: &Reader) -> Option<hmac::Key> {
    reader.auth().token_key().map(|key| hmac::Key::new(hmac::HMAC_SHA256, key))
}

#[cfg(test)]
mod tests {
    use quorate_engine::{Durability, MemoryEngine};
    use quorate_kv::{Command, Committed, Store, auth::AuthChange};

    use super::*;

    fn cluster(key: &'static str) -> Reader {
        let mut store = Store::open(Box::new(MemoryEngine::new())).unwrap();
        let command = Command::from(AuthChange::TokenKey(key.into())).encode();
        let entry = Committed { index: 1, term: 1, command: Some(&command), reply_bytes_max: 0 };
        store.apply(&[entry], Durability::Relaxed).unwrap();
        store.reader()
    }

    fn ann() -> Caller {
        Caller { user: "ann".into(), revision: 4 }
    }

    fn token() -> String {
        issue(&AuthSettings::default(), &cluster("ours"), &ann(), Duration::ZERO).unwrap()
    }

    fn shown(tokens: &Tokens, key: &'static str, token: &str, seconds: u64) -> Option<Caller> {
        tokens.caller(&AuthSettings::default(), &cluster(key), token, Duration::from_secs(seconds))
    }

    #[test]
    fn a_simple_token_lasts_where_it_is_used() {
        let here = Tokens::default();
        for seconds in [299, 598, 897] {
            assert_eq!(shown(&here, "ours", &token(), seconds), Some(ann()));
        }
        assert_eq!(shown(&Tokens::default(), "ours", &token(), 300), None);
        assert_eq!(shown(&here, "ours", &token(), 1197), None);
        assert_eq!(shown(&here, "ours", &token(), 1198), None);
    }

    #[test]
    fn a_simple_token_that_was_changed_or_is_of_another_cluster_is_nobodys() {
        let (tokens, token) = (Tokens::default(), token());
        assert_eq!(shown(&tokens, "theirs", &token, 0), None);
        for at in 0..token.len() {
            let mut changed = token.clone();
            changed.replace_range(at..=at, if &token[at..=at] == "7" { "8" } else { "7" });
            assert_eq!(shown(&tokens, "ours", &changed, 0), None, "{changed}");
            assert_eq!(shown(&tokens, "ours", &token[..at], 0), None);
        }
    }
}
