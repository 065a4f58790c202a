//! The values of objects, made from those that kube-apiserver 1.34.3 stored in etcd: protobuf, with
//! `managedFields`. Each object gets identifiers of its own, and keeps them when it is updated.
//!
//! A file in `samples/` is one stored value. `%0a` is a byte in hexadecimal, and line breaks mean
//! nothing. `<36>` stands for that many bytes of a name, uid, hash, address or time, and `<36=4>`
//! for a repetition of the placeholder with that index.

use std::ops::Range;

use anyhow::{Context, Result};
use bytes::Bytes;
use fastrand::Rng;

pub(super) const LEASE: &str = include_str!("samples/lease.txt");
pub(super) const NODE: &str = include_str!("samples/node.txt");
pub(super) const EVENT: &str = include_str!("samples/event.txt");
/// Running pods of one, two and three containers.
pub(super) const PODS: [&str; 3] = [
    include_str!("samples/pod-1.txt"),
    include_str!("samples/pod-2.txt"),
    include_str!("samples/pod-3.txt"),
];
/// The mean size of those pods.
pub(crate) const POD_BYTES_MEAN: u32 = 6_000;

/// A stored value, with placeholders for the bytes in which objects differ.
#[derive(Debug, Default)]
pub(super) struct Sample {
    bytes: Vec<u8>,
    placeholders: Vec<Placeholder>,
}

#[derive(Debug)]
struct Placeholder {
    at: Range<usize>,
    /// The earlier bytes that it repeats.
    repeats: Option<Range<usize>>,
}

impl Sample {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let mut sample = Self::default();
        let text = text.lines().collect::<String>();
        let mut rest = text.as_str();
        while let Some((plain, marked)) = rest.find(['%', '<']).map(|at| rest.split_at(at)) {
            sample.bytes.extend(plain.bytes());
            if let Some(escaped) = marked.strip_prefix('%') {
                let (digits, behind) = escaped.split_at_checked(2).context("a byte is cut off")?;
                sample.bytes.push(u8::from_str_radix(digits, 16)?);
                rest = behind;
            } else {
                let (inner, behind) = marked.split_once('>').context("a placeholder has no end")?;
                sample.add_placeholder(inner.trim_start_matches('<'))?;
                rest = behind;
            }
        }
        sample.bytes.extend(rest.bytes());
        Ok(sample)
    }

    fn add_placeholder(&mut self, text: &str) -> Result<()> {
        let (bytes, repeats) = match text.split_once('=') {
            Some((bytes, index)) => {
                let earlier = self.placeholders.get(index.parse::<usize>()?);
                (bytes, Some(earlier.context("a placeholder repeats a later one")?.at.clone()))
            }
            None => (text, None),
        };
        let at = self.bytes.len()..self.bytes.len() + bytes.parse::<usize>()?;
        self.bytes.resize(at.end, 0);
        self.placeholders.push(Placeholder { at, repeats });
        Ok(())
    }

    pub(super) fn size(&self) -> usize {
        self.bytes.len()
    }

    /// The value of the object `identity`. It ends with `stamp`, where a lease has its `renewTime`.
    pub(super) fn value(&self, identity: u64, stamp: u64) -> Bytes {
        let mut value = self.bytes.clone();
        let mut rng = Rng::with_seed(identity);
        for Placeholder { at, repeats } in &self.placeholders {
            if let Some(earlier) = repeats {
                value.copy_within(earlier.clone(), at.start);
            } else if let Some(bytes) = value.get_mut(at.clone()) {
                rng.fill(bytes);
                for byte in bytes {
                    let digit = *byte & 0xf;
                    *byte = digit + if digit < 10 { b'0' } else { b'a' - 10 };
                }
            }
        }
        if let Some(end) = value.last_chunk_mut() {
            *end = stamp.to_le_bytes();
        }
        value.into()
    }
}

/// The stamp of a [`Sample::value`]; `None` for an empty value.
pub(super) fn stamp(value: &[u8]) -> Option<u64> {
    value.last_chunk().copied().map(u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_keeps_its_identifiers_and_carries_its_stamp() {
        let sample = Sample::parse("a%0a<8>-<4>\n<8=0>12345678").unwrap();
        let first = sample.value(1, 7);
        let updated = sample.value(1, 8);
        let other = sample.value(2, 7);
        assert_eq!((&first[..2], &first[2..10], first.len()), (&b"a\n"[..], &first[15..23], 31));
        assert_eq!(first[..23], updated[..23]);
        assert_ne!(first[2..10], other[2..10]);
        assert_eq!([stamp(&first), stamp(&updated), stamp(&[])], [Some(7), Some(8), None]);
    }

    /// The expected ratios are those of 100 to 120 objects that kube-apiserver stored.
    #[test]
    fn values_compress_like_those_of_an_api_server() {
        for (texts, alone, in_blocks) in [
            (&[LEASE][..], 1.22, 3.5),
            (&[NODE][..], 1.8, 3.4),
            (&[EVENT][..], 1.26, 3.4),
            (&PODS[..], 2.17, 4.5),
        ] {
            let samples: Vec<_> = texts.iter().map(|text| Sample::parse(text).unwrap()).collect();
            let values = (0..300).zip(samples.iter().cycle());
            let values: Vec<_> = values.map(|(n, it)| it.value(n, n * 7_919).to_vec()).collect();
            let all = values.concat();
            let packed = |bytes: &[u8]| lz4_flex::block::compress(bytes).len();
            let each: usize = values.iter().map(|value| packed(value)).sum();
            let blocks: usize = all.chunks(32 << 10).map(packed).sum();
            for (bytes, real) in [(each, alone), (blocks, in_blocks)] {
                let ratio = all.len() as f64 / bytes as f64;
                assert!((0.8..1.2).contains(&(ratio / real)), "{ratio} instead of {real}");
            }
        }
    }
}
