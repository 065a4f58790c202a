//! The header `traceparent`: version, trace, span and flags in lower-case hexadecimal, with dashes
//! between.

use http::HeaderMap;

/// The version that no header may have.
const VERSION_INVALID: u128 = 0xff;

/// The caller's own span, as its header describes it.
#[derive(Clone, Copy, Debug)]
pub(super) struct TraceParent {
    pub(super) trace_id: u128,
    pub(super) span_id: u64,
    pub(super) is_sampled: bool,
}

impl TraceParent {
    /// A malformed header counts as none. A later version may have further fields.
    pub(super) fn of(metadata: &HeaderMap) -> Option<Self> {
        let mut fields = metadata.get("traceparent")?.to_str().ok()?.split('-');
        let mut next = |digits| number(fields.next()?, digits);
        let version = next(2)?;
        let trace_id = next(32)?;
        let span_id = next(16)?;
        let flags = next(2)?;
        let fits_version = version != VERSION_INVALID && (version > 0 || fields.next().is_none());
        let span_id = u64::try_from(span_id).ok()?;
        let is_valid = fits_version && trace_id != 0 && span_id != 0;
        is_valid.then_some(Self { trace_id, span_id, is_sampled: flags & 1 == 1 })
    }
}

fn number(field: &str, digits: usize) -> Option<u128> {
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let is_whole = field.len() == digits && field.bytes().all(is_digit);
    u128::from_str_radix(field, 16).ok().filter(|_| is_whole)
}
