//! Copies tables to another engine as their files.
//!
//! The stream is the length of a listing as a little-endian `u64`, that listing, and then its files
//! in the order of their numbers. Both sides verify every block in use: the sender so that it
//! learns of its own damage, and the receiver so that it adopts none.

mod adopt;
mod export;
mod import;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use quorate_engine::Error;

pub use self::import::TableImport;
pub(crate) use self::{adopt::adopt, export::TableExport};
use crate::{
    codec::Decoder,
    directory::Directory,
    manifest::listing,
    segment::Run,
    table::{Format, file::TableFile},
    tree::{Tree, Trees},
};

/// The longest listing, in bytes. That of 100 GB has less than 1 MiB.
const LISTING_BYTES_MAX: usize = 64 << 20;
/// The bytes before the listing.
const LENGTH_BYTES: usize = size_of::<u64>();

/// A file of the stream, and its parts that are in use.
struct ListedFile {
    file: Arc<TableFile>,
    segments: Run,
}

impl ListedFile {
    /// Verifies the blocks in use. Damage is recorded in the file, as by any read.
    fn verify(&self) -> Result<(), Error> {
        for segment in &self.segments {
            self.file.verify(segment.span(), u64::MAX)?;
            let mut damage = self.file.damage().into_iter();
            if let Some(it) = damage.find(|it| !it.keys.span().intersect(segment.span()).is_empty())
            {
                return Err(self.file.corrupt(it.offset, it.what));
            }
        }
        Ok(())
    }
}

/// The files of `trees`, in the order of the stream.
fn listed_files(trees: &Trees) -> VecDeque<ListedFile> {
    let mut files = BTreeMap::new();
    for segment in trees.values().flat_map(Tree::segments) {
        let first = || ListedFile { file: Arc::clone(&segment.file), segments: Run::new() };
        files.entry(segment.file.number).or_insert_with(first).segments.push(Arc::clone(segment));
    }
    files.into_values().collect()
}

fn total_bytes(files: &VecDeque<ListedFile>) -> u64 {
    files.iter().fold(0, |sum, listed| sum.saturating_add(listed.file.size_bytes))
}

/// Decodes a stream's listing. Its files are the imported ones of `staging`.
fn decode_listing(staging: &Arc<Directory>, bytes: &[u8]) -> Result<Trees, Error> {
    let mut input = Decoder(bytes);
    let is_valid = |trees: &Trees| {
        let is_sound = |tree: &Tree| !tree.runs.is_empty() && !tree.has_quarantine();
        !trees.is_empty() && trees.values().all(is_sound)
    };
    let trees = listing::decode(staging, Format::V2, &mut BTreeMap::new(), &mut input);
    let trees = trees.filter(|trees| input.0.is_empty() && is_valid(trees));
    trees.ok_or_else(|| staging.refuse("the listing of the received files is malformed"))
}
