//! Hashes and checks passwords with bcrypt: off the serving threads, a few at a time, and fairly
//! across principals and across the names that log in.

use std::{sync::Arc, time::Instant};

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use quorate_etcd_kv::auth::AuthError;
use quorate_rpc::admission::{Claimant, Principal};
use zeroize::Zeroizing;

use super::Front;
use crate::{
    auth::{
        guesses::Guesser,
        passwords::{PASSWORD_BYTES_MAX, hash_password, internal},
    },
    backend::ServerError,
};

/// The hash to store for a new password. A client may supply a hash instead, in Base64.
pub(crate) async fn hash(
    front: &Front,
    password: String,
    brought: &str,
) -> Result<Bytes, ServerError> {
    let password = Zeroizing::new(password);
    let chars_min = front.settings.auth.password_chars_min;
    if password.chars().count() < chars_min.into() {
        return Err(AuthError::PasswordTooShort(chars_min).into());
    }
    if password.is_empty() && !brought.is_empty() {
        let hash = BASE64_STANDARD.decode(brought).ok().and_then(|it| String::from_utf8(it).ok());
        let hash = hash.filter(|hash| hash.parse::<bcrypt::HashParts>().is_ok());
        return Ok(hash.ok_or(AuthError::NoPasswordUser)?.into());
    }
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(AuthError::PasswordTooLong.into());
    }
    let cost = front.settings.auth.bcrypt_cost;
    aside(front, move || hash_password(password.as_bytes(), cost)).await?
}

/// Checks a password against a hash. Without a hash it fails in the same time, so that timing does
/// not reveal which users exist.
pub(crate) async fn verify_password(
    front: &Front,
    user: &str,
    password: Zeroizing<Vec<u8>>,
    hash: Option<Bytes>,
) -> Result<bool, ServerError> {
    let shared = Arc::clone(&front.authenticator);
    let cost = front.settings.auth.bcrypt_cost;
    let digest = shared.passwords.digest(hash.as_deref().unwrap_or_default(), &password)?;
    let address = front.connection.info.remote.map(|remote| remote.ip().to_canonical());
    let guesser = Guesser::new(address, user, front.settings.limits.failed_logins_max);
    // Many connections that retry one user's old password hold only that user's place in the queue.
    // Whether the name is a user's makes no difference, so the wait does not reveal that.
    let claimed = Claimant { principal: Principal::user(user, false), ..front.client };
    let _own_turn = front.admission.logins.acquire(claimed, 1)?.await;
    // The whole check runs in turn: an earlier answer would let a client that fills the queue try
    // passwords at no cost.
    let verdict = aside(front, move || {
        let check_hash = || {
            let Some(hash) = hash else {
                drop(std::hint::black_box(bcrypt::hash_with_salt(&*password, cost, [0; 16])));
                return false;
            };
            shared.passwords.verify(digest, &hash, &password)
        };
        match guesser {
            Some(guesser) => shared.guesses.judge(guesser, Instant::now(), check_hash),
            None => Some(check_hash()),
        }
    });
    verdict
        .await?
        .ok_or(ServerError::TooManyRequests)
        .inspect_err(|_| front.metrics.hit("failed_logins"))
}

/// The part of a password that bcrypt uses; the whole password is zeroized.
pub(crate) fn significant(password: String) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(Zeroizing::new(password).bytes().take(PASSWORD_BYTES_MAX).collect())
}

/// The turn lasts as long as the work, also when its client has gone.
async fn aside<T: Send + 'static>(
    front: &Front,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ServerError> {
    let turn = front.admission.passwords.acquire(front.client, 1)?.await;
    let work = move || {
        let _turn = turn;
        work()
    };
    tokio::task::spawn_blocking(work).await.map_err(internal)
}
