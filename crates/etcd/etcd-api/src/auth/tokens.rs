//! Tokens: a user, the revision at which its password was verified, an expiry time, and a
//! signature.
//!
//! A simple token is signed with a key of the cluster, so every member accepts it, also after a
//! restart: `base64url(revision 8 bytes, end 8 bytes, user, HMAC-SHA256 32 bytes)`, a dot, and the
//! index that its issuer had applied. As in etcd, each use at a member extends its expiry there.
//! The replicated state decides whether the password has changed since.
//!
//! A JSON web token is signed with the operator's key, which outlives a restore, and after a
//! restore revisions repeat. So it carries a [`Binding`] to the cluster's key, which no backup
//! holds.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::hmac;
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use bytes::Buf;
use parking_lot::Mutex;
use quorate_etcd_kv::{
    Reader,
    auth::{AuthError, Caller},
};
use quorate_rpc::admission::Principal;
use sha2::{Digest, Sha256};

use super::{AuthSettings, recent::Recent};

/// The claims of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Claims {
    pub(super) caller: Caller,
    /// The expiry time, since the Unix epoch.
    pub(super) end: Duration,
    /// `None` in a simple token, and in a JSON web token of an outside issuer.
    pub(super) binding: Option<Binding>,
}

/// Ties a JSON web token to one history of the cluster and to one password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Binding {
    /// The HMAC of the user's password hash under the cluster's key.
    pub(super) tag: String,
    /// The index that the issuing member had applied.
    pub(super) index: u64,
}

/// A token whose signature was checked.
#[derive(Debug)]
struct Known {
    claims: Claims,
    /// The cluster's key at that check.
    key: Option<Box<[u8]>>,
    /// The revision of users and roles at which its binding last held.
    bound_at: Option<u64>,
    /// Its principal, with the revision of users and roles and whether they were enforced.
    principal: Option<((u64, bool), Option<Principal>)>,
}

impl Known {
    fn is_bound_to(&mut self, reader: &Reader) -> bool {
        let Some(binding) = &self.claims.binding else { return true };
        let revision = Some(reader.auth().revision());
        if self.bound_at != revision {
            let holds =
                binding_tag(reader, &self.claims.caller.user).as_ref() == Some(&binding.tag);
            self.bound_at = revision.filter(|_| holds);
        }
        self.bound_at.is_some()
    }

    fn principal(&mut self, reader: &Reader) -> Option<Principal> {
        let state = (reader.auth().revision(), reader.auth().is_enabled());
        self.principal.take_if(|(known_at, _)| *known_at != state);
        self.principal.get_or_insert_with(|| (state, principal(reader, &self.claims.caller))).1
    }
}

/// The tokens whose signatures were checked.
#[derive(Debug, Default)]
pub(crate) struct Tokens(Mutex<Recent<Known>>);

impl Tokens {
    /// The caller of a token; `None` for one that is forged, has expired, or is of another history.
    pub(crate) fn caller(
        &self,
        settings: &AuthSettings,
        reader: &Reader,
        token: &str,
        now: Duration,
    ) -> Option<Caller> {
        self.identify(settings, reader, token, now).map(|(caller, _)| caller)
    }

    /// The same with its [`principal`].
    pub(crate) fn identify(
        &self,
        settings: &AuthSettings,
        reader: &Reader,
        token: &str,
        now: Duration,
    ) -> Option<(Caller, Option<Principal>)> {
        self.with_known(settings, reader, token, now, |known| {
            (now < known.claims.end && known.is_bound_to(reader)).then(|| {
                let claims = &mut known.claims;
                if settings.jwt.is_none() {
                    claims.end = claims.end.max(now.saturating_add(settings.token_ttl));
                }
                (claims.caller.clone(), known.principal(reader))
            })
        })
    }

    /// Whether the token's issuer had applied more than `reader` shows: the key or the password
    /// that the token depends on may not be applied here yet.
    pub(crate) fn is_ahead(&self, settings: &AuthSettings, reader: &Reader, token: &str) -> bool {
        let index = if settings.jwt.is_some() {
            let index = |known: &mut Known| Some(known.claims.binding.as_ref()?.index);
            self.with_known(settings, reader, token, now(), index)
        } else {
            token.split_once('.').and_then(|(_, index)| index.parse().ok())
        };
        index.is_some_and(|index| index > reader.applied().index)
    }

    fn with_known<T>(
        &self,
        settings: &AuthSettings,
        reader: &Reader,
        token: &str,
        now: Duration,
        take: impl FnOnce(&mut Known) -> Option<T>,
    ) -> Option<T> {
        let digest = Sha256::digest(token).into();
        let key = reader.auth().token_key();
        if let Some(known) = self.0.lock().get(&digest).filter(|it| it.key.as_deref() == key) {
            return take(known);
        }
        let claims = match &settings.jwt {
            Some(jwt) => jwt.verify(token, now),
            None => verify_simple(reader, token),
        };
        let claims = claims.filter(|claims| now < claims.end)?;
        let mut known = Known { claims, key: key.map(Box::from), bound_at: None, principal: None };
        let taken = take(&mut known);
        self.0.lock().insert(digest, known);
        taken
    }
}

/// The principal of `caller`; `None` if its login has ended, as by a new password.
pub(crate) fn principal(reader: &Reader, caller: &Caller) -> Option<Principal> {
    let access = reader.access(Some(caller)).ok()?;
    Some(Principal::user(&caller.user, reader.auth().is_enabled() && access.root().is_ok()))
}

/// Whether the cluster's key has to be made before this member can issue a token.
pub(crate) fn lacks_key(settings: &AuthSettings, reader: &Reader) -> bool {
    settings.jwt.as_ref().is_none_or(|jwt| jwt.can_sign()) && reader.auth().token_key().is_none()
}

/// A new token.
pub(crate) fn issue(
    settings: &AuthSettings,
    reader: &Reader,
    caller: &Caller,
    now: Duration,
) -> Result<String, AuthError> {
    if let Some(jwt) = &settings.jwt {
        if !jwt.can_sign() {
            return Err(AuthError::VerifyOnly);
        }
        let tag = binding_tag(reader, &caller.user).ok_or(AuthError::NotEnabled)?;
        let binding = Binding { tag, index: reader.applied().index };
        return jwt.sign(caller, &binding, now).ok_or(AuthError::VerifyOnly);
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

/// The clock for token expiry. All members must share it, so it is the wall clock.
pub(crate) fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn verify_simple(reader: &Reader, token: &str) -> Option<Claims> {
    let (bytes, index) = token.split_once('.')?;
    index.parse::<u64>().ok()?;
    let bytes = BASE64.decode(bytes).ok()?;
    let (mut said, tag) = bytes.split_last_chunk::<32>()?;
    hmac::verify(&key(reader)?, &signed(index, said), tag).ok()?;
    let revision = said.try_get_u64().ok()?;
    let end_ms = said.try_get_u64().ok()?;
    let user = String::from_utf8(said.to_vec()).ok()?;
    Some(Claims {
        caller: Caller { user, revision },
        end: Duration::from_millis(end_ms),
        binding: None,
    })
}

/// `None` without the cluster's key. The signed input of a simple token begins with a digit, so no
/// tag is a valid signature of one.
fn binding_tag(reader: &Reader, user: &str) -> Option<String> {
    let hash = reader.auth().user(user).map_or(&[][..], |user| &user.password);
    Some(BASE64.encode(hmac::sign(&key(reader)?, &signed("binding", hash))))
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
    use quorate_etcd_kv::{Command, Committed, Store, auth::AuthChange};

    use super::*;

    fn cluster(key: &'static str) -> Reader {
        after([AuthChange::TokenKey(key.into())])
    }

    fn after(changes: impl IntoIterator<Item = AuthChange>) -> Reader {
        let mut store = Store::open(Box::new(MemoryEngine::new())).unwrap();
        for (index, change) in (1..).zip(changes) {
            let command = Command::from(change).encode();
            let entry = Committed { index, term: 1, command: Some(&command), reply_bytes_max: 0 };
            store.apply(&[entry], Durability::Relaxed).unwrap();
        }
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

    /// Each state is a history that went on from one backup. None of them has passed the token's
    /// revision, so only the binding can tell them apart.
    #[test]
    fn json_web_token_ends_with_its_history_and_its_password() {
        let jwt =
            crate::auth::Jwt::new("HS256", b"", b"secret", Duration::from_hours(1 << 20)).unwrap();
        let settings = AuthSettings { jwt: Some(jwt.into()), ..AuthSettings::default() };
        let user = |hash: &'static str| quorate_etcd_proto::authpb::User {
            name: "ann".into(),
            password: hash.into(),
            ..quorate_etcd_proto::authpb::User::default()
        };
        let key = |key: &'static str| AuthChange::TokenKey(key.into());
        let history = |changes| after([vec![AuthChange::UserAdd(user("old"))], changes].concat());
        let caller = Caller { user: "ann".into(), revision: 100 };
        let token = issue(&settings, &history(vec![key("one")]), &caller, Duration::ZERO).unwrap();
        let delete = || AuthChange::UserDelete("ann".into());
        for (changes, holds) in [
            (vec![key("one")], true),
            (vec![key("one"), AuthChange::RoleAdd("more".into())], true),
            (vec![], false),
            (vec![key("two")], false),
            (vec![key("two"), AuthChange::UserChangePassword(user("new"))], false),
            (vec![key("one"), AuthChange::UserChangePassword(user("new"))], false),
            (vec![key("one"), delete()], false),
            (vec![key("one"), delete(), AuthChange::UserAdd(user("new"))], false),
        ] {
            let tokens = Tokens::default();
            let reader = history(changes.clone());
            assert_eq!(tokens.is_ahead(&settings, &reader, &token), changes.is_empty());
            assert_eq!(lacks_key(&settings, &reader), changes.is_empty());
            let shown = tokens.caller(&settings, &reader, &token, Duration::ZERO);
            assert_eq!(shown, holds.then(|| caller.clone()), "{changes:?}");
        }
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
    fn token_that_a_member_has_accepted_ends_with_its_key() {
        let tokens = Tokens::default();
        assert_eq!(shown(&tokens, "ours", &token(), 0), Some(ann()));
        assert_eq!(tokens.caller(&<_>::default(), &after([]), &token(), Duration::ZERO), None);
        assert_eq!(shown(&tokens, "next", &token(), 0), None);
    }

    #[test]
    fn a_simple_token_that_was_changed_or_is_of_another_cluster_is_nobodys() {
        let tokens = Tokens::default();
        let token = token();
        assert_eq!(shown(&tokens, "theirs", &token, 0), None);
        for at in 0..token.len() {
            let mut changed = token.clone();
            changed.replace_range(at..=at, if &token[at..=at] == "7" { "8" } else { "7" });
            assert_eq!(shown(&tokens, "ours", &changed, 0), None, "{changed}");
            assert_eq!(shown(&tokens, "ours", &token[..at], 0), None);
        }
    }
}
