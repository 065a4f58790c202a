//! bbolt's file format, as far as etcd uses it: buckets of pairs, none inside another.
//!
//! A file is pages. The first two are meta pages, which name the root of a B+ tree of buckets; each
//! bucket is a B+ tree of its own, or a single leaf inside its parent's value. A node is one page
//! or several in a row: a header, elements, then keys and values. Numbers are little-endian, as on
//! the machines that this program runs on.
//!
//! Source: bbolt `internal/common/{page,meta,bucket}.go`.

mod reader;
mod writer;

pub(crate) use reader::{BoltFile, Item};
pub(crate) use writer::{BoltWriter, Layout};

const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;

/// The header of a node: page 8, kind 2, elements 2, overflow pages 4.
const HEADER_BYTES: usize = 16;
/// An element of a leaf: flags 4, offset of the key 4, key size 4, value size 4. Of a branch:
/// offset 4, key size 4, child 8.
const ELEMENT_BYTES: usize = 16;
/// The bytes that a meta page's checksum covers.
const META_BYTES: usize = 56;

const BRANCH: u16 = 0x01;
const LEAF: u16 = 0x02;
const META: u16 = 0x04;
const FREELIST: u16 = 0x10;
/// The flag of a leaf's element whose value is a bucket: root page 8, sequence 8, and with root 0
/// its leaf.
const IS_BUCKET: u32 = 1;

/// FNV-1a, 64 bits.
fn checksum(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}
