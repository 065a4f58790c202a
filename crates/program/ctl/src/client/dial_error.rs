//! Why an endpoint gives no connection, in an operator's words.

use std::{error::Error, io};

use tokio_rustls::rustls::{self, AlertDescription};
use tonic::transport::Uri;

/// The first byte of a TLS alert (RFC 8446, section 5.1).
const TLS_ALERT: u8 = 21;

/// How a connection failed.
#[derive(Debug)]
pub(crate) enum DialError {
    /// Nobody took it, or TLS failed.
    Failed(String),
    /// Somebody took it, and hung up without a word.
    Closed,
    /// The answer began with this byte, as no frame of settings does.
    Foreign(u8),
}

impl DialError {
    /// What the gRPC library says.
    pub(crate) fn of(error: &(dyn Error + 'static)) -> Self {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        let mut kinds = causes(error).filter_map(|it| it.downcast_ref().map(io::Error::kind));
        if kinds.any(|kind| [BrokenPipe, ConnectionReset, UnexpectedEof].contains(&kind)) {
            return Self::Closed;
        }
        Self::Failed(root_cause(error))
    }

    pub(crate) fn text(&self, is_secure: bool) -> String {
        let closed = "the connection was closed before the server spoke";
        match self {
            Self::Failed(cause) => format!("can't connect: {cause}"),
            Self::Closed if is_secure => format!(
                "{closed}; it may want a client certificate: --cert and --key; or no TLS: http://"
            ),
            Self::Closed | Self::Foreign(TLS_ALERT) => {
                format!("{closed}; it may speak TLS: --cacert, or https://")
            }
            Self::Foreign(_) => {
                "this is no client port: what answers there does not speak gRPC".into()
            }
        }
    }
}

/// What to say if `error` is the alert by which a member refuses a classical certificate.
pub(super) fn policy_refusal(error: &io::Error) -> Option<String> {
    let error = error.get_ref()?.downcast_ref()?;
    matches!(error, rustls::Error::AlertReceived(AlertDescription::AccessDenied))
        .then(|| quorate_tls::explained(error))
}

/// The libraries wrap it in words such as "transport error".
pub(crate) fn root_cause(error: &(dyn Error + 'static)) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

fn causes<'e>(error: &'e (dyn Error + 'static)) -> impl Iterator<Item = &'e (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// `HOST:PORT` as a URI. The library would take a port that it can't read for none, and dial another.
pub(crate) fn uri(address: &str, default_port: Option<u16>) -> Result<Uri, String> {
    let bad = |why: &str| format!("not a valid endpoint: {why}");
    let uri =
        Uri::try_from(format!("http://{address}")).map_err(|error| bad(&error.to_string()))?;
    let (host, authority) =
        (uri.host().unwrap_or_default(), uri.authority().map_or("", |it| it.as_str()));
    match (uri.port_u16(), authority.strip_prefix(&format!("{host}:")), default_port) {
        (Some(1..), ..) => Ok(uri.clone()),
        (_, Some(port), _) => Err(bad(&format!("port {port:?} is no number from 1 to 65535"))),
        (_, None, Some(port)) => self::uri(&format!("{host}:{port}"), None),
        (_, None, None) => Err(bad("it has no port")),
    }
}
