//! A SIMULATED key manager: the server of ETSI GS QKD 014, with keys of a simulated BB84 link.
//!
//! One process simulates the KMEs of all sites. A caller's SAE id is the common name of its
//! certificate. `store` has the API's rules, and this file its sockets and the link's thread.

pub(crate) mod store;

use std::{convert::Infallible, io, sync::Arc, thread, time::Duration};

use crate::bb84::Bb84Link;
use bytes::Bytes;
use http::{Request, Response, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use quorate_tls::Tls;
use serde_json::json;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Semaphore,
};
use tokio_rustls::TlsAcceptor;

use self::store::{KeyStore, Refusal};
use crate::{SIMULATED, client::KME_BODY_BYTES_MAX};

/// Connections that are served at a time. Others wait.
const CONNECTIONS: usize = 256;
/// A connection carries one request, and is closed after this long.
const CONNECTION_PATIENCE: Duration = Duration::from_secs(5);
/// The simulated source's rate: with it a run takes the time that its pulses would.
const PULSES_PER_SECOND: u64 = 10_000_000;
/// The least time from one run to the next.
const RUN_PAUSE: Duration = Duration::from_millis(200);

/// The keys of a simulated link, and their server.
#[derive(Clone, Debug, Default)]
pub struct SimulatedKme(pub(crate) Arc<Mutex<KeyStore>>);

impl SimulatedKme {
    /// Makes one run of `link`, and stores its key. The photons that it took.
    pub fn distil(&self, link: &mut Bb84Link) -> u64 {
        let run = link.reconcile();
        let key = run.outcome.and_then(|keys| link.amplify(&keys));
        let mut store = self.0.lock();
        let error_rate = format!("{:.3}", run.sampled_error_rate);
        let before = store.last_run;
        store.last_run = Some((run.sampled_error_rate, key.as_ref().err().copied()));
        let is_news = before.is_none_or(|(_, abort)| abort.is_some() != key.is_err());
        match key {
            Ok(sides) => {
                if is_news {
                    tracing::info!(error_rate, "the SIMULATED link gives keys");
                }
                store.add(&sides);
            }
            Err(why) if is_news => tracing::warn!(error_rate, %why, "the SIMULATED link aborts"),
            Err(_) => {}
        }
        run.pulses
    }

    /// Runs `link` whenever the store has room, for ever.
    pub fn keep_filled(&self, mut link: Bb84Link) -> ! {
        loop {
            let is_full = self.0.lock().is_full();
            let pulses = if is_full { 0 } else { self.distil(&mut link) };
            thread::sleep(
                Duration::from_millis(pulses / (PULSES_PER_SECOND / 1000)).max(RUN_PAUSE),
            );
        }
    }

    /// Answers callers whose certificates `tls` trusts, until the future is dropped.
    pub async fn serve(&self, listener: TcpListener, tls: Arc<Tls>) -> io::Result<Infallible> {
        let slots = Arc::new(Semaphore::new(CONNECTIONS));
        loop {
            let slot = Arc::clone(&slots).acquire_owned().await.map_err(io::Error::other)?;
            let (socket, remote) = listener.accept().await?;
            let served = Box::pin(self.clone().converse(socket, Arc::clone(&tls)));
            tokio::spawn(async move {
                if let Ok(Err(error)) = tokio::time::timeout(CONNECTION_PATIENCE, served).await {
                    tracing::warn!(%remote, %error, "a call of the SIMULATED KME failed");
                }
                drop(slot);
            });
        }
    }

    async fn converse(self, socket: TcpStream, tls: Arc<Tls>) -> io::Result<()> {
        let mut config = tls.server().map_err(io::Error::other)?;
        Arc::make_mut(&mut config).alpn_protocols = vec![b"http/1.1".to_vec()];
        socket.set_nodelay(true)?;
        let stream = TlsAcceptor::from(config).accept(socket).await?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let caller = certificate.and_then(quorate_tls::common_name);
        let service = service_fn(move |request| self.clone().respond(caller.clone(), request));
        let served =
            http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
        // A caller that has its answer may hang up at once.
        served
            .await
            .or_else(|error| if error.is_parse() { Err(io::Error::other(error)) } else { Ok(()) })
    }

    async fn respond(
        self,
        caller: Option<String>,
        request: Request<Incoming>,
    ) -> Result<Response<Full<Bytes>>, http::Error> {
        let (head, body) = request.into_parts();
        let answer = match (caller, Limited::new(body, KME_BODY_BYTES_MAX).collect().await) {
            (None, _) => Err(Refusal(401, "the certificate has no common name")),
            (_, Err(_)) => Err(Refusal(400, "the body is too long or incomplete")),
            (Some(caller), Ok(body)) => {
                self.0.lock().answer(&caller, &head.method, &head.uri, &body.to_bytes())
            }
        };
        let (status, body) = match answer {
            Ok(body) => (200, body),
            Err(Refusal(status, why)) => {
                (status, json!({ "message": format!("{SIMULATED}: {why}") }))
            }
        };
        let response = Response::builder().status(status);
        response.header(header::CONTENT_TYPE, "application/json").body(body.to_string().into())
    }
}
