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
    stores::BUCKET_ATTEMPTS_MIN,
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
    /// The time for repeating a request whose failure may pass.
    pub(super) retry_time: Duration,
    /// When the first of these attempts failed.
    pub(super) failed: Option<Instant>,
}

impl Exchange {
    /// Whether the last request has failed in a way that may pass.
    pub(super) fn may_pass(&self) -> bool {
        match &self.outcome {
            Some(Ok(answer)) => !answer.status.is_success() && answer.is_transient(),
            Some(Err(failure)) => matches!(failure, Failure::Broken(_)),
            None => false,
        }
    }

    fn is_given_up(&self) -> bool {
        let Some(failed) = self.failed else { return false };
        let has_time = self.may_pass() && failed.elapsed() < self.retry_time;
        self.attempts >= BUCKET_ATTEMPTS_MIN && !has_time
    }
}

pub(super) enum Failure {
    /// The answer is larger than any object.
    TooLarge,
    /// No complete answer has come.
    Broken(String),
    /// The request cannot be sent, and waiting does not help.
    Refused(String),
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
        let failed = |kind, why: &str| Err(HttpError::new_boxed(kind, why.into()));
        let pause = {
            let last = record.lock();
            if last.is_given_up() {
                // The library does not repeat this kind, and the record keeps the real cause.
                return failed(HttpErrorKind::Decode, "the attempts are used up");
            }
            let answer = last.outcome.as_ref().and_then(|it| it.as_ref().ok());
            answer.filter(|it| !it.status.is_success()).and_then(Answer::retry_after)
        };
        if let Some(pause) = pause {
            sleep(pause).await;
        }
        let aimed = self.aim(request.uri_mut());
        let host = request.uri().host().filter(|_| self.is_for_identity).map(str::to_owned);
        {
            let mut exchange = record.lock();
            exchange.identity_host = host;
            exchange.attempts = if exchange.failed.is_some() { exchange.attempts + 1 } else { 1 };
            exchange.outcome = None;
        }
        let outcome = match aimed {
            Ok(()) => self.send(request, &record).await,
            Err(failure) => Err(failure),
        };
        let result = match &outcome {
            Ok(answer) => Ok(for_library(answer)),
            Err(Failure::TooLarge) => failed(HttpErrorKind::Decode, "the answer is too large"),
            // The library repeats this kind, and every request here may be repeated.
            Err(Failure::Broken(why)) => failed(HttpErrorKind::Request, why),
            Err(Failure::Refused(why)) => failed(HttpErrorKind::Decode, why),
        };
        let has_succeeded = outcome.as_ref().is_ok_and(|it| it.status.is_success());
        let mut exchange = record.lock();
        exchange.failed = exchange.failed.or(Some(Instant::now())).filter(|_| !has_succeeded);
        exchange.outcome = Some(outcome);
        result
    }

    fn aim(&self, uri: &mut Uri) -> Result<(), Failure> {
        let Some(metadata) = &self.metadata else { return Ok(()) };
        if uri.scheme() != Some(&Scheme::HTTP) {
            return Err(Failure::Refused("only the metadata service may be asked".into()));
        }
        let mut parts = uri.clone().into_parts();
        parts.authority = Some(metadata.clone());
        *uri = Uri::from_parts(parts).map_err(|error| Failure::Refused(error.to_string()))?;
        Ok(())
    }

    async fn send(
        &self,
        request: HttpRequest,
        record: &Arc<Mutex<Exchange>>,
    ) -> Result<Answer, Failure> {
        // A metadata service answers for the machine that connects, so no proxy may stand between.
        let is_direct = self.is_for_identity && request.uri().scheme() == Some(&Scheme::HTTP);
        let client = self.shared.client(is_direct).map_err(|it| Failure::Refused(causes(&it)))?;
        let (head, body) = request.into_parts();
        let content = body.collect().await.map_err(|error| broken(&error))?.to_bytes();
        let mut request = client.request(head.method, head.uri.to_string()).headers(head.headers);
        if !content.is_empty() {
            request = request.body(Body::wrap(Upload::new(content, Arc::clone(record))));
        }
        // The URL may hold a signature.
        let failed = |error: reqwest::Error| {
            let failure = if is_untrusted(&error) { Failure::Refused } else { Failure::Broken };
            failure(causes(&error.without_url()))
        };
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

/// Whether the server's certificate was refused.
fn is_untrusted(error: &(dyn Error + 'static)) -> bool {
    // An I/O error does not give the error that it wraps as its source.
    let wrapped = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
    matches!(error.downcast_ref(), Some(rustls::Error::InvalidCertificate(_)))
        || wrapped.is_some_and(|it| is_untrusted(it))
        || error.source().is_some_and(is_untrusted)
}

fn causes(error: &(dyn Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
