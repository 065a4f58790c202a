//! Blocking HTTP/1.1 requests to one server, over connections that are kept open.
//!
//! They run on a thread of their own, so that a caller may be inside another runtime.

use std::{
    error::Error,
    path::PathBuf,
    sync::{Arc, mpsc},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderValue, Request, Response, Uri, header::HOST};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use quorate_dial::Target;
use quorate_tls::{Tls, TlsConfig};
use tokio::{runtime::Runtime, time::timeout};

use crate::OBJECT_BYTES_MAX;

/// The time for a connection and its handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for an answer to a small request, so that a dead connection leaves time for another
/// attempt. A larger one may need all of the call's time on a slow link.
const HEAD_TIMEOUT: Duration = Duration::from_secs(20);
const SMALL_BODY_BYTES: usize = 1 << 20;

type Connection = SendRequest<Full<Bytes>>;
type AnyError = Box<dyn Error + Send + Sync>;

pub(super) enum Failure {
    /// The response is larger than any object.
    TooLarge,
    /// No complete response has come.
    Broken(String),
}

pub(super) struct Transport {
    server: Target,
    /// At most one for each thread that calls.
    idle: Arc<Mutex<Vec<Connection>>>,
    /// `None` only in the drop.
    runtime: Option<Runtime>,
}

impl Transport {
    /// Without `cacert`, the system's authorities are trusted.
    pub(super) fn new(origin: &str, cacert: Option<PathBuf>) -> Result<Self, String> {
        if cacert.is_some() && !origin.starts_with("https:") {
            return Err("the s3:// target has cacert, but its endpoint is not https://".into());
        }
        let config = TlsConfig { trusted_ca_file: cacert, ..TlsConfig::default() };
        let tls = origin.starts_with("https:").then(|| Tls::open(config).map(Arc::new));
        let tls = tls.transpose().map_err(|error| causes(&error))?;
        let server = Target::parse(origin, tls.as_ref()).map_err(|error| error.to_string())?;
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).thread_name("archive-s3").enable_all().build();
        let runtime = Some(runtime.map_err(|error| format!("start a thread: {error}"))?);
        Ok(Self { server: server.http1_only(), idle: Arc::default(), runtime })
    }

    pub(super) fn send(
        &self,
        request: Request<Bytes>,
        time_max: Duration,
    ) -> Result<Response<Bytes>, Failure> {
        let (server, idle) = (self.server.clone(), Arc::clone(&self.idle));
        let (sender, outcome) = mpsc::channel();
        let work = async move {
            let exchange = Box::pin(exchange(&server, &idle, request));
            drop(sender.send(timeout(time_max, exchange).await));
        };
        drop(self.runtime.as_ref().map(|runtime| runtime.spawn(work)));
        match outcome.recv() {
            Ok(Ok(Ok(response))) => Ok(response),
            Ok(Ok(Err(error))) if error.is::<LengthLimitError>() => Err(Failure::TooLarge),
            Ok(Ok(Err(error))) => Err(Failure::Broken(causes(&*error))),
            Ok(Err(_)) | Err(_) => Err(Failure::Broken(SILENT.into())),
        }
    }
}

const SILENT: &str = "the server does not answer in time";

impl Drop for Transport {
    fn drop(&mut self) {
        // A name may still be being looked up.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

async fn exchange(
    server: &Target,
    idle: &Mutex<Vec<Connection>>,
    request: Request<Bytes>,
) -> Result<Response<Bytes>, AnyError> {
    let (mut head, body) = request.into_parts();
    let host = head.uri.authority().ok_or("the URL has no host")?;
    head.headers.insert(HOST, HeaderValue::from_str(host.as_str())?);
    head.uri = head.uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
    let head_timeout = if body.len() <= SMALL_BODY_BYTES { HEAD_TIMEOUT } else { Duration::MAX };
    let mut connection = connection(server, idle).await?;
    let response = connection.send_request(Request::from_parts(head, Full::new(body)));
    let (head, body) = timeout(head_timeout, response).await.map_err(|_| SILENT)??.into_parts();
    let body = Limited::new(body, usize::try_from(OBJECT_BYTES_MAX)?).collect().await?;
    idle.lock().push(connection);
    Ok(Response::from_parts(head, body.to_bytes()))
}

async fn connection(
    server: &Target,
    idle: &Mutex<Vec<Connection>>,
) -> Result<Connection, AnyError> {
    let next_idle = || idle.lock().pop();
    while let Some(mut connection) = next_idle() {
        if timeout(CONNECT_TIMEOUT, connection.ready()).await.is_ok_and(|ready| ready.is_ok()) {
            return Ok(connection);
        }
    }
    let stream = timeout(CONNECT_TIMEOUT, server.connect()).await.map_err(|_| SILENT)??;
    let (connection, driver) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(driver);
    Ok(connection)
}

fn causes(error: &(dyn Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
