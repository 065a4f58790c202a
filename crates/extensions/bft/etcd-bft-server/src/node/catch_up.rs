//! Catching up: by a snapshot, when the other members have cut the blocks that this one lacks, and
//! after a start on an old copy of the directory.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use prost::Message;
use quorate_bft::{self as bft, protocol, verify_anchor};
use quorate_etcd_api::metrics::Counter;

use super::{BftNode, machine_at, start_engine};
use crate::{
    crypto::MemberCrypto,
    shared::BftChannel,
    transfer::{Chunk, Download, Fetch, Senders, Uploads},
};

#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// The only member whose chunks are taken.
    source: Option<u64>,
    download: Option<Download>,
    senders: Senders,
    uploads: Uploads,
}

impl CatchUp {
    pub(super) fn is_downloading(&self) -> bool {
        self.download.is_some()
    }

    /// Expires idle uploads and a slow download. The cluster tolerates `liars` faulty members.
    pub(super) fn tick(&mut self, liars: usize) {
        self.uploads.expire();
        let is_slow = |it: &mut Download| {
            let (bytes, taken) = it.progress();
            it.is_stalled() || self.senders.is_slow(bytes, taken, liars)
        };
        if self.download.take_if(is_slow).is_some() {
            let peer = format!("{:x}", self.source.take().unwrap_or_default());
            tracing::warn!(peer, "a snapshot download is too slow; trying another member");
            self.senders.too_slow += 1;
        }
    }
}

impl BftNode {
    /// Reports records that the log has lost. Returns whether the engine has dropped this member's
    /// requests for that reason, and the log must be synced.
    pub(super) fn note_lost_records(&mut self) -> bool {
        let status = self.engine.status();
        let (incarnation, lost_records) =
            std::mem::replace(&mut self.seen, (status.incarnation, status.lost_records));
        if status.lost_records > lost_records
            && !std::mem::replace(&mut self.handle.0.published.lock().has_lost_records, true)
        {
            tracing::warn!(
                "the data directory is an old copy, or its disk has lost synced writes: other \
                 members hold messages that this one signed and does not remember; catching up"
            );
        }
        let is_overtaken = status.incarnation != incarnation;
        if is_overtaken {
            self.waiters.abandon();
        }
        is_overtaken
    }

    /// Whether to drop this message of the engine. A member that joins a restored cluster lacks the
    /// state below the first block, so it takes only the certificates that lead to a snapshot.
    pub(super) fn awaits_restored_state(&self, bytes: &[u8]) -> bool {
        let origin = &self.handle.0.origin;
        let is_anchor = || {
            let message = protocol::Message::decode(origin.cluster_id(), bytes);
            matches!(message, Ok(protocol::Message::Anchor { .. }))
        };
        let has_joined = !origin.contacts().is_empty();
        has_joined && self.certified.height == 0 && !origin.restored.is_empty() && !is_anchor()
    }

    pub(super) fn ask_for_snapshot(&mut self, from: &bft::Member) {
        if !self.catch_up.is_downloading() && self.catch_up.senders.may_ask(from.id) {
            self.catch_up.source = Some(from.id);
            self.handle.0.peers.send(from.id, BftChannel::Fetch, Bytes::new());
        }
    }

    pub(super) fn serve_chunk(&mut self, to: u64, bytes: Bytes) -> Result<()> {
        let fetch = Fetch::decode(bytes).ok();
        let Some(fetch) = fetch.filter(|_| self.members.iter().any(|member| member.id == to))
        else {
            self.handle.refuse(to, "fetch");
            return Ok(());
        };
        let shared = &self.handle.0;
        if let Some(chunk) = self.catch_up.uploads.serve(to, &fetch, &self.certified)? {
            if chunk.is_last {
                shared.metrics.snapshots_sent.feed([&format!("{to:x}")], Counter::increment);
            }
            shared.peers.send(to, BftChannel::Chunk, chunk.encode_to_vec().into());
        }
        Ok(())
    }

    pub(super) fn take_chunk(&mut self, from: u64, bytes: Bytes) -> Result<()> {
        if self.catch_up.source != Some(from) {
            return Ok(());
        }
        self.catch_up.source = None;
        let shared = Arc::clone(&self.handle.0);
        let peer = format!("{from:x}");
        let checked = self.continue_download(from, bytes).and_then(|whole| {
            let Some(download) = whole else { return Ok(None) };
            // Blocks may have arrived meanwhile.
            if download.height <= self.engine.status().height {
                return Ok(None);
            }
            let is_ours = self.engine.is_continued_by(&download.anchor);
            ensure!(is_ours, "it is of another cluster with the same keys");
            Ok(Some((download.height, download.anchor.clone(), download.finish()?)))
        });
        let (height, anchor, (digest, files)) = match checked {
            Ok(Some(whole)) => whole,
            Ok(None) => return Ok(()),
            Err(error) => {
                tracing::warn!(peer, error = format!("{error:#}"), "a snapshot is refused");
                shared.metrics.snapshots_unreceived.feed([&peer], Counter::increment);
                self.handle.refuse(from, "snapshot");
                return Ok(());
            }
        };
        // The old engine's votes must be in the log that the new one starts from.
        self.carry_out_effects()?;
        self.log.sync()?;
        self.certified = self.files.install(height, &anchor, &digest, files)?;
        self.machine = machine_at(&self.certified, &shared.metrics)?;
        shared.origin.prepare(&mut self.machine);
        self.publish_state(height)?;
        shared.watches.restored(shared.reader.load().revision());
        self.space.note_checkpoint(digest.bytes());
        self.waiters.abandon();
        self.catch_up.senders = Senders::default();
        self.own_events.clear();
        self.unapplied.clear();
        self.engine = start_engine(&shared, &self.certified, &mut self.log, &mut self.effects)?;
        self.seen = (self.engine.status().incarnation, 0);
        shared.metrics.snapshots_received.feed([&peer], Counter::increment);
        tracing::info!(peer, height, bytes = digest.bytes(), "installed a certified snapshot");
        self.carry_out_effects()?;
        self.log.cut(height)
    }

    /// Takes a chunk and asks for the next. Returns the download after its last chunk.
    fn continue_download(&mut self, from: u64, bytes: Bytes) -> Result<Option<Download>> {
        let shared = &self.handle.0;
        let running = self.catch_up.download.take();
        let chunk = Chunk::decode(bytes)?;
        let mut download = if let Some(download) = running {
            download
        } else {
            let crypto = MemberCrypto::new(&shared.keys.key);
            let checkpoint = verify_anchor(&shared.origin.genesis, &crypto, &chunk.anchor)
                .context("its certificate is invalid")?;
            if checkpoint.height <= self.engine.status().height {
                return Ok(None);
            }
            self.catch_up.senders.note_begun(from);
            let anchor = Bytes::copy_from_slice(&chunk.anchor);
            Download::new(checkpoint.height, anchor, checkpoint.state, self.files.ingest_writer())
        };
        let fetch = download.take(&chunk)?;
        if chunk.is_last {
            return Ok(Some(download));
        }
        shared.peers.send(from, BftChannel::Fetch, fetch.encode_to_vec().into());
        (self.catch_up.source, self.catch_up.download) = (Some(from), Some(download));
        Ok(None)
    }
}
