//! Authentication and authorization of callers.
//!
//! The rules are replicated state ([`quorate_etcd_kv::auth`]). This module has what that state may
//! not: cryptography, clocks and threads. Every call passes `front/gate.rs`, which identifies its
//! caller by token or certificate and checks the permission of its method. Handlers then
//! check key permissions, against the state that they read or before they propose, and the state
//! machine checks again at the command's position in the log. A call that waits, for its message,
//! in a queue or for a lock, is checked again afterwards. Logging in writes nothing to the log, and
//! no password reaches it. Why: `docs/decisions/0021-tokens-are-signed.md`.

pub(crate) mod guesses;
mod jwt;
pub(crate) mod passwords;
mod recent;
pub(crate) mod tokens;

use std::{sync::Arc, time::Duration};

pub use jwt::{Jwt, JwtError};
pub use passwords::{PASSWORD_BYTES_MAX, hash_password};

/// Authentication settings. Names and defaults are etcd's.
#[derive(Clone, Debug)]
pub struct AuthSettings {
    /// With it tokens are JSON web tokens; without, simple ones.
    pub jwt: Option<Arc<Jwt>>,
    /// The lifetime of a simple token at a member where it is not used.
    pub token_ttl: Duration,
    /// The bcrypt cost of a new password: 2 to this power rounds, from 4 to 31.
    pub bcrypt_cost: u32,
    /// The minimum length of a new password, in characters. etcd has no such setting.
    pub password_chars_min: u8,
    /// Whether a caller without a token is identified by its certificate's common name.
    pub client_cert_auth: bool,
    /// With it, the member does not start to serve while authentication is off.
    pub requirement: Option<AuthRequirement>,
}

/// A variable of etcd's container images that asks for authentication.
#[derive(Clone, Debug)]
pub struct AuthRequirement {
    /// Its name, for messages.
    pub variable: &'static str,
    /// The hash of the password with which a new cluster gets `root`.
    pub root_hash: Option<bytes::Bytes>,
}

impl Default for AuthSettings {
    fn default() -> Self {
        Self {
            jwt: None,
            token_ttl: Duration::from_mins(5),
            bcrypt_cost: 10,
            password_chars_min: 0,
            client_cert_auth: false,
            requirement: None,
        }
    }
}

/// A member's authentication state, shared by all callers.
#[derive(Debug, Default)]
pub(crate) struct Authenticator {
    pub(crate) tokens: tokens::Tokens,
    pub(crate) passwords: passwords::Passwords,
    pub(crate) guesses: guesses::Guesses,
}

static ENTROPY: std::sync::OnceLock<fn(&mut [u8])> = std::sync::OnceLock::new();

/// Has `mix` add entropy to the system's in this process's token keys and password salts.
pub fn mix_entropy_with(mix: fn(&mut [u8])) {
    ENTROPY.get_or_init(|| mix);
}

/// Cryptographically secure random bytes.
pub(crate) fn random<const N: usize>() -> Result<[u8; N], crate::backend::ServerError> {
    let mut bytes = [0; N];
    let failed = |_| {
        crate::backend::ServerError::Internal("the system's random number generator failed".into())
    };
    aws_lc_rs::rand::fill(&mut bytes).map_err(failed)?;
    if let Some(mix) = ENTROPY.get() {
        mix(&mut bytes);
    }
    Ok(bytes)
}
