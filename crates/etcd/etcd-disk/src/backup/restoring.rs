//! Restores a state as the data directory of a member of a new cluster.
//!
//! Raft assumes that members that begin at the same entry have the same state. So the id of a
//! multi-member cluster depends on the data: the others reject a member that was restored from
//! another backup, or from none, whereas in etcd it would diverge forever.
//!
//! If the [others join](NewMember::others_join), only one directory has the state. Its cluster's id
//! is random, so that no directory of another restore, or of the lost cluster, is ever let in.
//!
//! A backup holds no feature level. The restore stores one, so the level is in force from the first
//! request on, even if some members never start.

use std::{collections::BTreeSet, num::NonZeroU64, path::Path, sync::Arc};

use quorate_engine::Engine;
use quorate_etcd_kv::{
    Applied, COMMAND_VERSION, FEATURE_LEVEL_FIRST, FEATURE_LEVEL_RESTORE_GATE, HashKv, MemberInfo,
    Rewritten, Store, UnfinishedRestore, transfer::Loader,
};
use quorate_host::{Bootstrap, Identity};
use quorate_lsm::LsmResources;
use quorate_raft::{EntryId, Index, NodeId, TERM_JUMP_MAX, Term};
use quorate_storage::{EngineConfig, StateDir};
use quorate_vfs::Vfs;

use crate::backup::{
    Meter, Stage,
    error::{Cause, During, Error, Result},
    hash_kv,
    meter::fingerprint,
    stopped::COPIED_BYTES_MAX,
};
use crate::state;

/// More revisions than a cluster makes in a day at 10,000 writes a second. A restore from an
/// archive takes a multiple of it, if another history needs that.
pub const BUMP_REVISIONS_DEFAULT: u64 = 1_000_000_000;

/// The term rises by one for so many skipped revisions, so that a later restore outruns an earlier one.
const REVISIONS_PER_TERM: u64 = 100_000;
/// The rise exceeds the elections that a restore may have undone. It stays small, since a member
/// that joins later follows its leader's term only in steps of [`TERM_JUMP_MAX`].
const TERM_RISE_MIN: u64 = 10_000;

/// The member that a restored directory becomes.
#[derive(Clone, Debug)]
pub struct NewMember {
    /// The member, and all that begin with it.
    pub identity: Identity,
    /// The term that it continues from if it is alone, and so keeps the cluster's id: some clients
    /// distrust a term that decreases.
    pub term: u64,
    /// The number of revisions to skip, with all history before them compacted; 0 keeps both.
    pub bump_revisions: u64,
    /// Whether its term begins well above the backup's, which its cluster may have passed.
    pub raises_term: bool,
    /// The feature level at which its cluster begins.
    pub feature_level: u8,
    /// Whether it begins as the only voter, and the identity's other members as learners with empty
    /// directories. It needs [`FEATURE_LEVEL_RESTORE_GATE`].
    pub others_join: bool,
    /// The member that is to load the backup's regions.
    pub loader: Option<NodeId>,
}

impl NewMember {
    /// A member at the newest feature level that keeps the revisions and their history.
    pub fn new(identity: Identity) -> Self {
        Self {
            identity,
            term: 1,
            bump_revisions: 0,
            raises_term: false,
            feature_level: COMMAND_VERSION,
            others_join: false,
            loader: None,
        }
    }

    /// Whether its cluster knows by a replicated fact that the restore is unfinished.
    pub fn has_gate(&self) -> bool {
        self.feature_level >= FEATURE_LEVEL_RESTORE_GATE
    }

    fn unfinished(&self) -> UnfinishedRestore {
        assert!(self.has_gate() || !self.others_join, "nothing would keep clients out");
        let loader = self.loader.filter(|_| self.has_gate()).map(|it| it.0);
        UnfinishedRestore { awaits_members: self.others_join, loader }
    }
}

/// The result of a restore.
#[derive(Clone, Debug)]
pub struct Restored {
    /// The identity of the directory's member.
    pub identity: Identity,
    /// The member's future response to `HashKV`.
    pub hash: HashKv,
}

/// Makes `data_dir` the directory of `member`, with the data that `load` puts into an empty engine.
/// After a crash or an error no member starts on the partial directory, and the same call can be
/// made again.
///
/// # Errors
/// The directory holds a member; those of `load` and of the disk.
pub fn restore<E: Into<Cause>>(
    vfs: &Arc<dyn Vfs>,
    data_dir: &Path,
    member: NewMember,
    load: impl FnOnce(Box<dyn Engine>) -> Result<Store, E>,
    meter: Meter<'_>,
) -> Result<Restored> {
    let unfinished = member.unfinished();
    let NewMember {
        mut identity,
        term,
        bump_revisions,
        raises_term,
        feature_level,
        others_join,
        ..
    } = member;
    let (bootstrap, engine) = Bootstrap::begin(vfs, data_dir)?;
    let loaded = load(engine).map_err(|error| Error::Load(error.into()))?;
    // Clients such as Patroni refuse a lower term. Only the member's own term rises, and not that of
    // its first entry, so the hosts need not agree on it.
    let rise = (bump_revisions / REVISIONS_PER_TERM).clamp(TERM_RISE_MIN, TERM_JUMP_MAX);
    let raised_term = if raises_term { loaded.applied().term + rise } else { 0 };
    let mut loader = Loader::open(loaded.into_engine())?;
    if let Some(revisions) = NonZeroU64::new(bump_revisions) {
        loader.bump(revisions).during(|| format!("bump the revision by {revisions}"))?;
    }
    // Space alarms refer to other members' files and quotas, so no member here would clear them.
    if loader.clear_space_alarms()? > 0 {
        tracing::info!("cleared the NOSPACE alarm: a member that is out of quota raises it again");
    }
    loader.raise_level(feature_level)?;
    for name in loader.keep_settings(feature_level)? {
        tracing::warn!(
            name,
            "this feature level lacks a setting of the backup: the members' flags count"
        );
    }
    loader.leave_unfinished(unfinished)?;
    let mut learners = BTreeSet::new();
    if others_join {
        identity.cluster_id = vfs.random().during(|| "draw the cluster's id".to_owned())?.max(1);
        learners = demote_others(&mut identity, &mut loader)?;
    }
    let is_alone = identity.members.len() == 1;
    let first = Applied { index: 1, term: if is_alone { term.max(1) } else { 1 } };
    let store = loader.finish(first)?;
    if !is_alone {
        let tell = Stage::Fingerprint.begin(store.size()?.in_use, meter);
        identity.cluster_id ^= fingerprint(&store.reader(), tell)?;
        // The level is part of the state. The first one leaves the id as earlier builds compute it.
        identity.cluster_id ^= u64::from(store.feature_level() - FEATURE_LEVEL_FIRST);
        identity.cluster_id ^= unfinished.loader.unwrap_or(0);
    }
    for setting in store.reader().returning_settings()? {
        tracing::info!(
            name = setting.name,
            "restored a cluster setting: see `quorate ctl settings`"
        );
    }
    if !store.reader().alarms()?.is_empty() {
        tracing::warn!("the data has alarms raised, which stay: see `quorate ctl alarm list`");
    }
    let hash = hash_kv(&store, 0, meter)?;
    drop(store);
    if !learners.is_empty() {
        migrate(vfs, data_dir, meter)?;
    }
    let last = EntryId { term: Term(first.term), index: Index(first.index) };
    bootstrap.in_term(Term(raised_term)).with_learners(learners).finish(&identity, last)?;
    Ok(Restored { identity, hash })
}

/// Moves the state into table files, as the member would at its start. The others can then fetch
/// those files, instead of pairs that each must install while the member migrates too.
fn migrate(vfs: &Arc<dyn Vfs>, data_dir: &Path, meter: Meter<'_>) -> Result<()> {
    let dir = StateDir::lock(Arc::clone(vfs), &data_dir.join("state"), EngineConfig::default())?;
    let resources = LsmResources::default();
    let mut store = Store::open(state::open(&dir, &resources)?)?;
    let mut tell = Stage::Defragment.begin(store.size()?.in_use, meter);
    loop {
        match store.rewrite_into(|old| state::migrate(&dir, &resources, old), COPIED_BYTES_MAX)? {
            Rewritten::Partly { copied_bytes } => tell(copied_bytes),
            Rewritten::Wholly(_) => return Ok(()),
            Rewritten::Failed(error) => {
                tracing::warn!(%error, "the state stays in redb, so the others join more slowly");
                return Ok(());
            }
        }
        if let Some(step) = store.next_file_compaction()? {
            step();
        }
    }
}

/// Takes the other members out of `identity`, and records them as `member add` would. Returns their
/// ids.
fn demote_others(identity: &mut Identity, loader: &mut Loader) -> Result<BTreeSet<NodeId>> {
    let me = identity.me;
    for member in identity.members.values() {
        loader.note_member(&MemberInfo {
            id: member.id.0,
            peer_urls: member.peer_urls.clone(),
            votes_when_ready: member.id != me,
            ..MemberInfo::default()
        })?;
    }
    Ok(identity.members.extract_if(.., |id, _| *id != me).map(|(id, _)| id).collect())
}
