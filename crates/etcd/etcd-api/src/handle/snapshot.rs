//! A snapshot of the state as a stream: pieces of 32 KiB, then the SHA-256 of them all.
//!
//! Both the stream and what is inside are etcd's, so its tools save, check and restore it
//! (`docs/formats/backup.md`).
//!
//! The state is read as the client consumes it, on a reader and in turn with all other long work: a
//! snapshot whose client does not read costs one chunk, and one whose client leaves ends.
//!
//! Sources: etcd `server/etcdserver/api/v3rpc/maintenance.go`; `hasChecksum` in
//! `client/v3/snapshot/v3_snapshot.go`.

use std::{
    collections::VecDeque,
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use aws_lc_rs::digest::{self, SHA256};
use bytes::{Bytes, BytesMut};
use quorate_etcd_kv::auth::Privilege;
use quorate_etcd_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use quorate_probe::injected;
use quorate_rpc::admission::Permit;
use tokio_stream::Stream;

use super::stall::StallGuard;
use crate::{
    HandlerBug,
    admission::long_work::Paced,
    backend::{ServerError, SnapshotStream},
    front::{Front, stream_work::StreamWork},
};

/// Bytes in each piece but the last. Source: etcd's `snapshotSendBufferSize`.
const PIECE_BYTES: usize = 32 * 1024;

type Item = Result<SnapshotResponse, ServerError>;

/// Opens a snapshot that holds every write acknowledged before this call, so it needs a quorum.
/// The stream ends if its caller loses the right to take backups.
///
/// # Errors
/// Those of a read barrier and of [`Backend::snapshot`](crate::backend::Backend::snapshot); the
/// caller is refused; [`ServerError::TooManyRequests`] when too many wait.
pub async fn snapshot(
    front: &Arc<Front>,
    _: SnapshotRequest,
) -> Result<StallGuard<SnapshotPieces>, ServerError> {
    let open = front.admission.snapshots.acquire(front.client, 1)?.await;
    if !injected!(front.backend.makes(HandlerBug::BackupUnconfirmed)) {
        front.backend.read_barrier().await?;
    }
    let file_bytes = front.backend.status().view_bytes;
    let source = front.backend.snapshot()?;
    // Checked second, so the state that permits the call is not older than the one that is sent.
    front.check_token()?;
    front.permitted(|access| access.privilege(Privilege::Backup))?;
    let cutter = Cutter {
        version: front.settings.minor_version(),
        size_bytes: 0,
        sent_bytes: 0,
        hash: Hasher(digest::Context::new(&SHA256)),
        rest: BytesMut::new(),
        source: Some(source),
        ready: VecDeque::new(),
    };
    let cutter = Some(StreamWork::on_readers(cutter, |cutter, _| {
        cutter.read();
        Ok((std::mem::take(&mut cutter.ready), cutter.source.is_none()))
    }));
    let pieces =
        SnapshotPieces { front: Arc::clone(front), cutter, ready: VecDeque::new(), _open: open };
    Ok(StallGuard::with_view(pieces, front.stall_policy(), front.backend.views(), file_bytes))
}

/// The pieces of a snapshot, read as the client consumes them.
#[derive(Debug)]
pub struct SnapshotPieces {
    front: Arc<Front>,
    /// Each slice yields pieces, and whether they are the last. `None` from then on.
    cutter: Option<StreamWork<Cutter, (VecDeque<Item>, bool)>>,
    /// Pieces that are cut and not yet sent.
    ready: VecDeque<Item>,
    _open: Permit,
}

impl Paced for SnapshotPieces {
    fn sending(&mut self) {
        if let Some(cutter) = &mut self.cutter {
            cutter.leave();
        }
    }
}

impl Stream for SnapshotPieces {
    type Item = Item;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Item>> {
        let this = &mut *self;
        loop {
            if let Some(piece) = this.ready.pop_front() {
                if let Err(error) =
                    this.front.permitted(|access| access.privilege(Privilege::Backup))
                {
                    this.cutter = None;
                    this.ready.clear();
                    return Poll::Ready(Some(Err(error.into())));
                }
                return Poll::Ready(Some(piece));
            }
            let Some(cutter) = &mut this.cutter else { return Poll::Ready(None) };
            let (pieces, are_last) = ready!(cutter.poll_slice(&this.front, cx))?;
            this.ready = pieces;
            if are_last {
                this.cutter = None;
            }
        }
    }
}

/// Cuts a snapshot into pieces and hashes it on the way.
#[derive(Debug)]
struct Cutter {
    version: String,
    size_bytes: u64,
    sent_bytes: u64,
    hash: Hasher,
    /// Bytes read that do not yet fill a piece.
    rest: BytesMut,
    /// `None` when it was read to its end, or failed.
    source: Option<SnapshotStream>,
    /// The pieces of the current slice.
    ready: VecDeque<Item>,
}

/// A SHA-256 in progress. Without SHA instructions, this library's is twice as fast as `sha2`.
struct Hasher(digest::Context);

impl fmt::Debug for Hasher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Hasher").finish_non_exhaustive()
    }
}

impl Cutter {
    /// Reads the next chunk of the source. An error ends the stream without a hash, so that no
    /// client takes a part for the whole.
    fn read(&mut self) {
        match self.source.as_mut().and_then(|source| source.chunks.next()) {
            Some(Ok((chunk, size_bytes))) => {
                self.size_bytes = size_bytes;
                self.rest.extend_from_slice(&chunk);
            }
            Some(Err(error)) => {
                self.source = None;
                self.ready.push_back(Err(error));
            }
            None => {
                self.source = None;
                self.seal();
            }
        }
        while self.rest.len() >= PIECE_BYTES {
            let piece = self.rest.split_to(PIECE_BYTES).freeze();
            let piece = self.piece(piece);
            self.ready.push_back(Ok(piece));
        }
    }

    /// Queues the last piece, unless it is empty, and the hash.
    fn seal(&mut self) {
        let rest = self.rest.split().freeze();
        let last = self.piece(rest);
        let digest = Bytes::copy_from_slice(self.hash.0.clone().finish().as_ref());
        let seal = SnapshotResponse { remaining_bytes: 0, blob: digest, ..last.clone() };
        let last = (!last.blob.is_empty()).then_some(last);
        self.ready.extend(last.into_iter().chain([seal]).map(Ok));
    }

    fn piece(&mut self, blob: Bytes) -> SnapshotResponse {
        self.hash.0.update(&blob);
        self.sent_bytes += blob.len() as u64;
        SnapshotResponse {
            header: None,
            remaining_bytes: self.size_bytes.saturating_sub(self.sent_bytes),
            blob,
            version: self.version.clone(),
        }
    }
}
