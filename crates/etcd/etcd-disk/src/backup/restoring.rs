//! Restores a state as the data directory of a member of a new cluster.
//!
//! Raft assumes that members that begin at the same entry have the same state. So the id of a
//! multi-member cluster depends on the data: the others reject a member that was restored from
//! another backup, or from none, whereas in etcd it would diverge forever.
//!
//! A backup holds no feature level. The restore stores one, so the level is in force from the first
//! request on, even if some members never start.

use std::{num::NonZeroU64, path::Path, sync::Arc};

use quorate_engine::Engine;
use quorate_etcd_kv::{
    Applied, COMMAND_VERSION, FEATURE_LEVEL_FIRST, HashKv, Store, transfer::Loader,
};
use quorate_host::{Bootstrap, Identity};
use quorate_raft::{EntryId, Index, TERM_JUMP_MAX, Term};
use quorate_vfs::Vfs;

use crate::backup::{
    Meter, Stage,
    error::{Cause, During, Error, Result},
    hash_kv,
    meter::fingerprint,
};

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
        }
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
    let NewMember { mut identity, term, bump_revisions, raises_term, feature_level } = member;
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
    let is_alone = identity.members.len() == 1;
    let first = Applied { index: 1, term: if is_alone { term.max(1) } else { 1 } };
    let store = loader.finish(first)?;
    if !is_alone {
        let tell = Stage::Fingerprint.begin(store.size()?.in_use, meter);
        identity.cluster_id ^= fingerprint(&store.reader(), tell)?;
        // The level is part of the state. The first one leaves the id as earlier builds compute it.
        identity.cluster_id ^= u64::from(store.feature_level() - FEATURE_LEVEL_FIRST);
    }
    if !store.reader().alarms()?.is_empty() {
        tracing::warn!("the data has alarms raised, which stay: see `quorate ctl alarm list`");
    }
    let hash = hash_kv(&store, 0, meter)?;
    drop(store);
    let last = EntryId { term: Term(first.term), index: Index(first.index) };
    bootstrap.in_term(Term(raised_term)).finish(&identity, last)?;
    Ok(Restored { identity, hash })
}
