//! The revision of a cluster that is forced from one member.
//!
//! The survivor may lack writes whose revisions clients have seen. As in etcd, it gives those out
//! again, unless the operator asks for a bump, which discards the history as a restore does.
//!
//! No command bumps the revision, and a member of 0.2.0 may join later. So the whole log is applied
//! and cut first, and every later member gets the bumped state by a snapshot. After a crash in
//! between, the next start completes the forcing, and bumps if it has the flag.

use std::num::NonZeroU64;

use quorate_engine::Durability;
use quorate_etcd_kv::{Committed, Store, StoreLimits, transfer::Loader};
use quorate_etcd_member::ServerConfig;
use quorate_host::HostBuilder;
use quorate_node::{Entry, Envelope};
use quorate_raft::{EntryId, EntryKind, Index, SnapshotMeta, Term};

/// Bumps the revision of `store`, if this start forces a new cluster and `config` asks for it.
pub(crate) fn bump(
    opening: &mut HostBuilder,
    config: &ServerConfig,
    limits: StoreLimits,
    installed: Option<&SnapshotMeta>,
    mut store: Store,
) -> anyhow::Result<Store> {
    if !opening.forces() {
        if config.forced_bump_revisions > 0 {
            tracing::warn!(
                "the revision is not bumped: --force-new-cluster-bump-revision counts only in the \
                 start that forces a new cluster. To bump it now, restore a backup with --bump-revision"
            );
        }
        return Ok(store);
    }
    let Some(revisions) = NonZeroU64::new(config.forced_bump_revisions) else {
        tracing::warn!(
            "revisions that only the lost members had are given out again, so restart every client \
             that watches or caches. --force-new-cluster-bump-revision makes them start over instead"
        );
        return Ok(store);
    };
    fold_log(opening, installed, &mut store)?;
    let applied = store.applied();
    let from = store.reader().revision();
    let mut loader = Loader::open(store.into_engine())?;
    loader.bump(revisions)?;
    let store = loader.finish(applied)?;
    tracing::info!(
        from,
        to = store.reader().revision(),
        "bumped the revision, and compacted there"
    );
    Ok(store.with_limits(limits).with_sites(config.site_rules))
}

/// Applies and cuts the whole log.
fn fold_log(
    opening: &mut HostBuilder,
    installed: Option<&SnapshotMeta>,
    store: &mut Store,
) -> anyhow::Result<()> {
    check_bumpable(store)?;
    let applied = store.applied();
    let applied = EntryId { term: Term(applied.term), index: Index(applied.index) };
    let has_log = opening
        .fold_forced_log(applied, installed.cloned(), |first, run| apply(store, first, run))?;
    anyhow::ensure!(
        has_log,
        "this member's log is empty: force another member, or restore a backup"
    );
    check_bumpable(store)
}

fn check_bumpable(store: &Store) -> anyhow::Result<()> {
    let reader = store.reader();
    anyhow::ensure!(
        reader.standby_refusal().is_none() && !reader.has_sites(),
        "a standby, a site and a parent of sites share their revisions with other clusters: start \
         without that flag"
    );
    anyhow::ensure!(
        reader.account_records()?.chain.is_none(),
        "an accountable member's log is part of its hash chain: restore a backup with \
         --bump-revision instead"
    );
    Ok(())
}

fn apply(store: &mut Store, first: Index, entries: &[Entry]) -> anyhow::Result<()> {
    let mut run = Vec::with_capacity(entries.len());
    for (index, entry) in (first.0..).zip(entries) {
        let is_command = entry.meta.kind == EntryKind::Normal;
        let envelope = is_command.then(|| Envelope::open(&entry.payload)).transpose()?;
        let command = envelope.map(|envelope| envelope.command);
        run.push(Committed { index, term: entry.meta.term.0, command, reply_bytes_max: 0 });
    }
    // One call may end before the run does.
    while let Some(next) = run.iter().position(|entry| entry.index > store.applied().index) {
        store.apply(run.split_at(next).1, Durability::Relaxed)?;
    }
    Ok(store.checkpoint()?)
}
