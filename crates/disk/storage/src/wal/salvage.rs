//! Reads the newest entries of a log that recovery refuses, for a backup of a stopped member.
//!
//! Each batch can be verified alone, so the reader skips a damaged one and looks for the next batch
//! with the segment's salt. The skipped batches may have replaced entries. So an entry counts only
//! if the log is unbroken between it and its predecessor, or if both have the same term: then one
//! leader wrote both (the Log Matching property, Raft paper 5.3).
//!
//! The result says nothing about votes or acknowledgements, so no member may run on it.

use std::{collections::BTreeMap, path::Path};

use bytes::Bytes;
use quorate_node::Entry;
use quorate_raft::{EntryId, GroupId};
use quorate_vfs::{Open, Vfs};

use super::{
    format::{self, ALIGN, BATCH_MAGIC, BatchHeader, Expected, Framing, Raw, SegmentHeader},
    record::{self, Decoded, Entries},
    segments,
};

/// The unit in which a file with an unreadable sector is read.
const PAGE_BYTES: usize = 4096;

/// The entries of `group` in the log in `dir` that continue the committed entry `after`, up to the
/// first one that is damaged or missing. It changes no file, and skips what it cannot read.
pub fn salvage_entries(vfs: &dyn Vfs, dir: &Path, group: GroupId, after: EntryId) -> Vec<Entry> {
    let mut salvage = Salvage { group, after, entries: BTreeMap::new(), last: None, holes: 0 };
    for number in segments::find(vfs, dir).unwrap_or_default().numbers {
        if let Some(image) = readable_part(vfs, &dir.join(segments::file_name(number))) {
            salvage.segment(number, &image);
        }
    }
    salvage.finish()
}

/// The file, with zeros for its unreadable pages.
fn readable_part(vfs: &dyn Vfs, path: &Path) -> Option<Vec<u8>> {
    let file = vfs.open(path, Open::Read).ok()?;
    let mut image = vec![0; usize::try_from(file.size_bytes().ok()?).ok()?];
    if file.read_exact_at(&mut image, 0).is_err() {
        for (page, offset) in image.chunks_mut(PAGE_BYTES).zip((0..).step_by(PAGE_BYTES)) {
            if file.read_exact_at(page, offset).is_err() {
                page.fill(0);
            }
        }
    }
    Some(image)
}

struct Salvage {
    group: GroupId,
    after: EntryId,
    /// The entries from `after` on by index, each with the number of holes before its batch.
    entries: BTreeMap<u64, (Entry, u64)>,
    /// The newest batch that was read.
    last: Option<BatchHeader>,
    holes: u64,
}

impl Salvage {
    fn segment(&mut self, number: u64, image: &[u8]) {
        // Without its header there is no salt to tell batches from a client's values.
        let Ok(SegmentHeader { salt, .. }) = SegmentHeader::decode(image) else { return };
        let mut records = Vec::new();
        let mut at = 0;
        while let Some(rest) = image.get(at..) {
            let header = Some(rest)
                .filter(|rest| rest.starts_with(&BATCH_MAGIC))
                .and_then(|rest| BatchHeader::decode(rest, Framing::of(image)).ok());
            // An earlier opening may have left unacknowledged batches beyond those of a later one.
            let opening = self.last.map_or(0, |last| last.opening);
            let batch = header.and_then(|(BatchHeader { batch, chain, .. }, _)| {
                let expected = Expected { salt, segment: number, batch, opening, chain };
                format::batch_at(
                    image.get(at..).unwrap_or_default(),
                    at,
                    Framing::of(image),
                    &expected,
                    &mut records,
                )
                .ok()
            });
            match batch {
                Some(batch) => {
                    self.batch(batch.header, &records);
                    at = batch.end;
                }
                None => at += ALIGN,
            }
        }
    }

    fn batch(&mut self, header: BatchHeader, records: &[Raw<'_>]) {
        let before = self.last.replace(header);
        self.holes += u64::from(before.is_some_and(|it| it.batch + 1 != header.batch));
        let group = self.group.0;
        for raw in records.iter().filter(|raw| raw.group == group) {
            match record::decode(raw) {
                Ok(Decoded::Save { entries, .. }) if entries.count > 0 => {
                    self.entries.split_off(&entries.first.0);
                    self.keep(entries);
                }
                Ok(Decoded::Rewritten { entries }) => self.keep(entries),
                Ok(Decoded::Install { .. } | Decoded::Removed) | Err(_) => self.entries.clear(),
                Ok(Decoded::Save { .. } | Decoded::Compacted { .. } | Decoded::State { .. }) => {}
            }
        }
    }

    fn keep(&mut self, entries: Entries<'_>) {
        let all = (entries.first.0..).zip(entries.iter());
        for (index, (meta, payload)) in all.filter(|(index, _)| *index >= self.after.index.0) {
            let entry = Entry { meta, payload: Bytes::copy_from_slice(payload) };
            self.entries.insert(index, (entry, self.holes));
        }
    }

    fn finish(mut self) -> Vec<Entry> {
        let own = self.entries.remove(&self.after.index.0);
        if own.as_ref().is_some_and(|(entry, _)| entry.meta.term != self.after.term) {
            return Vec::new();
        }
        // An entry that no later hole can have replaced follows the committed one in any case.
        let mut before = (self.after.term, own.map_or(self.holes, |(_, holes)| holes));
        let mut salvaged = Vec::new();
        for (next, (index, (entry, holes))) in (self.after.index.0 + 1..).zip(self.entries) {
            let is_final = salvaged.is_empty() && holes == self.holes;
            if index != next || !(is_final || before.0 == entry.meta.term || before.1 == holes) {
                break;
            }
            before = (entry.meta.term, holes);
            salvaged.push(entry);
        }
        salvaged
    }
}
