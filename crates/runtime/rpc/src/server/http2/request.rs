//! From a header block to the head of a request.
//!
//! The calls of a client differ in little but their path and their timeout. So a block is decoded
//! into a flat list without the timeout, and only a list that the connection has not seen lately is
//! checked and turned into a header map. The calls share that map. A block that repeats the one
//! before it is not even decoded.
//!
//! Source: RFC 9113, 8.2 (fields) and 8.3.1 (pseudo-headers).

use std::{collections::VecDeque, sync::Arc, time::Duration};

use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Uri, header,
    uri::{Authority, Parts, PathAndQuery, Scheme},
};

use super::{
    frame::{ConnectionError, Reason},
    hpack::{Decoder, FIELD_OVERHEAD_BYTES},
};
use crate::{grpc::deadline, server::HTTP2_DEBUG};

/// The maximum size of a call's headers, both as sent and as decoded.
pub(super) const HEADER_LIST_BYTES: usize = 64 * 1024;
/// A block is decoded up to this size, so that only its call fails. Two bytes of a block can stand
/// for 4 KiB, so beyond it the connection is closed.
const DECODED_BYTES_MAX: usize = 4 * HEADER_LIST_BYTES;
/// The number of heads that a connection remembers.
const KNOWN_HEADS_MAX: usize = 8;
/// The largest list that is remembered. A signed token fits.
const KNOWN_LIST_BYTES_MAX: usize = 2048;
/// The largest block that is compared with the next. A path and some indices fit.
const REPEATED_BLOCK_BYTES_MAX: usize = 256;
/// The memory that a header takes in a map, on top of its name and value.
const MAPPED_FIELD_BYTES: usize = 128;
/// Replaces an `:authority` that is no URI's, such as the socket's path that Go's clients send.
/// RFC 6761 reserves the name, so no list of allowed hosts has it.
const INVALID_AUTHORITY: &str = "invalid";

/// The head of a request, without its `grpc-timeout`.
#[derive(Debug)]
pub(in crate::server) struct RequestHead {
    pub(in crate::server) method: Method,
    pub(in crate::server) uri: Uri,
    pub(in crate::server) headers: Arc<HeaderMap>,
    /// Whether its content type is gRPC's.
    pub(in crate::server) is_grpc: bool,
    /// Whether the client waits for the status 100 before it sends the body: RFC 9110, 10.1.1.
    pub(super) expects_continue: bool,
    pub(super) content_length: Option<u64>,
    /// The memory that it takes.
    pub(super) bytes: usize,
}

/// The reason why a header block begins no request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BadHead {
    Malformed,
    TooLarge,
}

/// Reads the header blocks of one connection.
#[derive(Debug, Default)]
pub(super) struct HeadReader {
    decoder: Decoder,
    /// The last block's fields. Each has the lengths of its name and value, and then both.
    list: Vec<u8>,
    /// The size of the last block's fields, as the RFC counts it.
    list_bytes: usize,
    timeout: Option<Duration>,
    /// Whether a pseudo-header followed the timeout, which `list` does not show.
    is_misordered: bool,
    /// The last block, if it is small and would be decoded to the same fields again; else empty.
    repeatable: Vec<u8>,
    /// Lists with their heads, oldest first.
    known: VecDeque<(Box<[u8]>, Arc<RequestHead>)>,
}

impl HeadReader {
    /// Decodes a block, and returns the size of its fields. Every block must pass through here,
    /// even one that is ignored: it may change the table.
    pub(super) fn decode(&mut self, block: &[u8]) -> Result<usize, ConnectionError> {
        let Self { decoder, list, list_bytes, timeout, is_misordered, repeatable, .. } = self;
        if !block.is_empty() && block == repeatable.as_slice() {
            return Ok(*list_bytes);
        }
        repeatable.clear();
        list.clear();
        (*list_bytes, *timeout, *is_misordered) = (0, None, false);
        let decoded = decoder.decode(block, |name, value| {
            *list_bytes += name.len() + value.len() + FIELD_OVERHEAD_BYTES;
            *is_misordered |= timeout.is_some() && name.starts_with(b":");
            if timeout.is_none() && name == deadline::TIMEOUT.as_bytes() {
                *timeout = deadline::parse_header(value);
                if timeout.is_some() {
                    return Some(());
                }
            }
            // Within the limit both lengths fit. Beyond it the fields are only counted.
            if *list_bytes <= HEADER_LIST_BYTES
                && let (Ok(name_len), Ok(value_len)) =
                    (name.len().try_into(), value.len().try_into())
            {
                list.extend_from_slice([name_len, value_len].map(u16::to_le_bytes).as_flattened());
                list.extend_from_slice(name);
                list.extend_from_slice(value);
            }
            (*list_bytes <= DECODED_BYTES_MAX).then_some(())
        });
        if *list_bytes > DECODED_BYTES_MAX {
            return Err(ConnectionError::flood("a header list is far too large"));
        }
        decoded.ok_or(ConnectionError::new(Reason::Compression, "a header block is malformed"))?;
        if !decoder.has_changed && block.len() <= REPEATED_BLOCK_BYTES_MAX {
            repeatable.extend_from_slice(block);
        }
        Ok(*list_bytes)
    }

    /// The head and the timeout of the request that the last block begins.
    pub(super) fn head(&mut self) -> Result<(Arc<RequestHead>, Option<Duration>), BadHead> {
        if self.list_bytes > HEADER_LIST_BYTES {
            return Err(BadHead::TooLarge);
        }
        if self.is_misordered {
            return Err(BadHead::Malformed);
        }
        if let Some((_, head)) = self.known.iter().find(|(list, _)| **list == *self.list) {
            return Ok((Arc::clone(head), self.timeout));
        }
        let head = Arc::new(parse(&self.list).ok_or(BadHead::Malformed)?);
        if self.list_bytes <= KNOWN_LIST_BYTES_MAX {
            if self.known.len() == KNOWN_HEADS_MAX {
                self.known.pop_front();
            }
            self.known.push_back((self.list.as_slice().into(), Arc::clone(&head)));
        }
        Ok((head, self.timeout))
    }

    /// Whether the last block has a pseudo-header, and so cannot be trailers.
    pub(super) fn has_pseudo_header(&self) -> bool {
        self.list_bytes <= HEADER_LIST_BYTES
            && fields(&self.list).any(|(name, _)| name.starts_with(b":"))
    }

    /// Frees the room that a large block took. Returns the memory of the remembered heads.
    pub(super) fn release_spare(&mut self) -> usize {
        if self.list.capacity() > 2 * KNOWN_LIST_BYTES_MAX {
            self.list = Vec::new();
            self.repeatable.clear();
        }
        self.known.iter().map(|(list, head)| list.len() + head.bytes).sum()
    }
}

/// Whether a header describes an HTTP/1.1 connection. HTTP/2 forbids those.
pub(super) fn is_of_http1(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        "connection" | "keep-alive" | "proxy-connection" | "transfer-encoding" | "upgrade"
    )
}

/// The names and values in a [list](HeadReader::list).
fn fields(mut list: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || {
        let (&[a, b, c, d], mut rest) = list.split_first_chunk()?;
        let name = rest.split_off(..usize::from(u16::from_le_bytes([a, b])))?;
        let value = rest.split_off(..usize::from(u16::from_le_bytes([c, d])))?;
        list = rest;
        Some((name, value))
    })
}

/// `None` if the request is malformed.
fn parse(list: &[u8]) -> Option<RequestHead> {
    let mut bytes = list.len();
    let [mut method, mut scheme, mut path, mut authority] = [None; 4];
    let mut headers = HeaderMap::new();
    for (name, value) in fields(list) {
        let pseudo = match name {
            b":method" => &mut method,
            b":scheme" => &mut scheme,
            b":path" => &mut path,
            b":authority" => &mut authority,
            // Any other name with a colon is refused here.
            _ => {
                let name = HeaderName::from_lowercase(name).ok()?;
                if is_of_http1(&name) || (name == header::TE && value != b"trailers") {
                    return None;
                }
                headers.try_append(name, HeaderValue::from_bytes(value).ok()?).ok()?;
                bytes += MAPPED_FIELD_BYTES;
                continue;
            }
        };
        if pseudo.replace(value).is_some() || !headers.is_empty() {
            return None;
        }
    }
    let method = Method::from_bytes(method?).ok().filter(|it| it != Method::CONNECT)?;
    let uri = uri(scheme?, authority, path?)?;
    let mut lengths = headers.get_all(header::CONTENT_LENGTH).iter();
    let content_length = match lengths.next() {
        Some(first) if lengths.all(|it| it == first) => Some(digits(first)?),
        Some(_) => return None,
        None => None,
    };
    let is_grpc = headers.get(header::CONTENT_TYPE).is_some_and(|it| is_grpc(it.as_bytes()));
    let expects_continue = (headers.get_all(header::EXPECT).iter())
        .flat_map(|it| it.as_bytes().split(|byte| *byte == b','))
        .any(|it| it.trim_ascii().eq_ignore_ascii_case(b"100-continue"));
    let headers = Arc::new(headers);
    Some(RequestHead { method, uri, headers, is_grpc, expects_continue, content_length, bytes })
}

/// Whether a content type is gRPC's own; gRPC-Web is another protocol.
fn is_grpc(content_type: &[u8]) -> bool {
    let rest = content_type.strip_prefix(b"application/grpc");
    rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

fn uri(scheme: &[u8], authority: Option<&[u8]>, path: &[u8]) -> Option<Uri> {
    let scheme = Scheme::try_from(scheme).ok()?;
    let mut parts = Parts::default();
    parts.path_and_query = Some(PathAndQuery::try_from(path).ok().filter(|_| !path.is_empty())?);
    if let Some(authority) = authority {
        // Worded as by Go's server, since etcd's tests look for this line.
        tracing::trace!(
            target: HTTP2_DEBUG,
            "http2: decoded hpack field header field \":authority\" = {:?}",
            String::from_utf8_lossy(authority)
        );
        let invalid = |_| Authority::from_static(INVALID_AUTHORITY);
        parts.authority = Some(Authority::try_from(authority).unwrap_or_else(invalid));
        parts.scheme = Some(scheme);
    }
    Uri::from_parts(parts).ok()
}

fn digits(value: &HeaderValue) -> Option<u64> {
    value.to_str().ok().filter(|text| !text.starts_with('+'))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_is_known_by_its_content_type() {
        for kind in ["application/grpc", "application/grpc+proto", "application/grpc;charset=x"] {
            assert!(is_grpc(kind.as_bytes()), "{kind}");
        }
        for kind in ["application/grpc-web", "application/json", ""] {
            assert!(!is_grpc(kind.as_bytes()), "{kind}");
        }
    }

    #[test]
    fn repeated_block_means_what_the_table_holds_now() {
        let mut reader = HeadReader::default();
        let mut values = |fields: &[u8]| {
            reader.decode(&[b"\x83\x86\x84", fields].concat()).unwrap();
            let (head, _) = reader.head().unwrap();
            head.headers.values().map(|it| it.to_str().unwrap()).collect::<String>()
        };
        // The newest entry; then also a new one, which is the newest from then on.
        let newest = b"\xbe".as_slice();
        let adding = b"\xbe\x40\x01n\x01b".as_slice();
        assert_eq!(values(b"\x40\x01n\x01a"), "a");
        let seen = [newest, newest, adding, adding, newest, newest].map(values);
        assert_eq!(seen, ["a", "a", "ab", "bb", "b", "b"]);
    }
}
