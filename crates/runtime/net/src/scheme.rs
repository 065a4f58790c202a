//! Whether a peer is dialled under TLS, while a cluster moves between `http` and `https`.
//!
//! A peer listed under `https` is never dialled in the clear. A peer listed under `http` may have
//! moved already: its URL was not updated yet, or this member has not applied the update. So both
//! ways are tried, the likelier one first.

use std::io;

use crate::address::Security::{self, Plain, Tls};

/// Calls `attempt` with each security mode for `address`, as long as `is_other_way` says that the
/// failure suggests the other mode. `likely` is the mode of this member's listeners.
pub(crate) fn dial_by_scheme<T, E>(
    address: &str,
    has_tls: bool,
    likely: Security,
    attempt: impl Fn(Security) -> Result<T, E>,
    is_other_way: impl Fn(&E, Security) -> bool,
) -> Result<T, E> {
    let (first, second) = match (has_tls, Security::of(address), likely) {
        (false, ..) => return attempt(Plain),
        (true, Tls, _) => return attempt(Tls),
        (true, Plain, Tls) => (Tls, Plain),
        (true, Plain, Plain) => (Plain, Tls),
    };
    attempt(first)
        .or_else(|error| if is_other_way(&error, first) { attempt(second) } else { Err(error) })
}

/// Fails if `address` asks for TLS, and the connection would have none.
pub(crate) fn check_scheme(address: &str, has_tls: bool) -> io::Result<()> {
    if has_tls || Security::of(address) == Plain {
        return Ok(());
    }
    Err(io::Error::other(
        "the peer's URL needs TLS, and this member has no usable peer TLS files: restart it with \
         them, or give the peer an http URL",
    ))
}

/// Whether a TLS handshake ended as it does at a plain listener: closed without an alert. A refused
/// certificate or a timeout is no reason to go on in the clear.
pub(crate) fn is_hang_up(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    [UnexpectedEof, ConnectionReset, BrokenPipe].contains(&error.kind())
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{ConnectionReset, InvalidData, TimedOut, UnexpectedEof};

    use super::*;

    #[test]
    fn refused_certificate_or_timeout_never_leads_to_plain_text() {
        for (kind, is_plain) in [
            (UnexpectedEof, true),
            (ConnectionReset, true),
            (InvalidData, false),
            (TimedOut, false),
        ] {
            let attempt = |security| if security == Tls { Err(kind.into()) } else { Ok(()) };
            let dialled = dial_by_scheme("a:1", true, Tls, attempt, |error, _| is_hang_up(error));
            assert_eq!(dialled.is_ok(), is_plain, "{kind}");
        }
    }

    #[test]
    fn only_an_https_peer_needs_tls_files() {
        assert!(check_scheme("https://a:1", false).is_err());
        assert!(check_scheme("https://a:1", true).is_ok() && check_scheme("a:1", false).is_ok());
    }
}
