//! The member's size, as the rules of `quorate_sites::room` need it, and their consequences.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate_etcd_api::backend::{Backend, ServerError};
use quorate_etcd_kv::Command;
use quorate_etcd_proto::etcdserverpb::CompactionRequest;
use quorate_sites::{
    BacklogShares, CacheRoom, Forwarded, ReadSites, SiteChange, SiteOutcome, SiteSpan, fits_quotas,
    room::{QuotaUse, bytes_at_parent},
    shown, site,
};
use tonic::Code;

use crate::SiteDriver;

/// Counts the bytes of a site's call while they are admitted and not yet applied.
pub(crate) struct Incoming<'a> {
    total: &'a AtomicU64,
    bytes: u64,
}

impl Drop for Incoming<'_> {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Relaxed);
    }
}

impl SiteDriver {
    /// This member's size, before `bytes` more arrive.
    pub(crate) fn quota_use(&self, bytes: u64) -> QuotaUse {
        let (used_bytes, quota_bytes) = self.handle.quota_use();
        // This covers the alarm and the disk's reserve.
        let room = self.handle.check_room_for_standby(usize::try_from(bytes).unwrap_or(usize::MAX));
        QuotaUse { used_bytes, quota_bytes, is_full: room.is_err() }
    }

    /// The size with which a call of `bytes` is judged. It includes the calls that came before and
    /// are still on their way, so that many at once do not pass the reserve together.
    pub(crate) fn reserve(&self, bytes: u64) -> (QuotaUse, Incoming<'_>) {
        let earlier = self.incoming_bytes.fetch_add(bytes, Relaxed);
        let mut quota = self.quota_use(bytes);
        quota.used_bytes += earlier;
        (quota, Incoming { total: &self.incoming_bytes, bytes })
    }

    /// At a parent, makes a site's forwarded writes if a client's would have room.
    pub(crate) async fn take_forwarded(
        &self,
        request: Forwarded,
    ) -> Result<SiteOutcome, ServerError> {
        let (quota, _incoming) = self.reserve(bytes_at_parent(&request.writes));
        if !quota.admits_forwarded(&request.writes) {
            return Ok(SiteOutcome::parent_is_full());
        }
        // From feature level 8 on, the state machine judges them again.
        if !fits_quotas(&self.handle.reader(), &request.writes)? {
            return Ok(SiteOutcome::over_quota());
        }
        self.commit(None, SiteChange::Forward(request)).await
    }

    /// At a site, refuses puts under a tenant's prefix that has used up its part of the backlog.
    pub(crate) fn check_backlog_share(&self, spans: &[SiteSpan]) -> Result<(), ServerError> {
        let reader = self.handle.reader();
        let mut quotas = reader.auth().tenants().quotas().peekable();
        if quotas.peek().is_none()
            || !reader.sites(site::link)?.as_ref().is_some_and(BacklogShares::is_scarce)
        {
            return Ok(());
        }
        let tenants = quotas.filter_map(|usage| Some(usage.quota?.prefix)).collect();
        let keys = spans.iter().map(|span| &span.start);
        let mut shares = self.backlog_shares.lock();
        let Some(prefix) = reader.sites(|view| shares.exhausted(view, tenants, keys))? else {
            return Ok(());
        };
        let text = format!(
            "backlog of the site is full for {}: restore the uplink, or run `quorate ctl site add \
             NAME --backlog-bytes BYTES` at the parent",
            shown(&prefix)
        );
        Err(ServerError::Sites(Code::ResourceExhausted, text))
    }

    /// At a site's leader, compacts the history if its caches need the room.
    pub(crate) async fn compact_for_caches(&self, caches: &mut CacheRoom) {
        let (used_bytes, quota_bytes) = self.handle.quota_use();
        if !caches.is_compaction_due(QuotaUse { used_bytes, quota_bytes, is_full: false }) {
            return;
        }
        let revision = self.handle.reader().revision();
        if revision > self.handle.reader().compact_revision() {
            tracing::info!(revision, used_bytes, quota_bytes, "compacting to make room for caches");
            let command = Command::Compaction(CompactionRequest { revision, physical: false });
            if let Err(error) = self.handle.propose_for_sites(&command).await {
                return tracing::warn!(%error, "the compaction for caches has failed");
            }
        }
        caches.note_compaction();
    }
}
