//! Streams that pin an old state for as long as their client takes to read them.
//!
//! A pinned state retains the space of everything deleted or overwritten since, so the state's file
//! grows. A client that reads slowly or not at all would pin it forever. So each such stream is
//! registered here with the file's size at its start, and a server whose file has grown too large
//! [revokes](OpenViews::take_back) every stream that is older than the growth. Streams that began
//! later retain nothing that made it grow.
//!
//! Of a log-structured engine, only the replaced files count as that size: the others do not shrink
//! when a stream ends.
//!
//! Left out: reads that a server does at its own pace. They end by themselves.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;

/// This many streams keep their views regardless, so that a backup does not fail because another
/// client pins one huge deletion.
pub const STREAMS_SPARED: usize = 8;

/// A stream whose pinned state can be revoked.
pub(crate) trait HoldsView: Send + Sync {
    /// Releases the state; the client gets an error on its next read. Returns whether it did: the
    /// state may be released already, and the call does not wait for a read in progress, which may
    /// take as long as the disk does. The caller retries if it still needs the space.
    fn let_go(&self) -> bool;

    /// Whether it still has its state. Does not wait either.
    fn holds(&self) -> bool;
}

/// All streams of a server that pin an old state.
#[derive(Default)]
pub struct OpenViews(Mutex<Open>);

#[derive(Default)]
struct Open {
    next: u64,
    streams: BTreeMap<u64, OpenView>,
}

struct OpenView {
    /// The size of the state's file when the stream began, in bytes.
    file_bytes: u64,
    holder: Weak<dyn HoldsView>,
}

impl OpenViews {
    /// Revokes every stream that began before the file grew to `file_bytes`, except those being
    /// read right now. Returns how many were revoked.
    pub fn take_back(&self, file_bytes: u64) -> usize {
        self.holders(file_bytes).iter().filter(|holder| holder.let_go()).count()
    }

    /// The same for the older half of the streams that still pin a state, not counting `spared` of
    /// them.
    pub fn take_back_older_half(&self, spared: usize) -> usize {
        let mut holders = self.holders(u64::MAX);
        holders.retain(|holder| holder.holds());
        holders.truncate(holders.len().saturating_sub(spared).div_ceil(2));
        holders.iter().filter(|holder| holder.let_go()).count()
    }

    /// Oldest first. They are called without the lock, since a revoked stream may be unregistering
    /// itself.
    fn holders(&self, file_bytes: u64) -> Vec<Arc<dyn HoldsView>> {
        let open = self.0.lock();
        let older = open.streams.values().filter(|view| view.file_bytes < file_bytes);
        older.filter_map(|view| view.holder.upgrade()).collect()
    }

    /// The number of registered streams.
    pub fn len(&self) -> usize {
        self.0.lock().streams.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Registers a stream that began when the file had this size, until the returned guard is
    /// dropped.
    pub(crate) fn note(
        self: &Arc<Self>,
        file_bytes: u64,
        holder: Weak<dyn HoldsView>,
    ) -> NotedView {
        let mut open = self.0.lock();
        let number = open.next;
        open.next += 1;
        open.streams.insert(number, OpenView { file_bytes, holder });
        NotedView { views: Arc::clone(self), number }
    }
}

impl fmt::Debug for OpenViews {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenViews").field("len", &self.len()).finish_non_exhaustive()
    }
}

/// A stream's registration. Dropping it unregisters the stream.
#[derive(Debug)]
pub(crate) struct NotedView {
    views: Arc<OpenViews>,
    number: u64,
}

impl Drop for NotedView {
    fn drop(&mut self) {
        self.views.0.lock().streams.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

    use super::*;

    #[derive(Default)]
    struct Holder(AtomicBool);

    impl HoldsView for Holder {
        fn holds(&self) -> bool {
            !self.0.load(SeqCst)
        }

        fn let_go(&self) -> bool {
            !self.0.swap(true, SeqCst)
        }
    }

    #[test]
    fn whoever_is_older_than_the_growth_is_taken_back() {
        let views = Arc::<OpenViews>::default();
        let holders = [50, 100, 200].map(|bytes| {
            let holder = Arc::new(Holder::default());
            let as_view: Weak<dyn HoldsView> = Arc::downgrade(&holder) as _;
            (views.note(bytes, as_view), holder)
        });
        let gone = || holders.each_ref().map(|(_, holder)| holder.0.load(SeqCst));
        assert_eq!((views.take_back(100), gone()), (1, [true, false, false]));
        assert_eq!((views.take_back(100), gone()), (0, [true, false, false]), "once");
        assert_eq!(views.take_back_older_half(2), 0, "who has lost its state does not count");
        assert_eq!((views.take_back(201), gone()), (2, [true; 3]));
        let late = views.note(7, Weak::<Holder>::new());
        assert_eq!(views.len(), 4, "until each is dropped");
        drop((late, holders));
        assert!(views.is_empty());
    }
}
