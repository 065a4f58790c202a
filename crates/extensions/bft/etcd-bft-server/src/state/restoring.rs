//! Restores a backup as the first state of a new cluster.
//!
//! The result depends only on the backup and the bump of the revision. Initial members compare its
//! digest before they build the genesis, which names it.

use std::{num::NonZeroU64, ops::ControlFlow};

use anyhow::{Context, Result};
use quorate_engine::{ALL_KEYS, Batch, Direction, Staged, View};
use quorate_etcd_kv::{Applied, Reader, Store, transfer::Loader};
use quorate_etcd_proto::etcdserverpb::RangeRequest;

use super::{
    ADOPTED_ROOT, BftDirectory, OWN_TABLES, StateDigest, TOTALS, leases::Leases,
    machine::TOTALS_KEY, tables,
};

impl BftDirectory {
    /// Whether the state was restored from a cluster that required signatures.
    ///
    /// # Errors
    /// The files are damaged.
    pub fn inherits_signatures(&self) -> Result<bool> {
        let key = quorate_engine::protection_key(ADOPTED_ROOT.table, ADOPTED_ROOT.prefix);
        Ok(self.certified()?.view.get(quorate_engine::Table("meta"), &key)?.is_some())
    }

    /// Makes the data that `load` returns this member's first state, and returns its revision. It
    /// skips `bump_revisions`, with all history before them compacted; 0 keeps both. After a crash
    /// or an error no member starts here, and the same call can be made again.
    ///
    /// # Errors
    /// The directory holds a member; those of `load` and of the disk.
    pub fn restore(
        &mut self,
        bump_revisions: u64,
        load: impl FnOnce() -> Result<Store>,
    ) -> Result<i64> {
        let mut revision = 0;
        self.restore_with(|writer| {
            let mut loader = Loader::open(load()?.into_engine())?;
            if let Some(revisions) = NonZeroU64::new(bump_revisions) {
                loader
                    .bump(revisions)
                    .with_context(|| format!("bump the revision by {revisions}"))?;
            }
            // They refer to the earlier cluster's members.
            loader.clear_space_alarms()?;
            // This mode keeps its feature level and its settings outside the key space.
            for name in loader.keep_settings(0)? {
                tracing::warn!(
                    name,
                    "--consensus bft takes no setting from a backup: the members' flags count"
                );
            }
            let store = loader.finish(Applied { index: 1, term: 1 })?;
            let reader = store.reader();
            let mut digest = StateDigest::default();
            revision = reader.revision();
            if !reader.alarms()?.is_empty() {
                tracing::warn!(
                    "the data has alarms raised, which stay: see `quorate ctl alarm list`"
                );
            }
            let view = Staged::with(reader.view().clone(), own_rows(&reader)?);
            for table in tables() {
                let mut copy = |key: &[u8], value: &[u8]| {
                    digest.add(table, key, value)?;
                    anyhow::Ok(writer.put(table, key, value)?)
                };
                let mut copied = Ok(());
                view.scan(table, ALL_KEYS, Direction::Forward, &mut |key, value| {
                    copied = copy(key, value);
                    if copied.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
                })?;
                copied?;
            }
            Ok(digest)
        })?;
        Ok(revision)
    }
}

/// The rows beside the key space. Each lease gets its whole TTL from the first block on.
fn own_rows(reader: &Reader) -> Result<Batch> {
    let mut batch = Batch::new();
    let mut leases = Leases::default();
    for (id, lease) in reader.leases()? {
        leases.grant(id, lease.ttl);
    }
    leases.write(&mut batch);
    for table in OWN_TABLES {
        for (key, value) in reader.inherited_rows(table)? {
            // The initial members adopt their own root instead, since a restore is the way to a new
            // one.
            if !ADOPTED_ROOT.covers(table, &key) {
                batch.put(table, key, value);
            }
        }
    }
    let key = "\0".into();
    let range_end = "\0".into();
    let all = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    batch.put(TOTALS, TOTALS_KEY, [0, 0, reader.range(&all)?.count].map(i64::to_be_bytes).concat());
    Ok(batch)
}
