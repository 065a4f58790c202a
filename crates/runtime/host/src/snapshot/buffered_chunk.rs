//! Counts the bytes of received chunks that are not written yet.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

/// Counts one chunk until it is dropped.
#[derive(Debug)]
pub(crate) struct BufferedChunk {
    all_bytes: Arc<AtomicU64>,
    pub(crate) bytes: u64,
}

impl BufferedChunk {
    pub(crate) fn count(all_bytes: &Arc<AtomicU64>, bytes: usize) -> Self {
        let all_bytes = Arc::clone(all_bytes);
        let bytes = bytes as u64;
        all_bytes.fetch_add(bytes, Relaxed);
        Self { all_bytes, bytes }
    }

    pub(crate) fn all_bytes(&self) -> u64 {
        self.all_bytes.load(Relaxed)
    }
}

impl Drop for BufferedChunk {
    fn drop(&mut self) {
        self.all_bytes.fetch_sub(self.bytes, Relaxed);
    }
}
