//! Restores etcd's keys of any source into scratch space, for `ctl undo` and `ctl history`.

use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use quorate_archive_target::Target;
use quorate_cli_common::{
    logging::{self, LogConfig, LogFormat},
    output::listed,
};
use quorate_ctl::{
    backup_keys::DecryptionArgs,
    backup_scratch::{check_room, scratch_engine},
    backup_source::{BeforeCompaction, Origin, PointInTime, Reach, RestoredKeys, SourceArgs},
    offline::restore::open_keys,
};
use quorate_etcd_archive::{
    Catalog, ClusterLabel, Goal, Restore, Stretch,
    lineage::{Backup, Owner},
};
use quorate_etcd_kv::{Timeline, TimelineId};

use super::{
    choice::{Choice, Wanted, choose, choose_archive},
    copy::SavedCopy,
    source::Source,
    verify::STATE_SIZE_FACTOR,
};
use crate::{
    encryption::Decrypt,
    offline::{self, archive::restore as archive},
};

/// See [`RestoreKeys`](quorate_ctl::backup_source::RestoreKeys).
pub(crate) fn restore_keys(
    args: &SourceArgs,
    own: Option<&Timeline>,
    reach: Reach,
    dir: &Path,
    observe: BeforeCompaction<'_>,
) -> Result<RestoredKeys> {
    // One command may restore several times.
    if !tracing::dispatcher::has_been_set() {
        logging::start(&LogConfig { format: LogFormat::Console, ..LogConfig::default() })?;
    }
    let goal_at = |point| match point {
        PointInTime::Revision(revision) => Goal::Revision(revision),
        PointInTime::Time(time_ms) => Goal::Time(time_ms),
    };
    let reach = match reach {
        Reach::State(at) => Reach::State(at.map(goal_at)),
        Reach::Changes(since) => Reach::Changes(since.map(goal_at)),
    };
    let source = Source::open(args.from.as_deref().context("give --from BACKUP")?)?;
    // In a repository that does not know the cluster, its token would select nothing.
    let known = own.filter(|it| source.inventory.ledger.timeline(it.id).is_some());
    let owner = known.map(|it| Owner {
        label: ClusterLabel { token: it.token.clone(), ..ClusterLabel::default() },
        cluster_id: it.cluster_id,
    });
    let mut warnings = Vec::new();
    let (mut keys, held) = match choose_keys(args, &source, owner.as_ref(), reach, &mut warnings)? {
        Choice::History(target, catalog, _) => {
            (of_history(&args.decryption, &**target, catalog, reach, dir, observe)?, None)
        }
        Choice::Copy(copy) => {
            if let Reach::State(Some(Goal::Time(time_ms))) = reach {
                ensure!(
                    copy.time_ms == Some(time_ms),
                    "{} is a full backup, which has no times of changes: leave out --to, or give a \
                     revision",
                    copy.name
                );
            }
            of_copy(&args.decryption, copy, dir)?
        }
    };
    keys.warnings.extend(warnings);
    if let Some(own) = own {
        let id = source.inventory.get(&keys.name).and_then(|it| it.timeline).or(held);
        if source.inventory.ledger.is_past_of(own, &keys.name, id, keys.store.revision()) {
            keys.origin = Origin::Own;
        } else if let Some(id) = id {
            keys.origin = Origin::Other(id);
        }
    }
    Ok(keys)
}

/// Chooses as a restore does, but takes changes from an archive if there is one.
fn choose_keys<'s>(
    args: &SourceArgs,
    source: &'s Source,
    owner: Option<&Owner>,
    reach: Reach<Goal>,
    warnings: &mut Vec<String>,
) -> Result<Choice<'s>> {
    let mut history = args.history.as_deref();
    let copy = args.copy.as_deref();
    let is_single =
        source.copies.len() == 1 && source.histories.len() + source.unreadable.len() == 0;
    let goal = match reach {
        // A copy has older revisions too, which the caller may read.
        _ if is_single || copy.is_some() => None,
        Reach::State(Some(goal)) => Some(goal),
        Reach::State(None) => bail!(
            "{} offers several restore points: choose one with --to or --copy; `quorate backup \
             list` shows them",
            source.shown
        ),
        Reach::Changes(since) => {
            if history.is_none() {
                history = choose_archive(source, owner, since.unwrap_or(Goal::Latest))?;
                warnings.extend(history.and_then(|it| other_archives(source, it)));
            }
            Some(Goal::Latest)
        }
    };
    choose(source, Wanted { goal, history, copy, owner })
}

/// Names the archives of the same lineage, since a replay reads only one.
fn other_archives(source: &Source, name: &str) -> Option<String> {
    let lineage = source.inventory.get(name)?.timeline?.lineage;
    let is_other = |it: &&Backup| it.is_history && it.lineage() == lineage && it.name != name;
    let others = listed(source.inventory.backups.iter().filter(is_other).map(|it| &it.name));
    (!others.is_empty()).then(|| {
        format!(
            "only the archive {name} is read. For the changes before or after it, give --history \
             one of {others}"
        )
    })
}

/// Returns the keys, and the timeline that their file names.
pub(super) fn of_copy(
    decryption: &DecryptionArgs,
    copy: &SavedCopy,
    dir: &Path,
) -> Result<(RestoredKeys, Option<TimelineId>)> {
    let name = copy.name.clone();
    ensure!(
        !copy.is_encrypted || decryption.is_given(),
        "{name} is encrypted: give its private key with --decrypt-with FILE"
    );
    let mut warnings: Vec<_> = copy.gaps.iter().chain(&copy.warnings).cloned().collect();
    if !copy.is_encrypted && decryption.is_given() {
        warnings.push(format!("{name} is not encrypted"));
    }
    let decryption = decryption.only_if(copy.is_encrypted);
    let (files, _download) = copy.files(&decryption, dir, check_room)?;
    let file =
        files.keys.with_context(|| format!("{name} has only regions, and none of etcd's keys"))?;
    let database = open_keys(&file, &decryption, false)?;
    check_room(dir, database.size_bytes().saturating_mul(STATE_SIZE_FACTOR))?;
    let members =
        || Origin::Members(database.provenance().members.iter().map(|it| it.id).collect());
    let origin = copy.cluster_id.map_or_else(members, Origin::Cluster);
    let store = offline::load(&database, scratch_engine(dir)?)?;
    let timeline = database.provenance().timeline.map(|it| it.id);
    Ok((RestoredKeys { store, name, origin, warnings }, timeline))
}

pub(super) fn of_history(
    decryption: &DecryptionArgs,
    target: &dyn Target,
    catalog: &Catalog,
    reach: Reach<Goal>,
    dir: &Path,
    observe: BeforeCompaction<'_>,
) -> Result<RestoredKeys> {
    let identities = decryption.identities()?;
    let mut warnings = Vec::new();
    let goal = match reach {
        Reach::State(goal) => goal.unwrap_or(Goal::Latest),
        Reach::Changes(since) => end_of_range(catalog, since, &mut warnings),
    };
    let mut restore =
        Restore::plan(target, identities.as_ref(), catalog, goal).map_err(|error| {
            anyhow!(
                format!("{:#}", archive::explain(error, catalog)).replace("--to-revision", "--to")
            )
        })?;
    if let Reach::Changes(since) = reach {
        restore.begin_before(since);
    }
    let leg = catalog.legs().into_iter().rfind(|leg| Some(leg.base) == restore.base());
    let base_bytes = leg.and_then(|leg| leg.base_bytes_max(target, catalog).ok()).unwrap_or(0);
    check_room(dir, base_bytes.saturating_mul(1 + STATE_SIZE_FACTOR))?;
    Ok(RestoredKeys {
        store: archive::load_observed(
            &mut restore,
            dir,
            scratch_engine(dir)?,
            &|_| Ok(()),
            observe,
        )?,
        name: catalog.history().to_owned(),
        origin: catalog.cluster_id().map_or(Origin::Members(Vec::new()), Origin::Cluster),
        warnings,
    })
}

/// The end of the restorable range that follows `since`, or of the newest one. A replay cannot
/// cross a gap.
fn end_of_range(catalog: &Catalog, since: Option<Goal>, warnings: &mut Vec<String>) -> Goal {
    let all = catalog.stretches();
    let ranges = || all.iter().filter(|it| it.is_restorable);
    let follows = |range: &&Stretch| match since {
        Some(Goal::Revision(revision)) => range.to.revision > revision,
        Some(Goal::Time(time_ms)) => range.to.time_ms > time_ms,
        Some(Goal::Latest) | None => false,
    };
    let Some(Stretch { from, to, .. }) = ranges().find(follows).or_else(|| ranges().next_back())
    else {
        return Goal::Latest;
    };
    if all.len() > 1 {
        warnings.push(format!(
            "the archive has a gap, and only its revisions {} to {} are read: choose another range \
             with --since; `quorate backup list` shows them",
            from.revision, to.revision
        ));
    }
    Goal::Revision(to.revision)
}
