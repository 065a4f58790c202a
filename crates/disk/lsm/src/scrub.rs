//! The scrub: verifies every block in use, so that damage is found while other replicas are intact.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use quorate_engine::Error;

use crate::{
    keys::Span,
    segment::Segment,
    store::{FileSet, Store},
    tree::Tree,
};

/// The position of a scrub, for [`LsmMonitor::scrub`](crate::LsmMonitor::scrub). A pass takes the
/// files that existed at its start, oldest first, and then the manifest.
#[derive(Debug, Default)]
pub struct Scrub {
    /// The next file's number, and the next key in it.
    file: u64,
    key: Vec<u8>,
    /// The number of this pass's last file; `None` between passes.
    last_file: Option<u64>,
    /// The thousandths of the files that the next pass skips.
    skipped: u16,
    passes: u64,
}

impl Scrub {
    /// A scrub whose first pass skips some `thousandths` of the files. A process that restarts
    /// often would otherwise never reach the later ones.
    pub fn starting_at(thousandths: u16) -> Self {
        Self { skipped: thousandths, ..Self::default() }
    }

    /// The number of passes that have ended.
    pub fn passes(&self) -> u64 {
        self.passes
    }

    pub(crate) fn advance(&mut self, store: &Store, bytes: u64) -> Result<u64, Error> {
        let mut read = 0;
        while read < bytes {
            let Some(segment) = self.next_segment(&store.newest()?.0) else {
                *self = Self { passes: self.passes + 1, ..Self::default() };
                store.verify_manifest()?;
                break;
            };
            if segment.file.number != self.file {
                (self.file, self.key) = (segment.file.number, Vec::new());
            }
            // After an error the scrub continues behind this segment.
            let start = std::mem::replace(&mut self.key, segment.end.to_vec());
            let keys = segment.span().intersect(Span { start: &start, end: None });
            let (verified, next) = segment.file.verify(keys, bytes - read)?;
            if let Some(next) = next.filter(|next| **next > *keys.start) {
                self.key = next;
            }
            store.directory.counters.scrubbed_bytes.fetch_add(verified, Relaxed);
            read += verified;
        }
        Ok(read)
    }

    fn next_segment(&mut self, files: &FileSet) -> Option<Arc<Segment>> {
        let segments = || files.trees.values().flat_map(Tree::segments);
        if self.last_file.is_none() {
            let mut numbers: Vec<_> = segments().map(|segment| segment.file.number).collect();
            numbers.sort_unstable();
            self.file = *numbers.get(numbers.len() * usize::from(self.skipped) / 1000)?;
            self.last_file = numbers.pop();
        }
        let ahead = segments().filter(|it| {
            (it.file.number, &*it.end) > (self.file, &*self.key)
                && Some(it.file.number) <= self.last_file
        });
        ahead.min_by_key(|it| (it.file.number, &it.start)).cloned()
    }
}
