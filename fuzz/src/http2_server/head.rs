//! What a client's header block means, by the decoder of `loona-hpack`.
//!
//! Source: RFC 7541; RFC 9113, 8.2 and 8.3.

use bytes::Bytes;
use http::{
    HeaderName, HeaderValue, Method, Request, Uri,
    uri::{Authority, Parts, PathAndQuery, Scheme},
};
use loona_hpack::{Decoder, decoder::DecoderError};

use crate::service::{Behaviour, describe};

/// The size of a header list that the server announces.
pub(crate) const LIST_BYTES_MAX: usize = 64 << 10;
const OF_HTTP1: [&str; 5] =
    ["connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade"];

pub(crate) type Fields = Vec<(Vec<u8>, Vec<u8>)>;

#[derive(Debug)]
pub(crate) struct Head {
    pub(crate) behaviour: Behaviour,
    pub(crate) description: Bytes,
    pub(crate) mirrored: Vec<HeaderValue>,
    pub(crate) content_length: Option<u64>,
    pub(crate) has_timeout: bool,
    /// Whether it is a gRPC call with another method than `POST`.
    pub(crate) lacks_post: bool,
    /// Whether its method is `HEAD`.
    pub(crate) wants_no_body: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BadHead {
    Malformed,
    TooLarge,
}

/// The fields of a block, up to the limit, and the size of all. `None` if it is invalid.
pub(crate) fn decode(decoder: &mut Decoder<'_>, block: &[u8]) -> Option<(Fields, usize)> {
    let mut fields = Vec::new();
    let mut bytes = 0;
    let decoded = decoder.decode_with_cb(block, |name, value| {
        bytes += name.len() + value.len() + 32;
        if bytes <= LIST_BYTES_MAX + 1024 {
            fields.push((name.into_owned(), value.into_owned()));
        }
    });
    // That decoder lets a table's size change anywhere but at the end. Only the start is right.
    let is_valid = matches!(decoded, Ok(()) | Err(DecoderError::SizeUpdateAtEnd));
    (is_valid && !resizes_after_a_field(block)).then_some((fields, bytes))
}

fn resizes_after_a_field(mut block: &[u8]) -> bool {
    let mut has_field = false;
    while let Some(&first) = block.first() {
        let strings = match first {
            0x20..0x40 if has_field => return true,
            0x20..0x40 => {
                integer(5, &mut block);
                continue;
            }
            0x80.. => {
                integer(7, &mut block);
                0
            }
            // A name that has no index is a string too.
            _ => 2 - integer(if first < 0x40 { 4 } else { 6 }, &mut block).min(1),
        };
        for _ in 0..strings {
            let len = integer(7, &mut block);
            block = &block[len..];
        }
        has_field = true;
    }
    false
}

fn integer(bits: u32, block: &mut &[u8]) -> usize {
    let mut next = || usize::from(*block.split_off_first().expect("the block was decoded"));
    let max = (1 << bits) - 1;
    let mut value = next() & max;
    let mut shift = 0;
    let mut has_more = value == max;
    while has_more {
        let byte = next();
        value += (byte & 0x7f) << shift;
        (has_more, shift) = (byte >= 0x80, shift + 7);
    }
    value
}

impl Head {
    /// `None` if the request is malformed.
    pub(crate) fn of(fields: &Fields) -> Option<Self> {
        let (pseudo, regular) =
            fields.split_at(fields.iter().take_while(|it| it.0.starts_with(b":")).count());
        let named = |name: &str| pseudo.iter().find(|it| it.0 == name.as_bytes()).map(|it| &*it.1);
        let known = [":method", ":scheme", ":path", ":authority"].map(named);
        if known.iter().flatten().count() != pseudo.len() {
            return None;
        }
        let [method, scheme, path, authority] = known;
        let (mut head, ()) = Request::new(()).into_parts();
        head.method = Method::from_bytes(method?).ok().filter(|it| it != Method::CONNECT)?;
        let scheme = Scheme::try_from(scheme?).ok()?;
        let mut uri = Parts::default();
        uri.path_and_query = Some(PathAndQuery::try_from(path.filter(|it| !it.is_empty())?).ok()?);
        if let Some(authority) = authority {
            let authority = Authority::try_from(authority).or("invalid".parse()).ok();
            (uri.scheme, uri.authority) = (Some(scheme), authority);
        }
        head.uri = Uri::from_parts(uri).ok()?;
        for (name, value) in regular {
            let name = HeaderName::from_lowercase(name).ok()?;
            if OF_HTTP1.contains(&name.as_str()) || (name == "te" && value != b"trailers") {
                return None;
            }
            head.headers.append(name, HeaderValue::from_bytes(value).ok()?);
        }
        let mut content_length = None;
        for value in head.headers.get_all("content-length") {
            let is_plain = value.as_bytes().iter().all(u8::is_ascii_digit);
            let is_same = value == head.headers["content-length"];
            content_length =
                Some(value.to_str().ok().filter(|_| is_plain && is_same)?.parse().ok()?);
        }
        let kind = head.headers.get("content-type").map_or(&[][..], HeaderValue::as_bytes);
        let kind = kind.split(|it| b"+;".contains(it)).next();
        let is_grpc = kind == Some(b"application/grpc");
        Some(Self {
            behaviour: Behaviour::of(head.uri.path(), is_grpc),
            lacks_post: is_grpc && head.method != Method::POST,
            description: describe(&head),
            mirrored: head.headers.get_all("x").iter().cloned().collect(),
            content_length,
            has_timeout: head.headers.contains_key("grpc-timeout"),
            wants_no_body: head.method == Method::HEAD,
        })
    }
}
