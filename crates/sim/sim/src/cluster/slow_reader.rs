//! Clients that stream the whole state slowly, like one whose terminal is stopped or whose disk is
//! slow.
//!
//! Such a client's view pins the space of everything overwritten since. It may keep the view while
//! there is room. Once the state's file has grown past its bound, the member must revoke older
//! views.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use quorate_check::etcd::Range;
use quorate_etcd_api::{
    Front,
    backend::{Backend, ServerError},
    handle::{range_stream::range_stream, snapshot::snapshot},
};
use quorate_etcd_proto::etcdserverpb::SnapshotRequest;
use quorate_etcd_server::Handle;
use tokio_stream::{Stream, StreamExt};

use super::{
    call::Alarm,
    member::Member,
    plan::{MS, Plan, SECOND},
    wire,
};
use crate::{
    core::world::{Judge, Violation},
    rng::Rng,
};

/// The size of the state's file, in quotas, above which old views are revoked. Stated in
/// `docs/limits.md`.
const FILE_QUOTAS_MAX: u64 = 2;
/// The deadline for revoking after the file has passed that size: a few ticks.
const TAKEN_BACK_NS: u64 = 2 * SECOND;
/// The longest pause before a client reads the next chunk.
const READ_DELAY_NS_MAX: u64 = 20 * SECOND;

type Pieces = Pin<Box<dyn Stream<Item = Result<(), ServerError>> + Send>>;
type Opening = Pin<Box<dyn Future<Output = Result<Pieces, ServerError>> + Send>>;

/// One client.
#[derive(Debug)]
pub(super) struct SlowReader {
    rng: Rng,
    members: usize,
    pub(super) member: usize,
    pub(super) alarm: Arc<Alarm>,
    stream: Option<Open>,
    /// The time of its next request for a stream or a chunk.
    pub(super) next_at: u64,
    quota_bytes: u64,
}

/// A stream that the client has requested.
struct Open {
    stage: Stage,
    /// Whether the client is waiting for a response.
    asks: bool,
    /// The size of the state's file at, or soon after, the start of the stream.
    file_bytes: u64,
    /// The stream has no view yet, or got one since the last check.
    begins: bool,
    /// The time since which the file has exceeded both that size and its bound.
    outgrown_since: Option<u64>,
    /// The member keeps an old view for this client alone. A chunk that was ready before the
    /// revocation may still arrive late.
    keeps_state: bool,
}

enum Stage {
    Opening(Opening),
    Taking(Pieces),
}

impl std::fmt::Debug for Open {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Open").field("file_bytes", &self.file_bytes).finish_non_exhaustive()
    }
}

impl SlowReader {
    /// The slow readers of a plan.
    pub(super) fn all(plan: &Plan) -> Vec<Self> {
        let one = |number: usize| Self {
            rng: Rng::fork(plan.seed, 0xda_3d1e + number as u64),
            members: plan.everybody(),
            member: number % plan.members.max(1),
            alarm: Arc::default(),
            stream: None,
            next_at: 0,
            quota_bytes: plan.quota_bytes,
        };
        (0..plan.load.slow_readers).map(one).collect()
    }

    /// Whether it waits for a stream, or for more of one.
    pub(super) fn asks(&self) -> bool {
        self.stream.as_ref().is_some_and(|open| open.asks)
    }

    /// Disconnects; the client tries another member later.
    pub(super) fn disconnect(&mut self, now: u64) {
        self.stream = None;
        self.member = self.rng.position(self.members);
        self.next_at = now + self.rng.within(MS, 5 * SECOND);
    }

    /// Requests a stream, or its next chunk.
    pub(super) fn begin(&mut self, front: &Arc<Front>, handle: &Handle) {
        if let Some(open) = &mut self.stream {
            open.asks = true;
            return;
        }
        let stage = Stage::Opening(opening(Arc::clone(front), self.rng.chance(500_000)));
        let file_bytes = handle.status().view_bytes;
        self.stream = Some(Open {
            stage,
            asks: true,
            file_bytes,
            begins: true,
            outgrown_since: None,
            keeps_state: false,
        });
    }

    /// Notes whether the file has grown past its bound since.
    pub(super) fn look(&mut self, now: u64, member: &Member) {
        let (Some(open), Some(running)) = (&mut self.stream, &member.running) else { return };
        open.keeps_state = running.keeps_one_state();
        if open.begins {
            // Until then the request is queued, and the file may grow.
            open.file_bytes = running.handle.status().view_bytes;
            open.begins = matches!(open.stage, Stage::Opening(_));
        }
        let bound_bytes = open.file_bytes.max(FILE_QUOTAS_MAX * self.quota_bytes);
        if running.handle.status().view_bytes <= bound_bytes {
            open.outgrown_since = None;
        } else {
            let since = *open.outgrown_since.get_or_insert(now);
            // A paused member runs no checks.
            open.outgrown_since = Some(since.max(member.awake_since));
        }
    }

    /// Takes the next chunk, if one was requested and is ready. An `excused` member has an injected
    /// disk fault, and may be unable to read it.
    ///
    /// # Errors
    /// The view should have been revoked, or cannot be read.
    pub(super) fn poll(&mut self, now: u64, excused: bool) -> Result<(), Violation> {
        let waker = Waker::from(Arc::clone(&self.alarm));
        let mut cx = Context::from_waker(&waker);
        let Some(open) = self.stream.as_mut().filter(|open| open.asks) else { return Ok(()) };
        if let Stage::Opening(opening) = &mut open.stage {
            match opening.as_mut().poll(&mut cx) {
                Poll::Pending => return Ok(()),
                Poll::Ready(Ok(pieces)) => open.stage = Stage::Taking(pieces),
                Poll::Ready(Err(_)) => {
                    self.disconnect(now);
                    return Ok(());
                }
            }
        }
        let Stage::Taking(pieces) = &mut open.stage else { return Ok(()) };
        match pieces.as_mut().poll_next(&mut cx) {
            Poll::Pending => return Ok(()),
            Poll::Ready(Some(Ok(()))) => open.asks = false,
            // A view may be revoked, but must never become unreadable.
            Poll::Ready(Some(Err(ServerError::Internal(text)))) if !excused => {
                let detail = format!("member {} can't read its own state: {text}", self.member);
                return Err(Violation::new(Judge::Contract, detail));
            }
            Poll::Ready(None | Some(Err(_))) => {
                self.disconnect(now);
                return Ok(());
            }
        }
        let late = open.outgrown_since.filter(|since| since + TAKEN_BACK_NS < now);
        let late = late.filter(|_| open.keeps_state);
        self.next_at = now + self.rng.below(READ_DELAY_NS_MAX);
        late.map_or(Ok(()), |since| {
            let kept_ms = (now - since) / MS;
            let member = self.member;
            let detail = format!("member {member} kept an old state for {kept_ms} ms too long");
            Err(Violation::new(Judge::Conservation, detail))
        })
    }
}

/// Asks for the whole state.
fn opening(front: Arc<Front>, is_snapshot: bool) -> Opening {
    Box::pin(async move {
        front.ready().await?;
        let pieces: Pieces = if is_snapshot {
            let pieces = snapshot(&front, SnapshotRequest {}).await?;
            Box::pin(pieces.map(|piece| piece.map(drop)))
        } else {
            let request = wire::range(&Range::all(), None, true);
            let pieces = range_stream(&front, request).await?;
            Box::pin(pieces.map(|piece| piece.map(drop)))
        };
        Ok(pieces)
    })
}
