//! Whether values are handed out as slices of the buffer that they lie in, or as copies.

use bytes::Bytes;

/// Whether values of `value_bytes` together may keep a buffer of `buffer_bytes` alive.
pub(crate) fn may_share(value_bytes: usize, buffer_bytes: usize) -> bool {
    value_bytes > buffer_bytes / 3
}

/// `value`, which lies in `buffer`, as a slice if `is_shared` and otherwise as a copy.
pub(crate) fn hand_out(buffer: &Bytes, value: &[u8], is_shared: bool) -> Bytes {
    if is_shared { buffer.slice_ref(value) } else { Bytes::copy_from_slice(value) }
}
