//! Whether values are handed out as slices of the buffer that they lie in, or as copies.

use bytes::{Bytes, BytesMut};

/// A buffer of [`Copies`] has at most this size, unless one value is larger.
const COPIES_BYTES_MAX: usize = 16 << 10;

/// Whether values of `value_bytes` together may keep a buffer of `buffer_bytes` alive.
pub(crate) fn may_share(value_bytes: usize, buffer_bytes: usize) -> bool {
    value_bytes > buffer_bytes / 3
}

/// `value`, which lies in `buffer`, as a slice if `is_shared` and otherwise as a copy.
pub(crate) fn hand_out(buffer: &Bytes, value: &[u8], is_shared: bool) -> Bytes {
    if is_shared { buffer.slice_ref(value) } else { Bytes::copy_from_slice(value) }
}

/// Copies the values of one lookup side by side, which saves two allocations for each.
///
/// A new buffer is no larger than the values so far, so all buffers take less than three times the
/// values' size.
#[derive(Default)]
pub(crate) struct Copies {
    room: BytesMut,
    copied_bytes: usize,
}

impl Copies {
    /// `value`, which lies in `buffer`, as a slice if `is_shared` and otherwise as a copy.
    #[inline]
    pub(crate) fn unless(&mut self, is_shared: bool, buffer: &Bytes, value: &[u8]) -> Bytes {
        if is_shared { buffer.slice_ref(value) } else { self.of(value) }
    }

    #[inline]
    pub(crate) fn of(&mut self, value: &[u8]) -> Bytes {
        if self.room.capacity() < value.len() {
            let bytes = self.copied_bytes.min(COPIES_BYTES_MAX).max(value.len());
            self.room = BytesMut::with_capacity(bytes);
        }
        self.copied_bytes += value.len();
        self.room.extend_from_slice(value);
        self.room.split().freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_take_at_most_three_times_their_size_and_few_buffers() {
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut copies = Copies::default();
            let mut allocated = 0;
            for nth in 0..100 {
                let bits = random.usize(..16);
                let value = vec![nth; random.usize(..1 << bits)];
                let room = copies.room.capacity();
                assert_eq!(copies.of(&value), value);
                if room < value.len() {
                    let bytes = copies.room.capacity() + value.len();
                    assert!(bytes <= COPIES_BYTES_MAX.max(value.len()));
                    allocated += bytes;
                }
                assert!(allocated <= 3 * copies.copied_bytes, "seed {seed}");
            }
        }
        let mut copies = Copies::default();
        let values: Vec<_> = (0..64).map(|_| copies.of(&[7; 100])).collect();
        assert!(values[32..].is_sorted_by(|a, b| a.as_ptr_range().end == b.as_ptr()));
    }
}
