//! The revision of a cluster that is forced from one member.
//!
//! The survivor may lack writes whose revisions clients have seen. So the revision jumps, which
//! discards the history as a restore does. Unless the operator asked for that, the history is first
//! saved as a backup, since this member may have its last copy.
//!
//! No command bumps the revision. So the whole log is applied and cut first, and every later member
//! gets the bumped state by a snapshot. After a crash in between, the next start completes the
//! forcing, and bumps.

use std::num::NonZeroU64;

use anyhow::Context;
use quorate_engine::Durability;
use quorate_etcd_disk::backup::{BUMP_REVISIONS_DEFAULT, Export, Provenance};
use quorate_etcd_kv::{Committed, Store, StoreLimits, transfer::Loader};
use quorate_etcd_member::ServerConfig;
use quorate_host::{Host, HostBuilder};
use quorate_node::{Entry, Envelope};
use quorate_raft::{EntryId, EntryKind, Index, SnapshotMeta, Term};

/// The folder of the data directory with the keys and their history from before each jump.
pub const BEFORE_FORCING: &str = "before-forcing";

/// The start of 2027. Counting from there keeps revisions short for clients that hold them as floats.
const BUMP_EPOCH_MS: u64 = 1_798_761_600_000;
/// The 10,000 writes a second for which [`BUMP_REVISIONS_DEFAULT`] lasts a day.
const BUMP_REVISIONS_PER_MS: u64 = 10;

/// The bump grows with the time. A cluster that was forced earlier from another survivor has left no
/// trace in this directory, and a constant would give its revisions out again.
fn default_bump(now_ms: u64) -> u64 {
    BUMP_REVISIONS_DEFAULT + now_ms.saturating_sub(BUMP_EPOCH_MS) * BUMP_REVISIONS_PER_MS
}

/// Bumps the revision of `store`, if this start forces a new cluster.
pub(crate) fn bump(
    opening: &mut HostBuilder,
    config: &ServerConfig,
    limits: StoreLimits,
    installed: Option<&SnapshotMeta>,
    mut store: Store,
) -> anyhow::Result<Store> {
    let asked = config.forced_bump_revisions;
    // A standby gives out no revisions of its own.
    let is_standby = store.reader().standby_refusal().is_some();
    let revisions = asked.or((!is_standby).then(|| default_bump(config.started_at_ms)));
    let Some(revisions) = revisions.and_then(NonZeroU64::new).filter(|_| opening.forces()) else {
        return Ok(store);
    };
    fold_log(opening, installed, &mut store)?;
    if asked.is_none() {
        set_aside(opening.host(), config, &store).with_context(|| {
            format!(
                "save the history first; to go on without it, give \
                 --force-new-cluster-bump-revision {revisions}"
            )
        })?;
    }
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

/// Saves `store` as a backup that is named after its revision.
fn set_aside(host: &Host, config: &ServerConfig, store: &Store) -> anyhow::Result<()> {
    let vfs = &*host.vfs;
    let folder = config.data_dir.join(BEFORE_FORCING);
    let draft = folder.join("draft");
    let path = folder.join(format!("{}.db", store.reader().revision()));
    vfs.create_dir_all(&folder)?;
    // An interrupted start may have left one.
    let _ = vfs.remove(&draft);
    let version = config.reported_version.clone();
    let export = Export::new(store.reader(), Provenance { version, ..Provenance::default() });
    export.save(vfs, &draft).inspect_err(|_| drop(vfs.remove(&draft)))?;
    vfs.rename(&draft, &path)?;
    vfs.sync_dir(&folder)?;
    vfs.sync_dir(&config.data_dir)?;
    tracing::info!(path = %path.display(), "saved the keys and their history as a backup");
    Ok(())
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
        "a standby, a site and a parent of sites share their revisions with other clusters, and \
         cannot skip any: restore a backup, or give --force-new-cluster-bump-revision 0 and restart \
         every client that watches or caches keys"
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
