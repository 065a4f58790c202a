//! A snapshot of the state as a stream: pieces of 32 KiB, then the SHA-256 of them all.
//!
//! Both the stream and what is inside are etcd's, so its tools save, check and restore it
//! (`docs/formats/backup.md`).
//!
//! The state is read as the client consumes it, on a reader and in turn with all other long work.
//! One chunk is read while the one before is sent. So a snapshot whose client does not read costs
//! two chunks, and one whose client leaves ends. A member that has paused passes on a peer's
//! snapshot, since its own state lacks writes.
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
use futures_util::stream::{self, BoxStream, StreamExt as _};
use quorate_etcd_kv::auth::Privilege;
use quorate_etcd_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use quorate_probe::injected;
use quorate_rpc::admission::Permit;
use tokio_stream::Stream;

use super::stall::StallGuard;
use crate::{
    HandlerBug,
    admission::long_work::Paced,
    backend::{PageSource, PeerView, ServerError, SnapshotStream},
    front::{Front, stream_work::StreamWork},
};

/// Bytes in each piece but the last. Source: etcd's `snapshotSendBufferSize`.
const PIECE_BYTES: usize = 32 * 1024;

type Item = Result<SnapshotResponse, ServerError>;
/// Some pieces, and whether they are the last.
type Pieces = (VecDeque<Item>, bool);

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
    // After `Unavailable`, etcd's client would ask this member again without end, and say nothing.
    let refused = |error: ServerError| ServerError::Refused(error.to_string());
    let version = front.settings.minor_version();
    let (source, file_bytes) =
        if let Some(peer) = front.backend.consult_peer().await.map_err(refused)? {
            (Source::Peer(relay(peer, version)), 0)
        } else {
            if !injected!(front.backend.makes(HandlerBug::BackupUnconfirmed)) {
                front.backend.read_barrier().await?;
            }
            let file_bytes = front.backend.status().view_bytes;
            let cutter = Cutter::new(Some(front.backend.snapshot()?), version);
            let cutter = StreamWork::on_readers(cutter, |cutter, _| {
                cutter.read();
                Ok((std::mem::take(&mut cutter.ready), cutter.source.is_none()))
            });
            (Source::Own(Box::new(cutter)), file_bytes)
        };
    // Checked second, so the state that permits the call is not older than the one that is sent.
    front.check_token()?;
    front.permitted(|access| access.privilege(Privilege::Backup))?;
    let source = Some(source);
    let pieces =
        SnapshotPieces { front: Arc::clone(front), source, ready: VecDeque::new(), _open: open };
    Ok(StallGuard::with_view(pieces, front.stall_policy(), front.backend.views(), file_bytes))
}

/// Cuts the snapshot of `peer`, which ends it if users or roles change meanwhile.
fn relay(peer: PeerView, version: String) -> BoxStream<'static, Pieces> {
    let next = |(fetch, mut cutter, number): (PageSource, Cutter, u64)| async move {
        let fetched = fetch(number);
        let is_last = match fetched.await {
            Ok(page) => {
                cutter.size_bytes = page.size_bytes;
                cutter.cut(page.bytes);
                if page.is_last {
                    cutter.seal();
                }
                page.is_last
            }
            Err(error) => {
                cutter.ready.push_back(Err(error));
                true
            }
        };
        Some(((std::mem::take(&mut cutter.ready), is_last), (fetch, cutter, number + 1)))
    };
    stream::unfold((peer.snapshot, Cutter::new(None, version), 0), next).boxed()
}

/// The pieces of a snapshot, read as the client consumes them.
#[derive(Debug)]
pub struct SnapshotPieces {
    front: Arc<Front>,
    /// `None` once it has yielded the last pieces.
    source: Option<Source>,
    /// Pieces that are cut and not yet sent.
    ready: VecDeque<Item>,
    _open: Permit,
}

enum Source {
    Own(Box<StreamWork<Cutter, Pieces>>),
    Peer(BoxStream<'static, Pieces>),
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Source").finish_non_exhaustive()
    }
}

impl Paced for SnapshotPieces {
    fn sending(&mut self) {
        if let Some(Source::Own(cutter)) = &mut self.source {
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
                    this.source = None;
                    this.ready.clear();
                    return Poll::Ready(Some(Err(error.into())));
                }
                return Poll::Ready(Some(piece));
            }
            let (pieces, are_last) = match &mut this.source {
                None => return Poll::Ready(None),
                Some(Source::Own(cutter)) => ready!(cutter.poll_slice(&this.front, cx))?,
                Some(Source::Peer(pieces)) => {
                    ready!(pieces.poll_next_unpin(cx)).unwrap_or((VecDeque::new(), true))
                }
            };
            this.ready = pieces;
            if are_last {
                this.source = None;
            } else if let Some(Source::Own(cutter)) = &mut this.source {
                cutter.read_ahead(&this.front);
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
    /// `None` when it was read to its end or failed, and for a peer's snapshot.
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
    fn new(source: Option<SnapshotStream>, version: String) -> Self {
        Self {
            version,
            size_bytes: 0,
            sent_bytes: 0,
            hash: Hasher(digest::Context::new(&SHA256)),
            rest: BytesMut::new(),
            source,
            ready: VecDeque::new(),
        }
    }

    /// Reads the next chunk of the source. An error ends the stream without a hash, so that no
    /// client takes a part for the whole.
    fn read(&mut self) {
        match self.source.as_mut().and_then(|source| source.chunks.next()) {
            Some(Ok((chunk, size_bytes))) => {
                self.size_bytes = size_bytes;
                self.cut(chunk);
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
    }

    /// Queues the pieces that `chunk` completes. Only one that spans two chunks is a copy.
    fn cut(&mut self, mut chunk: Bytes) {
        while self.rest.len() + chunk.len() >= PIECE_BYTES {
            let mut blob = chunk.split_to(PIECE_BYTES - self.rest.len());
            if !self.rest.is_empty() {
                self.rest.extend_from_slice(&blob);
                blob = std::mem::take(&mut self.rest).freeze();
            }
            let piece = self.piece(blob);
            self.ready.push_back(Ok(piece));
        }
        if !chunk.is_empty() {
            self.rest.reserve(PIECE_BYTES - self.rest.len());
            self.rest.extend_from_slice(&chunk);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_whole_whatever_the_chunks() {
        let sizes = [0, 1, 4096, PIECE_BYTES - 1, PIECE_BYTES, 2 * PIECE_BYTES + 4096];
        for choice in 0..sizes.len().pow(3) {
            let size = |place| sizes[choice / sizes.len().pow(place) % sizes.len()];
            let chunks = [0, 1, 2].map(|nth| Bytes::from(vec![nth; size(nth.into())]));
            let all = chunks.concat();
            let size_bytes = all.len() as u64;
            let chunks = Box::new(chunks.into_iter().map(move |chunk| Ok((chunk, size_bytes))));
            let mut cutter = Cutter::new(Some(SnapshotStream { chunks }), String::new());
            while cutter.source.is_some() {
                cutter.read();
            }
            let hash = digest::digest(&SHA256, &all);
            let blobs = cutter.ready.into_iter().map(|piece| piece.unwrap().blob);
            assert!(blobs.eq(all.chunks(PIECE_BYTES).chain([hash.as_ref()])), "{choice}");
        }
    }
}
