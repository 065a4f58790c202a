//! Compression of frame bodies. Log entries, forwarded proposals and snapshots are mostly text.
//!
//! ```text
//! kind u8 = 11 | length of the body u32 LE | the body as one LZ4 block
//! ```
//!
//! Small bodies use a [dictionary](crate::dictionary) instead, once one is trained. A body is
//! compressed as a whole, and sent uncompressed if that saves less than an eighth. After such a
//! failure the next bodies are skipped, twice as many each time, so incompressible data costs
//! almost nothing. The receiver allocates no more than LZ4 can produce from the bytes received.

use std::sync::Arc;

use bytes::Bytes;

use crate::dictionary::{self, Learner, Packer};

/// The kind of a compressed body.
pub(crate) const COMPRESSED: u8 = 11;
/// The size of the kind and length fields.
const HEAD_BYTES: usize = 5;
/// The largest body that is compressed or decompressed.
const BODY_BYTES_MAX: usize = 64 << 20;
/// LZ4's maximum expansion ratio.
const GROWTH_MAX: usize = 255;
/// The maximum number of consecutive bodies that are skipped.
const SKIPPED_MAX: u32 = 256;
/// The buffer size kept for the next body, in bytes.
const KEPT_BYTES: usize = 64 << 10;

/// Compresses the bodies of one connection.
#[derive(Debug)]
pub(crate) struct Compressor {
    /// Smaller bodies are not compressed, in bytes.
    body_bytes_min: usize,
    /// Trains dictionaries on sent data. `None` if the receiver may not see that data.
    learner: Option<Arc<Learner>>,
    packer: Option<Packer>,
    /// The last body was compressed with the dictionary.
    has_packed: bool,
    plain: Vec<u8>,
    packed: Vec<u8>,
    /// The number of bodies to skip now, and (`skips_next`) after the next failure.
    skips: u32,
    skips_next: u32,
    /// Bytes saved since the counter was last taken.
    pub(crate) saved_bytes: usize,
}

impl Compressor {
    /// A compressor that skips bodies under `body_bytes_min` bytes.
    pub(crate) fn new(body_bytes_min: usize) -> Self {
        let plain = Vec::new();
        let packed = Vec::new();
        let learner = None;
        let packer = None;
        let skips = 0;
        let skips_next = 1;
        let saved_bytes = 0;
        let has_packed = false;
        Self {
            body_bytes_min,
            learner,
            packer,
            has_packed,
            plain,
            packed,
            skips,
            skips_next,
            saved_bytes,
        }
    }

    /// Uses the dictionaries of `learner`.
    pub(crate) fn learning(self, learner: Arc<Learner>) -> Self {
        Self { learner: Some(learner), ..self }
    }

    /// Starts a stream to a new receiver.
    pub(crate) fn begin_stream(&mut self) {
        if let Some(packer) = &mut self.packer {
            packer.forget_receiver();
        }
    }

    /// Compresses the body made of `pieces`; `None` if that does not pay.
    pub(crate) fn pack<'a>(
        &mut self,
        pieces: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Option<&[u8]> {
        let bytes: usize = pieces.clone().map(<[u8]>::len).sum();
        if !(self.body_bytes_min..=BODY_BYTES_MAX).contains(&bytes) {
            return None;
        }
        if self.skips > 0 {
            self.skips -= 1;
            return None;
        }
        self.plain.clear();
        pieces.for_each(|piece| self.plain.extend_from_slice(piece));
        let (length, brought_bytes) = self.compress()?;
        if length - brought_bytes > bytes - bytes / 8 {
            (self.skips, self.skips_next) =
                (self.skips_next, (self.skips_next * 2).min(SKIPPED_MAX));
            return None;
        }
        self.skips_next = 1;
        self.saved_bytes += bytes.saturating_sub(length);
        self.packed.get(..length)
    }

    /// Releases the last compressed body, whether or not it was sent, and shrinks buffers that a
    /// large body has grown.
    pub(crate) fn let_go(&mut self, is_sent: bool) {
        let is_known = is_sent && std::mem::take(&mut self.has_packed);
        if let Some(packer) = self.packer.as_mut().filter(|_| is_known) {
            packer.sent();
        }
        self.plain.clear();
        self.plain.shrink_to(KEPT_BYTES);
        self.packed.truncate(KEPT_BYTES);
        self.packed.shrink_to(KEPT_BYTES);
    }

    /// Compresses `plain` into `packed`. Returns the length, and how much of it is a dictionary.
    fn compress(&mut self) -> Option<(usize, usize)> {
        if let Some(learner) = &self.learner {
            learner.offer(&self.plain);
            Packer::renew(&mut self.packer, learner);
        }
        let is_small = self.plain.len() <= dictionary::BODY_BYTES_MAX;
        self.has_packed = is_small && self.packer.is_some();
        match self.packer.as_mut().filter(|_| is_small) {
            Some(packer) => packer.pack(&self.plain, &mut self.packed),
            None => self.compress_alone().map(|length| (length, 0)),
        }
    }

    /// Writes the header and LZ4 block of `plain` into `packed`, and returns their length.
    fn compress_alone(&mut self) -> Option<usize> {
        let room = HEAD_BYTES + lz4_flex::block::get_maximum_output_size(self.plain.len());
        if self.packed.len() < room {
            self.packed.resize(room, 0);
        }
        let (head, block) = self.packed.split_at_mut_checked(HEAD_BYTES)?;
        let length = u32::try_from(self.plain.len()).ok()?.to_le_bytes();
        let (kind, announced) = head.split_first_mut()?;
        *kind = COMPRESSED;
        announced.copy_from_slice(&length);
        Some(HEAD_BYTES + lz4_flex::block::compress_into(&self.plain, block).ok()?)
    }
}

/// Decompresses a body; `None` if it is malformed.
pub(crate) fn unpack(packed: &[u8]) -> Option<Bytes> {
    let (head, block) = packed.split_first_chunk::<HEAD_BYTES>()?;
    let [_, length @ ..] = head;
    let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
    if length > BODY_BYTES_MAX.min(block.len().saturating_mul(GROWTH_MAX)) {
        return None;
    }
    let mut body = vec![0; length];
    let unpacked = lz4_flex::block::decompress_into(block, &mut body).ok()?;
    (unpacked == length).then(|| body.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(bytes: usize) -> Vec<u8> {
        br#"{"kind":"Pod","name":"web-","ready":true}"#.iter().copied().cycle().take(bytes).collect()
    }

    /// Incompressible bytes.
    fn noise(bytes: usize) -> Vec<u8> {
        let next = |state: &mut u64| {
            *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            Some((*state >> 56) as u8)
        };
        std::iter::successors(Some(()), |()| Some(()))
            .scan(7, |state, ()| next(state))
            .take(bytes)
            .collect()
    }

    fn pack(compressor: &mut Compressor, body: &[u8]) -> Option<Vec<u8>> {
        let (front, back) = body.split_at(body.len() / 3);
        let packed = compressor.pack([front, back].into_iter()).map(<[u8]>::to_vec);
        compressor.let_go(true);
        assert!(compressor.plain.capacity() + compressor.packed.capacity() <= 2 * KEPT_BYTES);
        packed
    }

    #[test]
    fn what_is_packed_is_the_same_again_and_smaller() {
        let mut compressor = Compressor::new(512);
        assert_eq!(pack(&mut compressor, &text(511)), None);
        for bytes in [512, 5_000, 3 << 20, 600] {
            let packed = pack(&mut compressor, &text(bytes)).unwrap();
            assert!(packed.len() < bytes / 2);
            assert_eq!(unpack(&packed).unwrap(), text(bytes));
            assert_eq!(std::mem::take(&mut compressor.saved_bytes), bytes - packed.len());
        }
    }

    #[test]
    fn what_does_not_shrink_is_soon_left_alone() {
        let mut compressor = Compressor::new(1);
        let mut tried = 0;
        for _ in 0..1_000 {
            tried += u32::from(compressor.skips == 0);
            assert_eq!(pack(&mut compressor, &noise(4_000)), None);
        }
        assert!(tried < 16, "{tried}");
        while pack(&mut compressor, &text(4_000)).is_none() {}
        assert_eq!(compressor.skips_next, 1);
    }

    #[test]
    fn nothing_is_reserved_that_can_not_come() {
        let mut packed = pack(&mut Compressor::new(1), &text(5_000)).unwrap();
        for length in [0, 4_999, 5_001, 64 << 20, u32::MAX] {
            packed[1..5].copy_from_slice(&length.to_le_bytes());
            assert_eq!(unpack(&packed), None, "{length}");
        }
        assert!((0..packed.len()).all(|cut| unpack(&packed[..cut]).is_none()));
    }

    #[test]
    fn a_sound_block_that_makes_too_much_is_refused() {
        // One byte, repeated 19 times and 255 more for each of `runs`; then five bytes.
        let packed = |runs: usize| {
            let length = u32::try_from(25 + 255 * runs).unwrap().to_le_bytes();
            [&[COMPRESSED][..], &length, b"\x1fa\x01\0", &vec![255; runs], b"\0\x50aaaaa"].concat()
        };
        assert_eq!(unpack(&packed(1)).unwrap(), vec![b'a'; 280]);
        assert!(unpack(&packed(BODY_BYTES_MAX / 255 + 1)).is_none());
    }
}
