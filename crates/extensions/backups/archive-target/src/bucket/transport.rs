//! The HTTP client below `object_store`: `reqwest` with the project's TLS, without redirects, and
//! with a bound on every answer.
//!
//! It records each call's last exchange. The library's own errors quote whole answers, which may
//! repeat a signed request, and do not tell a missing object from a missing bucket.

use std::{
    error::Error,
    fmt,
    pin::{Pin, pin},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{
    StatusCode, Uri,
    header::CONTENT_LENGTH,
    uri::{Authority, Scheme},
};
use http_body_util::BodyExt;
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    },
};
use parking_lot::Mutex;
use quorate_tls::{Tls, TlsConfig};
use reqwest::{Body, Client, NoProxy, Proxy, redirect::Policy};
use rustls::ClientConfig;
use tokio::time::{sleep, timeout_at};

use super::{
    location::{BucketLocation, Environment},
    refusal::Answer,
    upload::Upload,
};
use crate::OBJECT_BYTES_MAX;

/// The time for a connection and its handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The silence that ends one attempt, so that a dead connection leaves time for another.
const ATTEMPT_SILENCE_MAX: Duration = Duration::from_secs(20);
pub(super) const SILENT: &str = "the server does not answer in time";

tokio::task_local! {
    /// The record of the call that this task makes.
    pub(super) static EXCHANGE: Arc<Mutex<Exchange>>;
}

/// The last request of a call.
#[derive(Default)]
pub(super) struct Exchange {
    /// The host that was asked for credentials; `None` if the bucket was asked.
    pub(super) identity_host: Option<String>,
    /// The requests since the last one that succeeded.
    pub(super) attempts: usize,
    /// `None` before the first request, and during each.
    pub(super) outcome: Option<Result<Answer, Failure>>,
    /// When a body last moved, in any request of the call.
    pub(super) moved: Option<Instant>,
}

pub(super) enum Failure {
    /// The answer is larger than any object.
    TooLarge,
    /// No complete answer has come.
    Broken(String),
}

#[derive(Clone)]
pub(super) struct Transport {
    shared: Arc<Shared>,
    is_for_identity: bool,
    /// The metadata service, in place of any that the library chooses or falls back to.
    metadata: Option<Authority>,
}

struct Shared {
    tls: Tls,
    proxies: Vec<Proxy>,
    /// They are built again when the file of CAs has changed.
    clients: Mutex<Option<Clients>>,
}

struct Clients {
    tls: Arc<ClientConfig>,
    direct: Client,
    proxied: Client,
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport").finish_non_exhaustive()
    }
}

impl Transport {
    /// `endpoint` is the one that the operator has named, if any. By default it is reached directly,
    /// and a cloud's own through the proxies of the environment.
    pub(super) fn new(
        location: &BucketLocation,
        endpoint: Option<&str>,
        environment: &Environment<'_>,
    ) -> Result<Self, String> {
        let settings = &location.settings;
        if settings.cacert.is_some() && endpoint.is_some_and(|url| !url.starts_with("https:")) {
            let scheme = location.service.scheme();
            return Err(format!(
                "the {scheme}:// target has cacert, but its endpoint is not https://"
            ));
        }
        let config = TlsConfig { trusted_ca_file: settings.cacert.clone(), ..TlsConfig::default() };
        let tls = Tls::open(config).map_err(|error| causes(&error))?;
        let uses_proxy = settings.uses_proxy.unwrap_or(endpoint.is_none());
        let proxies = if uses_proxy { proxies(environment)? } else { Vec::new() };
        let shared = Arc::new(Shared { tls, proxies, clients: Mutex::default() });
        Ok(Self { shared, is_for_identity: false, metadata: None })
    }

    /// The same connections, for requests that fetch credentials.
    pub(super) fn for_identity(&self, metadata: Option<Authority>) -> Self {
        Self { shared: Arc::clone(&self.shared), is_for_identity: true, metadata }
    }

    async fn recorded(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let record = EXCHANGE.try_with(Arc::clone).unwrap_or_default();
        let (pause, attempts) = {
            let last = record.lock();
            match &last.outcome {
                Some(Ok(answer)) if answer.status.is_success() => (None, 0),
                Some(Ok(answer)) => (answer.retry_after(), last.attempts),
                Some(Err(_)) | None => (None, last.attempts),
            }
        };
        if let Some(pause) = pause {
            sleep(pause).await;
        }
        let aimed = self.aim(request.uri_mut());
        let host = request.uri().host().filter(|_| self.is_for_identity).map(str::to_owned);
        let moved = record.lock().moved;
        *record.lock() =
            Exchange { identity_host: host, attempts: attempts + 1, outcome: None, moved };
        let outcome = match aimed {
            Ok(()) => self.send(request, &record).await,
            Err(failure) => Err(failure),
        };
        let failed = |kind, why: &str| Err(HttpError::new_boxed(kind, why.into()));
        let result = match &outcome {
            Ok(answer) => Ok(for_library(answer)),
            Err(Failure::TooLarge) => failed(HttpErrorKind::Decode, "the answer is too large"),
            // The library repeats this kind, and every request here may be repeated.
            Err(Failure::Broken(why)) => failed(HttpErrorKind::Request, why),
        };
        record.lock().outcome = Some(outcome);
        result
    }

    fn aim(&self, uri: &mut Uri) -> Result<(), Failure> {
        let Some(metadata) = &self.metadata else { return Ok(()) };
        if uri.scheme() != Some(&Scheme::HTTP) {
            return Err(Failure::Broken("only the metadata service may be asked".into()));
        }
        let mut parts = uri.clone().into_parts();
        parts.authority = Some(metadata.clone());
        *uri = Uri::from_parts(parts).map_err(|error| Failure::Broken(error.to_string()))?;
        Ok(())
    }

    async fn send(
        &self,
        request: HttpRequest,
        record: &Arc<Mutex<Exchange>>,
    ) -> Result<Answer, Failure> {
        // A metadata service answers for the machine that connects, so no proxy may stand between.
        let is_direct = self.is_for_identity && request.uri().scheme() == Some(&Scheme::HTTP);
        let client = self.shared.client(is_direct).map_err(|it| Failure::Broken(causes(&it)))?;
        let (head, body) = request.into_parts();
        let content = body.collect().await.map_err(|error| broken(&error))?.to_bytes();
        let mut request = client.request(head.method, head.uri.to_string()).headers(head.headers);
        if !content.is_empty() {
            request = request.body(Body::wrap(Upload::new(content, Arc::clone(record))));
        }
        // The URL may hold a signature.
        let failed = |error: reqwest::Error| Failure::Broken(causes(&error.without_url()));
        let response = unless_silent(record, request.send()).await?.map_err(failed)?;
        let (head, mut body) = http::Response::from(response).into_parts();
        let length = head.headers.get(CONTENT_LENGTH).and_then(|it| it.to_str().ok());
        let length: u64 = length.and_then(|it| it.parse().ok()).unwrap_or_default();
        if length > OBJECT_BYTES_MAX {
            return Err(Failure::TooLarge);
        }
        let mut content = Vec::with_capacity(usize::try_from(length).unwrap_or_default());
        record.lock().moved = Some(Instant::now());
        while let Some(frame) = unless_silent(record, body.frame()).await? {
            let data = frame.map_err(failed)?.into_data().unwrap_or_default();
            record.lock().moved = Some(Instant::now());
            if (content.len() + data.len()) as u64 > OBJECT_BYTES_MAX {
                return Err(Failure::TooLarge);
            }
            content.extend_from_slice(&data);
        }
        Ok(Answer { status: head.status, headers: head.headers, body: Bytes::from(content) })
    }
}

/// Waits for `work` as long as the exchange keeps moving.
async fn unless_silent<T>(
    record: &Mutex<Exchange>,
    work: impl Future<Output = T>,
) -> Result<T, Failure> {
    let begun = Instant::now();
    let mut work = pin!(work);
    let end = || record.lock().moved.map_or(begun, |it| it.max(begun)) + ATTEMPT_SILENCE_MAX;
    while end() > Instant::now() {
        if let Ok(done) = timeout_at(end().into(), &mut work).await {
            return Ok(done);
        }
    }
    Err(Failure::Broken(SILENT.into()))
}

impl Shared {
    fn client(&self, is_direct: bool) -> reqwest::Result<Client> {
        let tls = self.tls.client();
        let mut clients = self.clients.lock();
        let current = match clients.take().filter(|clients| Arc::ptr_eq(&clients.tls, &tls)) {
            Some(current) => current,
            None => {
                Clients { direct: build(&tls, &[])?, proxied: build(&tls, &self.proxies)?, tls }
            }
        };
        let current = clients.insert(current);
        Ok(if is_direct { current.direct.clone() } else { current.proxied.clone() })
    }
}

fn build(tls: &ClientConfig, proxies: &[Proxy]) -> reqwest::Result<Client> {
    let mut tls = tls.clone();
    tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    let builder = Client::builder()
        .tls_backend_preconfigured(tls)
        .user_agent(concat!("quorate/", env!("CARGO_PKG_VERSION")))
        .http1_only()
        .redirect(Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .no_proxy();
    proxies.iter().cloned().fold(builder, reqwest::ClientBuilder::proxy).build()
}

/// No error quotes a variable, which may hold a password.
fn proxies(environment: &Environment<'_>) -> Result<Vec<Proxy>, String> {
    let variable = |name: &str| environment(name).or_else(|| environment(&name.to_lowercase()));
    let exceptions = variable("NO_PROXY").and_then(|list| NoProxy::from_string(&list));
    let named = [
        ("HTTPS_PROXY", variable("HTTPS_PROXY").map(Proxy::https)),
        ("HTTP_PROXY", variable("HTTP_PROXY").map(Proxy::http)),
    ];
    let mut proxies = Vec::new();
    for (name, proxy) in named {
        let invalid = |_| format!("{name} is no URL: correct it, or add proxy=none to the target");
        let proxy = proxy.transpose().map_err(invalid)?;
        proxies.extend(proxy.map(|proxy| proxy.no_proxy(exceptions.clone())));
    }
    Ok(proxies)
}

fn for_library(answer: &Answer) -> HttpResponse {
    let mut response = HttpResponse::new(answer.body.clone().into());
    // The library decides by the status alone whether to try again.
    let is_repeated = answer.status.is_client_error() && answer.is_transient();
    *response.status_mut() =
        if is_repeated { StatusCode::SERVICE_UNAVAILABLE } else { answer.status };
    response.headers_mut().clone_from(&answer.headers);
    // It also demands a length, which an answer in chunks lacks.
    response.headers_mut().insert(CONTENT_LENGTH, answer.body.len().into());
    response
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for Transport {
    fn call<'own, 'call>(
        &'own self,
        request: HttpRequest,
    ) -> Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'call>>
    where
        'own: 'call,
        Self: 'call,
    {
        Box::pin(self.recorded(request))
    }
}

/// The library has taken the URL out of the error.
fn broken(error: &HttpError) -> Failure {
    Failure::Broken(error.source().map_or_else(|| error.to_string(), causes))
}

fn causes(error: &(dyn Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
