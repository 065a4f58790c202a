//! Compression dictionaries, trained on a cluster's messages so that small ones shrink too.
//!
//! LZ4 finds only repetition within one body, and small bodies have little. It saves an eighth of
//! an 800-byte JSON value; a dictionary trained on similar values saves four fifths.
//!
//! ```text
//! kind u8 = 15 | length of the body u32 LE | the body as one Zstandard frame, with the connection's dictionary
//! kind u8 = 16 | length of the dictionary u32 LE | the dictionary, from now on | length of the body u32 LE | the body, as above
//! ```
//!
//! Each member trains dictionaries on what it sends, on a separate thread. A connection carries the
//! dictionary that it uses, so nothing is negotiated, stored or versioned. Dictionaries contain
//! fragments of client data, so witnesses, which must hold no data, get none.

use std::{
    collections::BTreeSet,
    fmt, mem,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread,
};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use zstd::bulk::{Compressor, Decompressor};

/// A body for which the receiver has the dictionary.
const KNOWN: u8 = 15;
/// A body that carries a new dictionary.
const NEW: u8 = 16;
/// The size of a trained dictionary, in bytes.
const DICTIONARY_BYTES: usize = 16 << 10;
/// The largest dictionary that is accepted.
const DICTIONARY_BYTES_MAX: usize = 4 * DICTIONARY_BYTES;
/// Larger bodies have enough internal repetition, and LZ4 is faster.
pub(crate) const BODY_BYTES_MAX: usize = 64 << 10;
/// Zstandard's fastest ordinary level.
const LEVEL: i32 = 1;
/// The size of a training set, in bytes.
const TRAINING_BYTES: usize = 1 << 20;
/// The maximum sample from one body, in bytes.
const SAMPLE_BYTES_MAX: usize = 4 << 10;
/// The length of a body's prefix that may differ between receivers.
const OWN_BYTES: usize = 64;
/// The bytes sent between two rounds of training.
const PAUSE_BYTES: u64 = 256 << 20;

/// A dictionary trained on a member's outgoing messages.
#[derive(Debug)]
struct Dictionary {
    number: u64,
    bytes: Vec<u8>,
}

/// Trains the dictionaries of one member.
#[derive(Debug, Default)]
pub(crate) struct Learner {
    newest: RwLock<Option<Arc<Dictionary>>>,
    /// The number of the newest dictionary, or zero.
    number: AtomicU64,
    training: Mutex<TrainingSamples>,
    /// The training set is complete, and sampling is paused.
    is_resting: AtomicBool,
    /// Bytes offered since sampling was paused.
    offered_bytes: AtomicU64,
}

/// A training set of bodies.
#[derive(Debug, Default)]
struct TrainingSamples {
    samples: Vec<u8>,
    sizes: Vec<usize>,
    /// Checksums of the sampled bodies. They remove duplicates, since each body goes to several
    /// members.
    known: BTreeSet<u32>,
}

impl TrainingSamples {
    fn take(&mut self, body: &[u8]) {
        let content = body.get(OWN_BYTES..).unwrap_or(body);
        if self.known.insert(crc32c::crc32c(content)) {
            let sample = body.get(..body.len().min(SAMPLE_BYTES_MAX)).unwrap_or_default();
            self.samples.extend_from_slice(sample);
            self.sizes.push(sample.len());
        }
    }

    /// Trains a dictionary on most samples, and returns it with the held-out rest.
    fn learnt(&self) -> Option<(Vec<u8>, Vec<&[u8]>)> {
        let (known, others) = self.sizes.split_at(self.sizes.len() - self.sizes.len() / 8);
        let (samples, mut rest) = self.samples.split_at_checked(known.iter().sum())?;
        let bytes = zstd::dict::from_continuous(samples, known, DICTIONARY_BYTES).ok()?;
        let others = others.iter().filter_map(|size| rest.split_off(..*size));
        Some((bytes, others.collect()))
    }
}

impl Learner {
    /// Samples a body that is about to be sent. Never blocks.
    pub(crate) fn offer(self: &Arc<Self>, body: &[u8]) {
        if self.is_resting.load(Relaxed) {
            let bytes = u64::try_from(body.len()).unwrap_or(u64::MAX);
            if self.offered_bytes.fetch_add(bytes, Relaxed) >= PAUSE_BYTES {
                self.offered_bytes.store(0, Relaxed);
                self.is_resting.store(false, Relaxed);
            }
            return;
        }
        let Some(mut training) = self.training.try_lock() else { return };
        training.take(body);
        if training.samples.len() >= TRAINING_BYTES {
            self.is_resting.store(true, Relaxed);
            let training = mem::take(&mut *training);
            let learner = Arc::clone(self);
            let learn = move || learner.learn(&training);
            // The thread is short-lived. If it cannot be spawned, a later round of samples tries
            // again.
            let _ = thread::Builder::new().name("peer-dictionary".to_owned()).spawn(learn);
        }
    }

    /// Trains a dictionary, and adopts it if it saves an eighth over the current compression.
    fn learn(&self, training: &TrainingSamples) {
        let Some((bytes, others)) = training.learnt() else { return };
        let size_with = |dictionary: &[u8]| {
            let mut packer = Compressor::with_dictionary(LEVEL, dictionary).ok()?;
            others.iter().map(|body| Some(packer.compress(body).ok()?.len())).sum::<Option<usize>>()
        };
        let newest = self.newest.read().clone();
        let size_now = match &newest {
            Some(newest) => size_with(&newest.bytes),
            None => Some(others.iter().map(|body| lz4_flex::block::compress(body).len()).sum()),
        };
        if let (Some(now), Some(then)) = (size_now, size_with(&bytes))
            && then < now - now / 8
        {
            let number = newest.map_or(0, |newest| newest.number) + 1;
            *self.newest.write() = Some(Arc::new(Dictionary { number, bytes }));
            self.number.store(number, Relaxed);
        }
    }
}

/// Compresses one connection's bodies with a dictionary.
pub(crate) struct Packer {
    dictionary: Arc<Dictionary>,
    compressor: Compressor<'static>,
    /// The receiver has the dictionary.
    is_known: bool,
}

impl fmt::Debug for Packer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Packer")
            .field("number", &self.dictionary.number)
            .field("is_known", &self.is_known)
            .finish_non_exhaustive()
    }
}

impl Packer {
    /// Switches to the newest dictionary, if it has changed.
    pub(crate) fn renew(packer: &mut Option<Self>, learner: &Learner) {
        let number = packer.as_ref().map_or(0, |packer| packer.dictionary.number);
        if learner.number.load(Relaxed) == number {
            return;
        }
        if let Some(dictionary) = learner.newest.read().clone()
            && let Ok(compressor) = Compressor::with_dictionary(LEVEL, &dictionary.bytes)
        {
            *packer = Some(Self { dictionary, compressor, is_known: false });
        }
    }

    /// Compresses a body into `packed`, growing it as needed. Returns the length, and how much of
    /// it is the dictionary.
    pub(crate) fn pack(&mut self, body: &[u8], packed: &mut Vec<u8>) -> Option<(usize, usize)> {
        packed.clear();
        if self.is_known {
            packed.push(KNOWN);
        } else {
            packed.push(NEW);
            packed.extend_from_slice(&length_of(&self.dictionary.bytes)?);
            packed.extend_from_slice(&self.dictionary.bytes);
        }
        let brought_bytes = packed.len() - 1;
        packed.extend_from_slice(&length_of(body)?);
        let head = packed.len();
        packed.resize(head + zstd::zstd_safe::compress_bound(body.len()), 0);
        let length = self.compressor.compress_to_buffer(body, packed.get_mut(head..)?).ok()?;
        Some((head + length, brought_bytes))
    }

    /// Records that the last body, and so the dictionary, was sent.
    pub(crate) fn sent(&mut self) {
        self.is_known = true;
    }

    /// Resets for a new connection, whose receiver has no dictionary.
    pub(crate) fn forget_receiver(&mut self) {
        self.is_known = false;
    }
}

fn length_of(bytes: &[u8]) -> Option<[u8; 4]> {
    u32::try_from(bytes.len()).ok().map(u32::to_le_bytes)
}

/// Decompresses one connection's bodies.
#[derive(Default)]
pub(crate) struct Unpacker {
    decompressor: Option<Decompressor<'static>>,
}

impl Unpacker {
    /// Decompresses a body that uses a dictionary; `None` if the frame is of another kind.
    ///
    /// # Errors
    /// The body is malformed.
    pub(crate) fn unpack(&mut self, frame: &Bytes) -> Option<Result<Bytes, ()>> {
        let (kind, rest) = frame.split_first()?;
        match *kind {
            KNOWN => Some(self.body(rest).ok_or(())),
            NEW => Some(self.learn(rest).and_then(|rest| self.body(rest)).ok_or(())),
            _ => None,
        }
    }

    /// Loads the dictionary at the start of `bytes`, and returns the rest.
    fn learn<'a>(&mut self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let (length, rest) = split_length(bytes)?;
        let (dictionary, rest) = rest.split_at_checked(length)?;
        if length > DICTIONARY_BYTES_MAX {
            return None;
        }
        self.decompressor = Some(Decompressor::with_dictionary(dictionary).ok()?);
        Some(rest)
    }

    fn body(&mut self, bytes: &[u8]) -> Option<Bytes> {
        let (length, packed) = split_length(bytes)?;
        if length > BODY_BYTES_MAX {
            return None;
        }
        let body = self.decompressor.as_mut()?.decompress(packed, length).ok()?;
        (body.len() == length).then(|| body.into())
    }
}

fn split_length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    Some((usize::try_from(u32::from_le_bytes(*length)).ok()?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(number: u64) -> Vec<u8> {
        let id = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let phase = ["Running", "Pending", "Failed"][usize::try_from(id % 3).unwrap()];
        format!(
            r#"{{"kind":"Pod","metadata":{{"name":"web-{id:x}","namespace":"ns-{}","uid":"{:x}"}},"spec":{{"restartPolicy":"Always"}},"status":{{"phase":"{phase}","hostIP":"10.0.{}.{}"}}}}"#,
            id % 7,
            id.rotate_left(17) ^ number,
            id % 251,
            id % 13
        )
        .into_bytes()
    }

    fn taught() -> Arc<Learner> {
        let learner = Arc::new(Learner::default());
        let mut training = TrainingSamples::default();
        (0..4000).for_each(|number| training.take(&body(number)));
        learner.learn(&training);
        learner
    }

    #[test]
    fn small_bodies_shrink_and_come_out_the_same() {
        let learner = taught();
        let mut packer = None;
        Packer::renew(&mut packer, &learner);
        let mut packer = packer.expect("a dictionary is worth it");
        let mut unpacker = Unpacker::default();
        for number in 10_000..10_100 {
            let body = body(number);
            let mut packed = Vec::new();
            let (length, brought) = packer.pack(&body, &mut packed).unwrap();
            packer.sent();
            assert!((brought > 0) == (number == 10_000) && length - brought < body.len() / 2);
            packed.truncate(length);
            assert_eq!(unpacker.unpack(&packed.into()), Some(Ok(body.into())));
        }
        packer.forget_receiver();
        let mut packed = Vec::new();
        let (length, _) = packer.pack(&body(1), &mut packed).unwrap();
        packed.truncate(length);
        assert_eq!(Unpacker::default().unpack(&packed.into()), Some(Ok(body(1).into())));
    }

    #[test]
    fn what_is_broken_is_an_error_and_reserves_nothing() {
        let learner = taught();
        let mut packer = None;
        Packer::renew(&mut packer, &learner);
        let mut packed = Vec::new();
        let (length, brought) = packer.unwrap().pack(&body(1), &mut packed).unwrap();
        packed.truncate(length);
        for cut in (1..length).step_by(97).chain([length - 1]) {
            let cut = Bytes::copy_from_slice(&packed[..cut]);
            assert_eq!(Unpacker::default().unpack(&cut), Some(Err(())));
        }
        let without = [&[KNOWN], &packed[1 + brought..]].concat();
        assert_eq!(Unpacker::default().unpack(&without.into()), Some(Err(())), "no dictionary yet");
        packed[1 + brought..][..4].copy_from_slice(&u32::MAX.to_le_bytes());
        assert_eq!(Unpacker::default().unpack(&packed.into()), Some(Err(())));
        assert_eq!(Unpacker::default().unpack(&Bytes::from_static(&[3, 1])), None);
    }

    #[test]
    fn a_dictionary_that_helps_little_is_not_taken() {
        let learner = taught();
        let mut training = TrainingSamples::default();
        (4000..8000).for_each(|number| training.take(&body(number)));
        learner.learn(&training);
        assert_eq!(learner.number.load(Relaxed), 1);
    }
}
