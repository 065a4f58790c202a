//! A member's [feed](quorate_etcd_kv::feed): the buffer that its threads share.

use std::{
    fmt::Debug,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use quorate_duties::{Feature, Features};
use quorate_etcd_kv::{
    ApplyOutput, Committed, ReadError, Reader,
    feed::{FeedBuffer, FeedPosition, FeedSource},
};
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use crate::clock::wall_clock_ms;

/// The newest changes of a member.
#[derive(Debug)]
pub struct Feed {
    buffer: Mutex<FeedBuffer>,
    advanced: Notify,
    has_served_standby: AtomicBool,
    clock: OnceLock<Box<dyn FeedClock>>,
}

/// The wall clock that dates the changes.
pub trait FeedClock: Debug + Send + Sync {
    /// The time in Unix milliseconds.
    fn wall_ms(&self) -> u64;
}

impl Feed {
    /// The feed of a state at `head`, which keeps nothing until its buffer is started.
    pub fn new(head: FeedPosition, bytes_max: usize) -> Self {
        Self {
            buffer: Mutex::new(FeedBuffer::new(head, bytes_max)),
            advanced: Notify::new(),
            clock: OnceLock::new(),
            has_served_standby: AtomicBool::new(false),
        }
    }

    /// Notes that a standby was served.
    pub fn note_standby(&self) {
        self.has_served_standby.store(true, Relaxed);
    }

    /// Whether a standby was served since the last call.
    pub fn take_standby_note(&self) -> bool {
        self.has_served_standby.swap(false, Relaxed)
    }

    /// Replaces the system's clock. Call it before the apply side is driven.
    pub fn date_by(&self, clock: Box<dyn FeedClock>) {
        self.clock.get_or_init(|| clock);
    }

    /// The time of a change that is made now, in Unix milliseconds.
    pub fn wall_ms(&self) -> u64 {
        self.clock.get().map_or_else(wall_clock_ms, |it| it.wall_ms())
    }

    /// Locks the buffer. The apply thread waits meanwhile.
    pub fn buffer(&self) -> MutexGuard<'_, FeedBuffer> {
        self.buffer.lock()
    }

    /// Takes note of a run that led to `head`, as [`FeedBuffer::record`] does.
    pub fn record<'a>(
        &self,
        run: impl Iterator<Item = (Committed<'a>, FeedSource)>,
        output: &ApplyOutput,
        level: u8,
        head: FeedPosition,
    ) {
        let mut buffer = self.buffer();
        if !buffer.is_started() {
            return buffer.skip_to(head);
        }
        buffer.record(run, output, level, self.wall_ms());
        drop(buffer);
        self.advanced.notify_waiters();
    }

    /// Returns when the log has advanced beyond `index`, or after `wait`.
    pub(crate) async fn wait(&self, index: u64, wait: Duration) {
        let deadline = Instant::now() + wait;
        loop {
            // Created before the look at the head, so that a change in between still wakes it.
            let advanced = self.advanced.notified();
            let head = self.buffer().head();
            if head.index > index || timeout_at(deadline, advanced).await.is_err() {
                return;
            }
        }
    }
}

/// The features that a cluster's state records, whatever the flags of its members.
///
/// # Errors
/// The state cannot be read.
pub fn stored_features(reader: &Reader) -> Result<Features, ReadError> {
    Ok(Features::default()
        .set(Feature::Site, reader.is_site()?)
        .set(Feature::Parent, reader.is_parent()?)
        .set(Feature::Standby, reader.standby_refusal().is_some())
        .set(Feature::Regions, reader.store_table()?.is_some()))
}
