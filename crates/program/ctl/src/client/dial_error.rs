//! Connection failures, described for operators.

use std::{error::Error, io, time::Duration};

use quorate_dial::Target;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The first byte of a TLS alert (RFC 8446, section 5.1).
const TLS_ALERT: u8 = 21;
/// A TLS record with an empty `ClientHello`, which a TLS server answers with an alert.
const EMPTY_CLIENT_HELLO: &[u8] = &[22, 3, 1, 0, 4, 1, 0, 0, 0];
/// A client's preface with an empty `SETTINGS` frame (RFC 9113, section 3.4).
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The way in which a connection failed.
#[derive(Debug)]
pub(crate) enum DialError {
    /// The connection was not accepted, or the TLS handshake failed.
    Failed(String),
    /// The peer accepted the connection and closed it without sending anything.
    Closed,
    /// As [`Self::Closed`], and the peer has shown that it speaks TLS.
    ClosedByTls,
    /// As [`Self::Closed`], and the peer has shown that it speaks HTTP/2 without TLS.
    ClosedByPlain,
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

    /// Looks for evidence that `target` has closed a connection because of TLS. A server that is
    /// stopping closes it in the same way, but answers no further one.
    pub(crate) async fn of_closed(target: Target, timeout: Duration) -> Self {
        let is_secure = target.is_secure();
        let target = target.without_tls();
        if first_byte(&target, EMPTY_CLIENT_HELLO, timeout).await == Some(TLS_ALERT) {
            Self::ClosedByTls
        } else if is_secure && first_byte(&target, HTTP2_PREFACE, timeout).await == Some(0) {
            Self::ClosedByPlain
        } else {
            Self::Closed
        }
    }

    pub(crate) fn text(&self, is_secure: bool) -> String {
        let closed = "the connection was closed before the server spoke";
        match self {
            Self::Failed(cause) => format!("can't connect: {cause}"),
            Self::Closed => "can't connect: the server closed the connection".into(),
            Self::ClosedByPlain => format!("{closed}; it speaks no TLS: http://"),
            Self::ClosedByTls if is_secure => {
                format!("{closed}; it may want a client certificate: --cert and --key")
            }
            Self::ClosedByTls | Self::Foreign(TLS_ALERT) => {
                format!("{closed}; it may speak TLS: --cacert, or https://")
            }
            Self::Foreign(_) => {
                "this is no client port: what answers there does not speak gRPC".into()
            }
        }
    }
}

/// The first byte of the answer to `opening`, on a new connection.
async fn first_byte(target: &Target, opening: &[u8], timeout: Duration) -> Option<u8> {
    let exchange = async {
        let mut stream = target.connect().await?;
        stream.write_all(opening).await?;
        stream.read_u8().await
    };
    tokio::time::timeout(timeout, exchange).await.ok()?.ok()
}

/// The innermost cause. The libraries wrap it in texts such as "transport error".
fn root_cause(error: &(dyn Error + 'static)) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

fn causes<'e>(error: &'e (dyn Error + 'static)) -> impl Iterator<Item = &'e (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}
