//! Stands in for `http.rs` without the feature `http`: no stream is taken for HTTP.

use bytes::Bytes;

use crate::{frame::FrameError, wire::Body};

/// The side that would send an HTTP message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Asks,
    Answers,
}

pub(crate) const TAKEN: &[u8] = b"";
pub(crate) const RECEIPT: &[u8] = b"";

pub(crate) fn begins(_: &[u8]) -> bool {
    false
}

pub(crate) fn lengths(_: &[u8]) -> Result<Option<(usize, u64)>, FrameError> {
    Err(FrameError::Http)
}

pub(crate) fn request<T>(_: &str, _: &T) -> Vec<u8> {
    Vec::new()
}

pub(crate) fn answer<T>(_: bool, _: &T) -> Vec<u8> {
    Vec::new()
}

pub(crate) fn name(_: &Body) -> &'static str {
    ""
}

pub(crate) fn body(_: &[u8]) -> Option<Body> {
    None
}

pub(crate) fn is_json(_: &Bytes) -> bool {
    false
}
