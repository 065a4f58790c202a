//! A user's credentials: a name and password that are exchanged for tokens, or a given token.

use std::fmt;

use http::HeaderValue;
use parking_lot::Mutex;
use prost::Message;
use quorate_etcd_common::{cause_tag::CauseTag, errors::EtcdError};
use quorate_etcd_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use tonic::{Status, transport::Channel as Connection};

use crate::{Call, Cause, Unary, cause, decode};

/// The credentials that all connections to a cluster share.
pub struct Credentials {
    login: Option<AuthenticateRequest>,
    token: Mutex<Token>,
    /// Held during authentication. A password check is slow by design, and one token serves all
    /// waiting calls.
    authenticating: tokio::sync::Mutex<()>,
}

#[derive(Clone)]
enum Token {
    Unknown,
    NotNeeded,
    Given(HeaderValue),
}

impl Credentials {
    /// A name and password. As in etcd's client, a user without a password is identified by
    /// certificate, if at all.
    pub fn with_password(name: String, password: String) -> Self {
        let is_whole = !name.is_empty() && !password.is_empty();
        Self { login: is_whole.then_some(AuthenticateRequest { name, password }), ..Self::none() }
    }

    /// A token, unless it has characters that no header may have.
    pub fn with_token(token: &str) -> Option<Self> {
        Some(Self { token: Mutex::new(Token::Given(header(token)?)), ..Self::none() })
    }

    /// Anonymous credentials.
    pub fn none() -> Self {
        Self {
            login: None,
            token: Mutex::new(Token::Unknown),
            authenticating: tokio::sync::Mutex::new(()),
        }
    }

    /// The same login without its cached token. A token that the user gave is kept.
    #[must_use]
    pub fn for_other_cluster(&self) -> Self {
        let token = if self.login.is_some() { Token::Unknown } else { self.token.lock().clone() };
        Self { login: self.login.clone(), token: Mutex::new(token), ..Self::none() }
    }

    /// The token to send, if any. Authenticates on `connection` if none is cached.
    pub async fn token(&self, connection: Connection) -> Result<Option<HeaderValue>, Status> {
        let _guard = self.authenticating.lock().await;
        let mut token = self.token.lock().clone();
        if let (Token::Unknown, Some(login)) = (&token, &self.login) {
            token = authenticate(connection, login.clone()).await?;
            *self.token.lock() = token.clone();
        }
        Ok(match token {
            Token::Given(token) => Some(token),
            Token::Unknown | Token::NotNeeded => None,
        })
    }

    /// Makes the next call authenticate again. Returns false if there is no password to do so.
    pub fn forget_token(&self) -> bool {
        if self.login.is_some() {
            *self.token.lock() = Token::Unknown;
        }
        self.login.is_some()
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

async fn authenticate(connection: Connection, login: AuthenticateRequest) -> Result<Token, Status> {
    let call = Call::new(AuthenticateRequest::PATH);
    match call.unary(Box::new(connection), login.encode_to_vec().into()).await {
        Ok(answer) => header(&decode::<AuthenticateResponse>(answer)?.token)
            .map(Token::Given)
            .ok_or_else(|| Status::internal("the server's token contains invalid characters")),
        Err(refusal) if Cause::of(&refusal) == Cause::Etcd(EtcdError::AuthNotEnabled) => {
            Ok(Token::NotNeeded)
        }
        // The call itself gets the same error, and then fails over.
        Err(refusal) if Cause::of(&refusal) == Cause::WrongMember => Ok(Token::Unknown),
        // It has no users yet, and tells its status to anybody.
        Err(refusal) if cause::tag(&refusal) == Some(CauseTag::StandbyLoading) => {
            Ok(Token::Unknown)
        }
        Err(refusal) => Err(refusal),
    }
}

fn header(token: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_str(token).ok()?;
    value.set_sensitive(true);
    Some(value)
}
