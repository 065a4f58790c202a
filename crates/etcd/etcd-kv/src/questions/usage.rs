//! The space that keys take, by prefix, in one pass over the index. No value is read.
//!
//! Keys come in order, so only the prefixes of the current key are open. A prefix that ends competes
//! for a place among the largest. It ranks below its parent, so the result is a tree.

use std::{cmp::Reverse, collections::BTreeMap, ops::ControlFlow};

use bytes::Bytes;
use quorate_engine::View;
use quorate_etcd_proto::inspect::{KeyUsage, PrefixUsage, Usage, UsageRequest, UsageResponse};

use super::{Version, Versions};
use crate::{
    Budget, Error, KeyRange, ReadError, Reader,
    command::author,
    mvcc::{index::IndexRange, read_view},
    schema,
};

/// The most levels of prefixes, and the default.
const USAGE_DEPTH_MAX: u32 = 16;
const DEPTH_DEFAULT: u32 = 2;
/// The most prefixes of a response, and the default.
const USAGE_PREFIXES_MAX: u32 = 2_000;
const PREFIXES_DEFAULT: u32 = 40;
/// The most keys of each list, and the default.
const USAGE_KEYS_MAX: u32 = 100;
const KEYS_DEFAULT: u32 = 5;
/// Keys are cut to this length, and no prefix is longer.
const USAGE_KEY_BYTES_MAX: usize = 1_024;

/// A measurement that runs slice by slice.
#[derive(Debug)]
pub struct LongUsage {
    reader: Reader,
    versions: Versions,
    tally: Tally,
}

#[derive(Debug)]
struct Tally {
    separator: u8,
    depth: usize,
    /// The length of the request's prefix.
    start: usize,
    total: Usage,
    /// The index's prefix of the current key, its usage so far, and the author of its last change.
    current: Vec<u8>,
    usage: Usage,
    author: Vec<u8>,
    /// The open prefixes, outermost first: their lengths in `path`, and their usage so far.
    open: Vec<(usize, Usage)>,
    path: Vec<u8>,
    prefixes: Ranking<(u64, Reverse<usize>), PrefixUsage>,
    largest: Ranking<u64, KeyUsage>,
    most_rewritten: Ranking<(u64, u64), KeyUsage>,
}

/// The items with the highest ranks. Among equals the earlier one wins.
#[derive(Debug)]
struct Ranking<R, T> {
    items: BTreeMap<(R, Reverse<u64>), T>,
    room: usize,
    offered: u64,
}

impl<R: Ord, T> Ranking<R, T> {
    fn new(room: usize) -> Self {
        Self { items: BTreeMap::new(), room, offered: 0 }
    }

    fn offer(&mut self, rank: R, make: impl FnOnce() -> T) {
        self.offered += 1;
        if self.items.len() >= self.room {
            let Some(lowest) = self.items.first_entry().filter(|it| it.key().0 < rank) else {
                return;
            };
            lowest.remove();
        }
        self.items.insert((rank, Reverse(self.offered)), make());
    }

    fn take(&mut self) -> Vec<T> {
        std::mem::take(&mut self.items).into_values().rev().collect()
    }
}

impl Reader {
    /// Begins to measure the keys with the request's prefix. Numbers beyond their limits are
    /// lowered. The header holds only `revision`.
    pub fn long_usage(&self, request: &UsageRequest) -> LongUsage {
        let within = |asked: u32, default, most| match asked {
            0 => default as usize,
            _ => asked.min(most) as usize,
        };
        let keys = within(request.keys_max, KEYS_DEFAULT, USAGE_KEYS_MAX);
        let (key, range_end) = KeyRange::of_prefix(&request.prefix);
        let tally = Tally {
            separator: request.separator.first().copied().unwrap_or(b'/'),
            depth: within(request.depth, DEPTH_DEFAULT, USAGE_DEPTH_MAX),
            start: request.prefix.len(),
            total: Usage::default(),
            current: Vec::new(),
            usage: Usage::default(),
            author: Vec::new(),
            open: Vec::new(),
            path: Vec::new(),
            prefixes: Ranking::new(within(
                request.prefixes_max,
                PREFIXES_DEFAULT,
                USAGE_PREFIXES_MAX,
            )),
            largest: Ranking::new(keys),
            most_rewritten: Ranking::new(keys),
        };
        let versions = Versions::new(IndexRange::new(KeyRange::new(&key, &range_end)));
        LongUsage { reader: self.clone(), versions, tally }
    }
}

impl LongUsage {
    /// Continues within `budget`. Returns the result once it is complete.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn advance(&mut self, budget: &mut Budget) -> Result<Option<UsageResponse>, ReadError> {
        let view = &**self.reader.view();
        let tally = &mut self.tally;
        let mut count = |version: &Version<'_>, _: &mut Budget| {
            tally.count(view, version).map(ControlFlow::Continue)
        };
        if !self.versions.advance(view, budget, &mut count)? {
            return Ok(None);
        }
        tally.end_key()?;
        while tally.close_prefix() {}
        let mut prefixes = tally.prefixes.take();
        prefixes.sort_unstable_by(|one, other| one.prefix.cmp(&other.prefix));
        Ok(Some(UsageResponse {
            header: Some(read_view::header(self.reader.revision())),
            total: Some(tally.total),
            prefixes_omitted: tally.prefixes.offered - prefixes.len() as u64,
            prefixes,
            largest: tally.largest.take(),
            most_rewritten: tally.most_rewritten.take(),
            compact_revision: self.reader.compact_revision().max(0),
        }))
    }

    /// An upper bound of the size of the result so far, in bytes.
    pub fn held_bytes(&self) -> usize {
        let Tally { prefixes, largest, most_rewritten, .. } = &self.tally;
        let items = prefixes.items.len() + largest.items.len() + most_rewritten.items.len();
        items * USAGE_KEY_BYTES_MAX
    }
}

impl Tally {
    fn count(&mut self, view: &dyn View, version: &Version<'_>) -> Result<(), Error> {
        let is_newest = version.prefix != self.current;
        if is_newest {
            self.end_key()?;
            version.prefix.clone_into(&mut self.current);
            version.author.clone_into(&mut self.author);
        }
        let pair_bytes = version.meta.rev_key().len() + version.pair_bytes(view)?;
        let bytes = (version.entry_bytes + pair_bytes) as u64;
        if is_newest && !version.meta.tombstone {
            (self.usage.live_keys, self.usage.live_bytes) = (1, bytes);
        } else {
            self.usage.old_versions += 1;
            self.usage.old_bytes += bytes;
        }
        Ok(())
    }

    /// Adds the current key, if there is one, to the lists and to its innermost prefix.
    fn end_key(&mut self) -> Result<(), Error> {
        if self.current.is_empty() {
            return Ok(());
        }
        let current = std::mem::take(&mut self.current);
        let usage = std::mem::take(&mut self.usage);
        let whole = schema::user_key(&current)?;
        let key = whole.get(..USAGE_KEY_BYTES_MAX).unwrap_or(&whole);
        let listed = || KeyUsage {
            key: Bytes::copy_from_slice(key),
            usage: Some(usage),
            author: author::decode(&self.author),
        };
        self.largest.offer(bytes(usage), listed);
        if usage.old_versions > 0 {
            self.most_rewritten.offer((usage.old_versions, usage.old_bytes), listed);
        }
        while !key.starts_with(&self.path) && self.close_prefix() {}
        self.open_prefixes(key);
        add(self.open.last_mut().map_or(&mut self.total, |it| &mut it.1), usage);
        // Its memory serves the next key.
        self.current = current;
        self.current.clear();
        Ok(())
    }

    fn open_prefixes(&mut self, key: &[u8]) {
        while self.open.len() < self.depth {
            // A level has a name, so a separator right at its start does not end it.
            let from = self.path.len().max(self.start) + 1;
            let rest = key.get(from..).unwrap_or_default();
            let Some(at) = rest.iter().position(|byte| *byte == self.separator) else { return };
            key.get(..=from + at).unwrap_or_default().clone_into(&mut self.path);
            self.open.push((self.path.len(), Usage::default()));
        }
    }

    /// Ends the innermost prefix. Returns whether there was one.
    fn close_prefix(&mut self) -> bool {
        let depth = self.open.len();
        let Some((_, usage)) = self.open.pop() else { return false };
        self.prefixes.offer((bytes(usage), Reverse(depth)), || PrefixUsage {
            prefix: Bytes::copy_from_slice(&self.path),
            depth: u32::try_from(depth).unwrap_or(u32::MAX),
            usage: Some(usage),
        });
        self.path.truncate(self.open.last().map_or(0, |it| it.0));
        add(self.open.last_mut().map_or(&mut self.total, |it| &mut it.1), usage);
        true
    }
}

fn bytes(usage: Usage) -> u64 {
    usage.live_bytes + usage.old_bytes
}

fn add(sum: &mut Usage, part: Usage) {
    sum.live_keys += part.live_keys;
    sum.live_bytes += part.live_bytes;
    sum.old_versions += part.old_versions;
    sum.old_bytes += part.old_bytes;
}
