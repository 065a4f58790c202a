//! A member's [feed](quorate_etcd_kv::feed): the buffer that its threads share, and the RPC.

use std::{
    fmt::Debug,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use parking_lot::{Mutex, MutexGuard};
use quorate_duties::{Feature, Features};
use quorate_etcd_kv::{
    ApplyOutput, Committed, ReadError, Reader,
    feed::{FeedBuffer, FeedMiss, FeedOutcome, FeedPosition, FeedReply, FeedRequest, FeedSlice},
};
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};
use tonic::Status;

use crate::{backend::ServerError, front::Front, layers::BackendLayers};

/// The entries of one reply, which one chunk of the buffer may exceed.
const REPLY_BYTES: usize = 900 << 10;
/// The longest wait of one call.
const WAIT_MAX: Duration = Duration::from_secs(30);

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
        let system_ms = || {
            let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
            u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
        };
        self.clock.get().map_or_else(system_ms, |it| it.wall_ms())
    }

    /// Locks the buffer. The apply thread waits meanwhile.
    pub fn buffer(&self) -> MutexGuard<'_, FeedBuffer> {
        self.buffer.lock()
    }

    /// Takes note of a run that led to `head`, as [`FeedBuffer::record`] does.
    pub fn record<'a>(
        &self,
        run: impl Iterator<Item = (Committed<'a>, u64)>,
        output: &ApplyOutput,
        head: FeedPosition,
    ) {
        let mut buffer = self.buffer();
        if !buffer.is_started() {
            return buffer.skip_to(head);
        }
        buffer.record(run, output, self.wall_ms());
        drop(buffer);
        self.advanced.notify_waiters();
    }

    /// Returns when the log has advanced beyond `index`, or after `wait`.
    async fn wait(&self, index: u64, wait: Duration) {
        let deadline = Instant::now() + wait;
        loop {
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

/// Returns the changes after a position. A reply without news is confirmed by a quorum.
pub async fn read(front: &Front, request: FeedRequest) -> Result<FeedReply, Status> {
    let other_mode = || Status::failed_precondition("the feed needs --consensus raft");
    let feed = front.backend.layers().and_then(BackendLayers::feed).ok_or_else(other_mode)?;
    feed.buffer().start();
    let index = request.after.map_or(u64::MAX, |after| after.index);
    if request.after.is_some() && request.wait_ms > 0 {
        feed.wait(index, Duration::from_millis(request.wait_ms.into()).min(WAIT_MAX)).await;
    }
    let has_news = feed.buffer().head().index > index;
    if !has_news {
        front.backend.read_barrier().await?;
    }
    let (head, slice) = {
        let buffer = feed.buffer();
        (buffer.head(), request.after.map(|after| buffer.read(after, REPLY_BYTES)).transpose())
    };
    // The state that permits the call must not be older than the changes that are sent.
    if front.backend.reader().applied().index < head.index {
        front.backend.read_barrier().await?;
    }
    front.check_token()?;
    let reader = front.permitted(|access| access.root()).map_err(ServerError::from)?;
    let features = front.look_up(&reader, |_, reader| stored_features(reader)).await?;
    let features = features.map_err(ServerError::from)?;
    if features.admit(Feature::StandbySource).is_ok() {
        feed.note_standby();
    }
    let (outcome, slice) = match slice {
        _ if features.has(Feature::Site) || features.has(Feature::Parent) => {
            (FeedOutcome::Sites, None)
        }
        Ok(slice) => (FeedOutcome::Changes, slice),
        Err(FeedMiss::Gone) => (FeedOutcome::Gone, None),
        Err(FeedMiss::Ahead | FeedMiss::Diverged) => (FeedOutcome::Diverged, None),
    };
    let batch = slice.map(FeedSlice::into_batch).transpose();
    let batch = batch.map_err(|error| Status::internal(error.to_string()))?;
    let cluster_id = front.backend.identity().cluster_id;
    let has_stores = features.has(Feature::Regions);
    Ok(FeedReply { cluster_id, outcome: outcome.into(), head, batch, has_stores })
}
