//! Connection failures, described for operators.

use std::{error::Error, io};

/// The first byte of a TLS alert (RFC 8446, section 5.1).
const TLS_ALERT: u8 = 21;

/// The way in which a connection failed.
#[derive(Debug)]
pub(crate) enum DialError {
    /// The connection was not accepted, or the TLS handshake failed.
    Failed(String),
    /// The peer accepted the connection and closed it without sending anything.
    Closed,
    /// The peer's first byte, which cannot start a `SETTINGS` frame.
    Foreign(u8),
}

impl DialError {
    /// Classifies an error of the gRPC library.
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

/// The innermost cause. The libraries wrap it in texts such as "transport error".
fn root_cause(error: &(dyn Error + 'static)) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

fn causes<'e>(error: &'e (dyn Error + 'static)) -> impl Iterator<Item = &'e (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}
