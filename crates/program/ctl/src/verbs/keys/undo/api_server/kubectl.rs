//! The connection to kube-apiserver: `kubectl proxy`, so that every kind of login works.
//!
//! The proxy lends the user's rights to any process that connects. So it listens on a Unix socket
//! in a directory that only this user can enter, and ends with this command.

use std::{
    fs::Permissions,
    io::{BufRead, BufReader},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Method, Request, StatusCode, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use quorate_undo::kubernetes::Manifest;
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::UnixStream;

/// Above kube-apiserver's own limit of a minute, and long enough for a login in a browser.
const CALL_WAIT_MAX: Duration = Duration::from_mins(3);
/// An object has at most 3 MiB, and grows in JSON.
const ANSWER_BYTES_MAX: usize = 32 << 20;

/// A running `kubectl proxy`.
pub(super) struct Proxy {
    process: Child,
    socket: PathBuf,
    _home: TempDir,
}

/// An answer of kube-apiserver: an object, or else a `Status`.
pub(super) struct Reply {
    pub(super) status: StatusCode,
    pub(super) body: Value,
}

impl Reply {
    /// The text at a JSON pointer; empty if there is none.
    pub(super) fn text(&self, pointer: &str) -> &str {
        self.body.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
    }

    /// The object that it holds, without what belongs to one life of it.
    pub(super) fn object(&self) -> Result<Manifest, String> {
        Manifest::of(self.body.to_string().as_bytes())
    }

    /// The same as a manifest that replaces the object with this `resourceVersion`.
    pub(super) fn as_replacement(&self, version: &str) -> Result<Value, String> {
        let mut object = self.object()?;
        object.take_owners_of(self.body.to_string().as_bytes())?;
        object.expect_version(version)?;
        Ok(object.to_json().unwrap_or_default())
    }

    /// The reason of a failure.
    pub(super) fn message(&self) -> String {
        match self.text("/message") {
            "" => self.status.to_string(),
            message => message.to_owned(),
        }
    }
}

impl Proxy {
    /// Returns once it listens. kubectl keeps the terminal, for its errors and for a login.
    pub(super) async fn start(kubeconfig: Option<&Path>) -> Result<Self> {
        let mut home = tempfile::Builder::new();
        let home = home.prefix("quorate-").permissions(Permissions::from_mode(0o700)).tempdir();
        let home = home.context("make a temporary directory")?;
        let socket = home.path().join("kubectl.sock");
        let fits = std::os::unix::net::SocketAddr::from_pathname(&socket);
        fits.context("TMPDIR is too long for the path of a socket: set it to a shorter one")?;
        let mut command = Command::new("kubectl");
        command.args(["proxy", "--reject-paths=^$", "--unix-socket"]).arg(&socket);
        if let Some(file) = kubeconfig {
            command.arg("--kubeconfig").arg(file);
        }
        let started = command.stdout(Stdio::piped()).spawn();
        let process = started.context("start kubectl, which --kubeconfig needs in the PATH")?;
        let mut this = Self { process, socket, _home: home };
        let mut printed = BufReader::new(this.process.stdout.take().context("read from kubectl")?);
        let first_line = tokio::task::spawn_blocking(move || printed.read_line(&mut String::new()));
        let has_started = first_line.await?.context("read from kubectl")? > 0;
        ensure!(
            has_started,
            "`kubectl proxy` has failed: check the kubeconfig with `kubectl version`"
        );
        Ok(this)
    }

    pub(super) async fn get(&self, path: &str) -> Result<Reply> {
        self.call(Method::GET, path, ("application/json", Vec::new())).await
    }

    /// Sends a body of a media type. Fails only if there is no answer.
    pub(super) async fn call(
        &self,
        method: Method,
        path: &str,
        (media_type, body): (&str, Vec<u8>),
    ) -> Result<Reply> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, "localhost")
            .header(header::ACCEPT, "application/json")
            .header(header::USER_AGENT, "quorate-undo")
            .header(header::CONTENT_TYPE, media_type)
            .body(Full::new(Bytes::from(body)))?;
        let exchange = async {
            let stream = TokioIo::new(UnixStream::connect(&self.socket).await?);
            let (mut sender, connection) = http1::handshake(stream).await?;
            tokio::spawn(connection);
            let (head, body) = sender.send_request(request).await?.into_parts();
            let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
            let body = body.map_err(|error| anyhow!(error))?.to_bytes();
            // The proxy's own failures are plain text, or have no body.
            let parsed = serde_json::from_slice(&body).ok();
            ensure!(
                parsed.is_some() || head.status == StatusCode::NOT_FOUND,
                "{} {}",
                head.status,
                String::from_utf8_lossy(&body).trim().escape_debug()
            );
            Ok(Reply { status: head.status, body: parsed.unwrap_or_default() })
        };
        let answer = tokio::time::timeout(CALL_WAIT_MAX, exchange).await;
        answer.map_err(anyhow::Error::from).flatten().context("call kube-apiserver through kubectl")
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        _ = self.process.kill();
        _ = self.process.wait();
    }
}

/// A name as one segment of a path.
pub(super) fn segment(name: &str) -> String {
    let escaped = |byte: u8| match char::from(byte) {
        c if c.is_ascii_alphanumeric() || "-._:".contains(c) => c.to_string(),
        _ => format!("%{byte:02X}"),
    };
    name.bytes().map(escaped).collect()
}
