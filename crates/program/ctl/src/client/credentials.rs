//! The user's credentials, from the flags and from standard input.

use std::io::{self, IsTerminal, Write};

use parking_lot::Mutex;
use quorate_cli_common::CliError;
use quorate_etcd_client::Credentials;
use quorate_text::LineDecoder;

use crate::args::{Global, bad_arguments};

/// Reads the credentials from the flags. A missing password is asked for with `prompt`.
pub(crate) fn from_flags(global: &Global, prompt: &str) -> Result<Credentials, CliError> {
    if !global.auth_jwt_token.is_empty() {
        let wrong = || bad_arguments("--auth-jwt-token contains invalid characters");
        return Credentials::with_token(&global.auth_jwt_token).ok_or_else(wrong);
    }
    if global.user.is_empty() {
        return Ok(Credentials::none());
    }
    let (name, password) = match global.user.split_once(':') {
        _ if !global.password.is_empty() => (&*global.user, global.password.clone()),
        Some((name, password)) => (name, password.to_owned()),
        None => (&*global.user, ask_password(prompt)?),
    };
    Ok(Credentials::with_password(name.to_owned(), password))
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
