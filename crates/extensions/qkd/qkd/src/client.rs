//! The client of ETSI GS QKD 014 V1.1.1: JSON over HTTPS, with certificates on both sides.

use std::{
    fmt, io,
    str::FromStr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use http::{Method, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use quorate_dial::Target;
use quorate_tls::Tls;
use serde_json::{Value, json};
use tokio_rustls::rustls::{self, CertificateError};
use zeroize::Zeroizing;

use crate::{
    SIMULATED, SaeId,
    ids::is_key_id,
    supply::{KME_KEY_BITS_MAX, KME_KEY_BITS_MIN},
};

/// The timeout of a request, including its connection.
const KME_PATIENCE: Duration = Duration::from_secs(2);
/// The size of a body, of a request or of an answer.
pub(crate) const KME_BODY_BYTES_MAX: usize = 64 << 10;
/// The least key material that one offer puts into a link.
pub(crate) const KEY_BYTES: usize = 32;

/// `https://HOST[:PORT][/PREFIX]`, to which `/api/v1/keys/…` is added.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KmeUrl {
    authority: String,
    prefix: String,
}

impl FromStr for KmeUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let uri: Uri = text.parse().ok().filter(|_| !text.contains(['@', '?', '#']))?;
            let authority = uri.authority().filter(|_| uri.scheme_str() == Some("https"))?;
            let has_valid_port =
                authority.as_str() == authority.host() || authority.port().is_some();
            has_valid_port.then(|| Self {
                authority: authority.to_string(),
                prefix: uri.path().trim_end_matches('/').to_owned(),
            })
        };
        parse().ok_or_else(|| "expected https://HOST:PORT".to_owned())
    }
}

/// The reason why a KME returned no key.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KmeError {
    /// No answer came.
    #[error("the KME cannot be reached: {0}")]
    Unreachable(String),
    /// It answered with an error.
    #[error("the KME answered {status}: {message:?}")]
    Refused {
        /// That of HTTP.
        status: u16,
        /// The start of its reason.
        message: String,
    },
    /// Its answer breaks the standard.
    #[error("the KME's answer cannot be used: {0}")]
    Malformed(&'static str),
    /// It refused, and its status has no key size that a link can use.
    #[error(
        "{refusal}; it delivers keys of {min} to {max} bits, and must allow a size from \
         {KME_KEY_BITS_MIN} to {KME_KEY_BITS_MAX}"
    )]
    Sizes {
        /// Its answer to the request for a key.
        refusal: Box<Self>,
        /// Its `min_key_size`.
        min: u64,
        /// Its `max_key_size`.
        max: u64,
    },
}

pub(crate) struct QuantumKey {
    pub(crate) id: String,
    pub(crate) bytes: Zeroizing<Vec<u8>>,
}

/// A source of keys. Calls block until the reply arrives.
pub(crate) trait KeyDelivery: fmt::Debug + Send + Sync {
    /// The status of the keys that are shared with `slave`.
    fn status(&self, slave: &SaeId) -> Result<Value, KmeError>;

    /// A new key, which `slave` can then ask for by its id. A KME may ignore the size.
    fn new_key(&self, slave: &SaeId, bits: u64) -> Result<QuantumKey, KmeError>;

    /// The key that `master` was given under this id.
    fn key_with_id(&self, master: &SaeId, id: &str) -> Result<QuantumKey, KmeError>;

    /// Whether any reply has marked its keys as simulated.
    fn is_simulated(&self) -> bool;
}

/// Asks one KME. Each call blocks and has a connection of its own, since calls are rare.
#[derive(Debug)]
pub struct KmeClient {
    url: KmeUrl,
    tls: Arc<Tls>,
    is_simulated: AtomicBool,
}

impl KmeClient {
    /// `tls` has the SAE's certificate, the CA of the KME's, and the KME's id as its
    /// `server_id` (section 5.1). Without an id, the certificate must name the URL's host.
    pub fn new(url: KmeUrl, tls: impl Into<Arc<Tls>>) -> Self {
        Self { url, tls: tls.into(), is_simulated: false.into() }
    }

    /// The method "Get status", for keys that are shared with `slave`.
    pub fn status(&self, slave: &SaeId) -> Result<Value, KmeError> {
        self.call(slave, "status", None)
    }

    fn call(&self, other: &SaeId, method: &str, body: Option<&Value>) -> Result<Value, KmeError> {
        let unreachable = |error: &dyn fmt::Display| KmeError::Unreachable(error.to_string());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| unreachable(&error))?;
        let exchange = Box::pin(self.exchange(format!("{}/{method}", other.in_path()), body));
        let answer = runtime.block_on(async { tokio::time::timeout(KME_PATIENCE, exchange).await });
        // A name may still be being looked up.
        runtime.shutdown_background();
        let answer = answer.map_err(|_| unreachable(&"it does not answer in time"))?;
        let (status, body) = answer.map_err(|error| unreachable(&causes(&*error)))?;
        let value: Option<Value> = serde_json::from_slice(&body).ok();
        let text = |path| value.as_ref()?.pointer(path)?.as_str();
        let sources = ["/status_extension/source", "/key_container_extension/source", "/message"];
        let is_simulated = sources.into_iter().filter_map(text).any(|it| it.starts_with(SIMULATED));
        if is_simulated && !self.is_simulated.swap(true, Relaxed) {
            tracing::warn!("the KME is SIMULATED: its keys add no security");
        }
        if status != StatusCode::OK {
            let message = text("/message").unwrap_or_default().chars().take(200).collect();
            return Err(KmeError::Refused { status: status.as_u16(), message });
        }
        value.ok_or(KmeError::Malformed("it is not JSON"))
    }

    async fn exchange(
        &self,
        path: String,
        body: Option<&Value>,
    ) -> Result<(StatusCode, Bytes), Box<dyn std::error::Error + Send + Sync>> {
        let KmeUrl { authority, prefix } = &self.url;
        let target = Target::parse(&format!("https://{authority}"), Some(&self.tls))?;
        let stream = target.http1_only().connect().await?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let request = Request::builder()
            .method(if body.is_some() { Method::POST } else { Method::GET })
            .uri(format!("{prefix}/api/v1/keys/{path}"))
            .header(header::HOST, authority)
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(body.map_or_default(Value::to_string))))?;
        let (head, body) = sender.send_request(request).await?.into_parts();
        Ok((head.status, Limited::new(body, KME_BODY_BYTES_MAX).collect().await?.to_bytes()))
    }
}

impl KeyDelivery for KmeClient {
    fn status(&self, slave: &SaeId) -> Result<Value, KmeError> {
        Self::status(self, slave)
    }

    fn new_key(&self, slave: &SaeId, bits: u64) -> Result<QuantumKey, KmeError> {
        key_in(&self.call(slave, "enc_keys", Some(&json!({ "number": 1, "size": bits })))?)
    }

    fn key_with_id(&self, master: &SaeId, id: &str) -> Result<QuantumKey, KmeError> {
        let request = json!({ "key_IDs": [{ "key_ID": id }] });
        let key = key_in(&self.call(master, "dec_keys", Some(&request))?)?;
        (key.id == id).then_some(key).ok_or(KmeError::Malformed("it holds another key"))
    }

    fn is_simulated(&self) -> bool {
        self.is_simulated.load(Relaxed)
    }
}

/// The only key of a key container.
pub(crate) fn key_in(container: &Value) -> Result<QuantumKey, KmeError> {
    let Some([key]) = container.get("keys").and_then(Value::as_array).map(Vec::as_slice) else {
        return Err(KmeError::Malformed("it has no keys, or too many"));
    };
    let parse = || {
        let id = key.get("key_ID")?.as_str().filter(|id| is_key_id(id))?.to_owned();
        let bytes = Zeroizing::new(BASE64.decode(key.get("key")?.as_str()?).ok()?);
        (bytes.len() as u64 * 8 >= KME_KEY_BITS_MIN).then_some(QuantumKey { id, bytes })
    };
    parse().ok_or(KmeError::Malformed("a key lacks its id, or has less than 128 bits"))
}

fn causes(error: &(dyn std::error::Error + 'static)) -> String {
    use CertificateError::{NotValidForName, NotValidForNameContext};
    let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    match inner.and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidCertificate(
            NotValidForName | NotValidForNameContext { .. },
        )) => {
            format!(
                "{error}; to check its id instead, give --qkd-kme-id, or --kme-id to `qkd status`"
            )
        }
        Some(refusal) => quorate_tls::explained(refusal),
        None => {
            let chain = std::iter::successors(Some(error), |error| error.source());
            chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
        }
    }
}
