//! The proposals that a leader appends at once.

use bytes::Bytes;

use crate::config::NodeConfig;

/// The proposals collected for one `Propose`.
pub(crate) struct Batch {
    pub(crate) payloads: Vec<Bytes>,
    pub(crate) sizes: Vec<u32>,
    pub(crate) bytes: u64,
    entries_max: usize,
    bytes_max: u64,
    pub(crate) is_full: bool,
}

impl Batch {
    pub(crate) fn new(config: &NodeConfig, room_bytes: u64) -> Self {
        Self {
            payloads: Vec::new(),
            sizes: Vec::new(),
            bytes: 0,
            entries_max: config.batch_entries_max,
            bytes_max: config.batch_bytes_max.min(room_bytes),
            is_full: false,
        }
    }

    /// Takes as many as fit, but at least one into an empty batch, and returns the count.
    pub(crate) fn take<'a>(&mut self, waiting: impl Iterator<Item = &'a Bytes>) -> usize {
        let before = self.payloads.len();
        let expected = waiting.size_hint().0.min(self.entries_max);
        self.payloads.reserve(expected);
        self.sizes.reserve(expected);
        for payload in waiting {
            let grown = self.bytes + payload.len() as u64;
            let fits = self.payloads.len() < self.entries_max && grown <= self.bytes_max;
            if !fits && !self.payloads.is_empty() {
                self.is_full = true;
                break;
            }
            self.bytes = grown;
            self.sizes.push(u32::try_from(payload.len()).unwrap_or(u32::MAX));
            self.payloads.push(payload.clone());
        }
        self.payloads.len() - before
    }
}
