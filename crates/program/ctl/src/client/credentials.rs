//! Who the user is: a name and a password that are exchanged for tokens, or a token that was given.

use std::{
    fmt,
    io::{self, IsTerminal, Write},
};

use parking_lot::Mutex;
use quorate_cli_common::CliError;
use quorate_etcd_proto::{etcdserverpb::AuthenticateRequest, grpc::auth_client::AuthClient};
use quorate_text::LineDecoder;
use tonic::{Status, codegen::http::HeaderValue, transport::Channel as Connection};

use super::channel::is_wrong_member;
use crate::args::{Global, bad_arguments};

/// What all connections of a session show.
pub(crate) struct Credentials {
    login: Option<AuthenticateRequest>,
    token: Mutex<Token>,
    /// Held while a token is asked for: checking a password is slow on purpose, and one answer serves all who wait.
    asking: tokio::sync::Mutex<()>,
}

#[derive(Clone)]
enum Token {
    Unknown,
    NotNeeded,
    Given(HeaderValue),
}

impl Credentials {
    /// As the flags say. A password that they lack is asked for with `prompt`.
    pub(crate) fn new(global: &Global, prompt: &str) -> Result<Self, CliError> {
        let (mut login, mut token) = (None, Token::Unknown);
        if !global.auth_jwt_token.is_empty() {
            let wrong = || bad_arguments("--auth-jwt-token has characters that no token has");
            token = Token::Given(header(&global.auth_jwt_token).ok_or_else(wrong)?);
        } else if !global.user.is_empty() {
            let (name, password) = match global.user.split_once(':') {
                _ if !global.password.is_empty() => (&*global.user, global.password.clone()),
                Some((name, password)) => (name, password.to_owned()),
                None => (&*global.user, ask_password(prompt)?),
            };
            // As in etcd's client, a user without a password is known by a certificate or not at all.
            login = (!name.is_empty() && !password.is_empty())
                .then(|| AuthenticateRequest { name: name.to_owned(), password });
        }
        Ok(Self { login, token: Mutex::new(token), asking: tokio::sync::Mutex::new(()) })
    }

    /// Those of nobody.
    pub(crate) fn none() -> Self {
        Self { login: None, token: Mutex::new(Token::Unknown), asking: tokio::sync::Mutex::new(()) }
    }

    /// The token to show, if any; asked for on `connection` if none is known.
    pub(crate) async fn token(
        &self,
        connection: Connection,
    ) -> Result<Option<HeaderValue>, Status> {
        let _asking = self.asking.lock().await;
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

    /// Has the next call ask for a new token. False if there is no password to ask with.
    pub(crate) fn forget_token(&self) -> bool {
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
            .ok_or_else(|| Status::internal("the server's token has characters that no token has")),
        Err(refusal) if refusal.message() == "etcdserver: authentication is not enabled" => {
            Ok(Token::NotNeeded)
        }
        // The call itself is refused likewise, and moves on.
        Err(refusal) if is_wrong_member(&refusal) => Ok(Token::Unknown),
        Err(refusal) => Err(refusal),
    }
}

fn header(token: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_str(token).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// One line of standard input, which a terminal does not show.
pub(crate) fn ask_password(prompt: &str) -> io::Result<String> {
    // On standard output, where programs that drive etcdctl wait for it.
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

/// One line of standard input, without its end.
pub(crate) fn input_line() -> io::Result<String> {
    static DECODER: Mutex<LineDecoder> = Mutex::new(LineDecoder::new());
    let line = DECODER.lock().next_line(&mut io::stdin().lock())?.unwrap_or_default();
    String::from_utf8(line).map_err(|_| io::Error::other("standard input is not UTF-8"))
}
