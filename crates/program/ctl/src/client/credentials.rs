//! The user's credentials: a name and password that are exchanged for tokens, or a given token.

use std::{
    fmt,
    io::{self, IsTerminal, Write},
};

use parking_lot::Mutex;
use quorate_cli_common::CliError;
use quorate_etcd_common::errors::EtcdError;
use quorate_etcd_proto::{etcdserverpb::AuthenticateRequest, grpc::auth_client::AuthClient};
use quorate_text::LineDecoder;
use tonic::{Status, codegen::http::HeaderValue, transport::Channel as Connection};

use super::cause::Cause;
use crate::args::{Global, bad_arguments};

/// The credentials that all connections of a session share.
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
    /// Reads the credentials from the flags. A missing password is asked for with `prompt`.
    pub fn new(global: &Global, prompt: &str) -> Result<Self, CliError> {
        let (mut login, mut token) = (None, Token::Unknown);
        if !global.auth_jwt_token.is_empty() {
            let wrong = || bad_arguments("--auth-jwt-token contains invalid characters");
            token = Token::Given(header(&global.auth_jwt_token).ok_or_else(wrong)?);
        } else if !global.user.is_empty() {
            let (name, password) = match global.user.split_once(':') {
                _ if !global.password.is_empty() => (&*global.user, global.password.clone()),
                Some((name, password)) => (name, password.to_owned()),
                None => (&*global.user, ask_password(prompt)?),
            };
            // As in etcd's client, a user without a password is identified by certificate, if at
            // all.
            login = (!name.is_empty() && !password.is_empty())
                .then(|| AuthenticateRequest { name: name.to_owned(), password });
        }
        Ok(Self { login, token: Mutex::new(token), authenticating: tokio::sync::Mutex::new(()) })
    }

    /// Anonymous credentials.
    pub(crate) fn none() -> Self {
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
    match AuthClient::new(connection).authenticate(login).await {
        Ok(answer) => header(&answer.get_ref().token)
            .map(Token::Given)
            .ok_or_else(|| Status::internal("the server's token contains invalid characters")),
        Err(refusal) if Cause::of(&refusal) == Cause::Etcd(EtcdError::AuthNotEnabled) => {
            Ok(Token::NotNeeded)
        }
        // The call itself gets the same error, and then fails over.
        Err(refusal) if Cause::of(&refusal) == Cause::WrongMember => Ok(Token::Unknown),
        // It has no users yet, and tells its status to anybody.
        Err(refusal) if super::cause::is_standby_loading(&refusal) => Ok(Token::Unknown),
        Err(refusal) => Err(refusal),
    }
}

fn header(token: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_str(token).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// Reads one line of standard input, without echo on a terminal.
pub(crate) fn ask_password(prompt: &str) -> io::Result<String> {
    // The prompt goes to standard output, where programs that drive etcdctl expect it.
    let mut out = io::stdout();
    write!(out, "{prompt}")?;
    out.flush()?;
    if io::stdin().is_terminal() {
        return rpassword::read_password();
    }
    let password = input_line()?;
    writeln!(out)?;
    Ok(password)
}

/// Reads one line of standard input, without its terminator.
pub(crate) fn input_line() -> io::Result<String> {
    static DECODER: Mutex<LineDecoder> = Mutex::new(LineDecoder::new());
    let line = DECODER.lock().next_line(&mut io::stdin().lock())?.unwrap_or_default();
    String::from_utf8(line).map_err(|_| io::Error::other("standard input is not UTF-8"))
}
