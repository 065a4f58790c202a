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
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Method, Request, StatusCode, client::conn::http1, header, http::response::Parts};
use hyper_util::rt::TokioIo;
use quorate_undo::kubernetes::{Manifest, UNDO_MANAGER};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::UnixStream;

const DOING: &str = "call kube-apiserver through kubectl";
const JSON: &str = "application/json";
/// Above kube-apiserver's own limit of a minute, and long enough for a login in a browser.
const CALL_WAIT_MAX: Duration = Duration::from_mins(3);
/// An object has at most 3 MiB, and grows in JSON. Lists are read in pages.
const ANSWER_BYTES_MAX: usize = 32 << 20;
/// So many objects fit an answer even if each has the 256 KiB of annotations that it may have.
const PAGE_ITEMS: usize = 100;
/// How often a call is repeated whose answer has `Retry-After` or the status 429, as in client-go.
const BUSY_RETRIES_MAX: u32 = 10;
/// How often a call is repeated after another status from 500 on.
const FAILURE_RETRIES_MAX: u32 = 4;
/// The pause without `Retry-After`, which doubles with each attempt.
const RETRY_PAUSE_FIRST: Duration = Duration::from_millis(250);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Waits until its input is closed, which even `kill -9` of this command does. Then it ends the
/// proxy, and removes its socket and its directory.
const WATCHDOG: &str = r#"read -r line; kill "$1"; rm -f -- "$2"; rmdir -- "$3""#;

/// A running `kubectl proxy`.
pub(super) struct Proxy {
    process: Child,
    /// Runs [`WATCHDOG`]; `None` on a system without a shell.
    watchdog: Option<Child>,
    socket: PathBuf,
    /// A write has failed in all its attempts, and none has succeeded since. A webhook that is down
    /// fails every object, so the pauses would add up to hours.
    is_failing: AtomicBool,
    _home: TempDir,
}

/// An answer of kube-apiserver: an object, or else a `Status`.
pub(super) struct Reply {
    pub(super) status: StatusCode,
    pub(super) body: Value,
    /// The texts of its `Warning` headers.
    pub(super) warnings: Vec<String>,
}

impl Reply {
    /// The text at a JSON pointer; empty if there is none.
    pub(super) fn text(&self, pointer: &str) -> &str {
        text(&self.body, pointer)
    }

    /// The items of the list at a JSON pointer.
    pub(super) fn items(&self, pointer: &str) -> impl Iterator<Item = &Value> + use<'_> {
        items(&self.body, pointer)
    }

    /// The `resourceVersion` of the object that it holds.
    pub(super) fn version(&self) -> &str {
        self.text("/metadata/resourceVersion")
    }

    /// Itself, or the reason of a failure.
    pub(super) fn succeeded(self) -> Result<Self, String> {
        if self.status.is_success() { Ok(self) } else { Err(self.message()) }
    }

    /// The object that it holds, without what belongs to one life of it.
    pub(super) fn object(&self) -> Result<Manifest, String> {
        Manifest::of(self.body.to_string().as_bytes())
    }

    /// The same as a manifest that replaces the object with this `resourceVersion`.
    pub(super) fn as_replacement(&self, version: &str) -> Result<Value, String> {
        let mut object = self.object()?;
        let owners = object.owners().to_vec();
        object.set_owners(&owners)?;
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
        // The server of a gateway such as Rancher has a path.
        command.arg("--append-server-path");
        if let Some(file) = kubeconfig {
            command.arg("--kubeconfig").arg(file);
        }
        if let Some(server) = server_without_scheme(kubeconfig) {
            command.arg(format!("--server=http://{server}"));
        }
        let started = command.stdout(Stdio::piped()).spawn();
        let process = started.context("start kubectl, which --kubeconfig needs in the PATH")?;
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", WATCHDOG, "sh", &process.id().to_string()]).args([&*socket, home.path()]);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let watchdog = shell.spawn().ok();
        let is_failing = AtomicBool::new(false);
        let mut this = Self { process, watchdog, socket, is_failing, _home: home };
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
        self.call(Method::GET, path, (JSON, Vec::new())).await
    }

    /// One page of the collection at `path`, and the token of the next one. The token of the first
    /// page is empty, and so is that after the last.
    pub(super) async fn page(&self, path: &str, token: &str) -> Result<(Reply, String)> {
        let path = format!("{path}?limit={PAGE_ITEMS}&continue={}", segment(token));
        let page = self.get(&path).await?;
        let next = page.text("/metadata/continue").to_owned();
        Ok((page, next))
    }

    /// Sends a merge patch.
    pub(super) async fn patch(&self, path: &str, patch: &Value) -> Result<Reply> {
        let body = ("application/merge-patch+json", patch.to_string().into_bytes());
        self.call(Method::PATCH, path, body).await
    }

    /// Sends a body of a media type, and repeats that while the server is busy or fails. Every
    /// write of an undo is a creation or names a version, so none takes effect twice. Fails only if
    /// there is no answer of kube-apiserver.
    pub(super) async fn call(
        &self,
        method: Method,
        path: &str,
        body: (&str, Vec<u8>),
    ) -> Result<Reply> {
        let (head, body) = self.send(request(method, path, body, JSON)?).await?;
        let mut parsed = serde_json::from_slice(&body).ok();
        if parsed.is_none() && head.status != StatusCode::NOT_FOUND {
            let text = String::from_utf8_lossy(&body);
            let message = format!("{path}: {} {}", head.status, text.trim().escape_debug());
            // The proxy and gateways fail in plain text, but so does a group whose server is down.
            ensure!(!head.status.is_success() && self.is_answered().await?, "{DOING}: {message}");
            parsed = Some(json!({ "message": message }));
        }
        // A warning is a code, an agent and a quoted text.
        let warnings =
            head.headers.get_all(header::WARNING).iter().filter_map(|it| {
                serde_json::from_str(it.to_str().ok()?.splitn(3, ' ').nth(2)?).ok()
            });
        Ok(Reply {
            status: head.status,
            body: parsed.unwrap_or_default(),
            warnings: warnings.collect(),
        })
    }

    /// Whether kube-apiserver itself answers.
    async fn is_answered(&self) -> Result<bool> {
        let (_, body) =
            self.send(request(Method::GET, "/version", (JSON, Vec::new()), JSON)?).await?;
        Ok(serde_json::from_slice::<Value>(&body).is_ok())
    }

    /// The body of a successful answer in protobuf.
    pub(super) async fn call_for_protobuf(
        &self,
        method: Method,
        path: &str,
        body: (&str, Vec<u8>),
    ) -> Option<Bytes> {
        let request = request(method, path, body, "application/vnd.kubernetes.protobuf").ok()?;
        let (head, body) = self.send(request).await.ok()?;
        head.status.is_success().then_some(body)
    }

    /// Repeats the request while the server is busy or fails.
    async fn send(&self, request: Request<Full<Bytes>>) -> Result<(Parts, Bytes)> {
        let is_write = request.method() != Method::GET;
        let is_failing = is_write && self.is_failing.load(Ordering::Relaxed);
        let mut retries = 0;
        let (head, body) = loop {
            let answer = tokio::time::timeout(CALL_WAIT_MAX, self.exchange(request.clone())).await;
            let (head, body) = answer.map_err(anyhow::Error::from).flatten().context(DOING)?;
            let asked = head.headers.get(header::RETRY_AFTER);
            let asked = asked.and_then(|it| it.to_str().ok()?.parse().ok());
            match retry_pause(head.status, asked.map(Duration::from_secs), retries, is_failing) {
                Some(pause) => tokio::time::sleep(pause).await,
                None => break (head, body),
            }
            retries += 1;
        };
        if is_write {
            self.is_failing.store(head.status.is_server_error(), Ordering::Relaxed);
        }
        Ok((head, body))
    }

    async fn exchange(&self, request: Request<Full<Bytes>>) -> Result<(Parts, Bytes)> {
        let stream = TokioIo::new(UnixStream::connect(&self.socket).await?);
        let (mut sender, connection) = http1::handshake(stream).await?;
        tokio::spawn(connection);
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
        Ok((head, body.map_err(|error| anyhow!(error))?.to_bytes()))
    }
}

/// The kubeconfig's server, if it has no scheme. kubectl's other commands take that for plain HTTP,
/// but its proxy fails.
fn server_without_scheme(kubeconfig: Option<&Path>) -> Option<String> {
    let listed = std::env::var_os("KUBECONFIG").unwrap_or_default();
    let files =
        kubeconfig.map_or_else(|| std::env::split_paths(&listed).collect(), |it| vec![it.into()]);
    // A pipe can be read only once.
    if files.iter().any(|it: &PathBuf| it.exists() && !it.is_file()) {
        return None;
    }
    let mut view = Command::new("kubectl");
    view.args(["config", "view", "--minify", "--output=jsonpath={.clusters[0].cluster.server}"]);
    if let Some(file) = kubeconfig {
        view.arg("--kubeconfig").arg(file);
    }
    let server = String::from_utf8(view.output().ok()?.stdout).ok()?;
    (!server.is_empty() && !server.contains("://")).then_some(server)
}

fn request(
    method: Method,
    path: &str,
    (media_type, body): (&str, Vec<u8>),
    accepted: &str,
) -> Result<Request<Full<Bytes>>> {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(header::HOST, "localhost")
        .header(header::ACCEPT, accepted)
        .header(header::USER_AGENT, UNDO_MANAGER)
        .header(header::CONTENT_TYPE, media_type);
    Ok(request.body(Full::new(Bytes::from(body)))?)
}

/// The pause before a call is repeated; `None` if its answer is final.
fn retry_pause(
    status: StatusCode,
    asked: Option<Duration>,
    retries: u32,
    is_failing: bool,
) -> Option<Duration> {
    let retries_max = match status.as_u16() {
        429 => BUSY_RETRIES_MAX,
        500.. if asked.is_some() => BUSY_RETRIES_MAX,
        500.. if !is_failing => FAILURE_RETRIES_MAX,
        _ => 0,
    };
    let pause = || asked.unwrap_or(RETRY_PAUSE_FIRST * (1 << retries)).min(RETRY_PAUSE_MAX);
    (retries < retries_max).then(pause)
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // The watchdog ends first, since the proxy's id is free for another process afterwards.
        for process in self.watchdog.iter_mut().chain([&mut self.process]) {
            _ = process.kill();
            _ = process.wait();
        }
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

/// The items of the list at a JSON pointer.
pub(super) fn items<'v>(
    object: &'v Value,
    pointer: &str,
) -> impl Iterator<Item = &'v Value> + use<'v> {
    object.pointer(pointer).and_then(Value::as_array).into_iter().flatten()
}

/// The text at a JSON pointer; empty if there is none.
pub(super) fn text<'v>(object: &'v Value, pointer: &str) -> &'v str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undo_repeats_calls_within_limits() {
        let pauses = |status: u16, asked: Option<u64>, is_failing| {
            let status = StatusCode::from_u16(status).unwrap();
            let pause = |it| retry_pause(status, asked.map(Duration::from_secs), it, is_failing);
            (0..).map_while(pause).map(|it| it.as_millis()).collect::<Vec<_>>()
        };
        assert_eq!(pauses(429, Some(1), true), [1_000; 10]);
        assert_eq!(pauses(503, Some(3_600), true), [30_000; 10]);
        assert_eq!(pauses(500, None, false), [250, 500, 1_000, 2_000]);
        assert_eq!(pauses(429, None, false).len(), 10);
        assert!(pauses(500, None, true).is_empty() && pauses(403, Some(1), false).is_empty());
    }
}
