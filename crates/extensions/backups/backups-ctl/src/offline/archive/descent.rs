//! A restored cluster's descent: its first revision, and the note that names its parent.

use std::{fs::File, io::Write, path::Path};

use anyhow::{Context, bail};
use quorate_archive_target::Target;
use quorate_cli_common::{datadir::RESTORED_FROM, output};
use quorate_etcd_archive::{REVISION_STEP, Raise, RestoreNote, RestoredRegions};
use quorate_etcd_disk::backup::NewMember;
use quorate_vfs::{RealVfs, Vfs};

use super::surroundings::Surroundings;

/// The note of one restore.
pub(in crate::offline) struct Descent(RestoreNote);

impl Descent {
    /// Raises the default bump of `member` above every backup in its surroundings. Any other is
    /// the operator's choice, and is kept. The restored backup is `source`, at `revision`.
    pub(in crate::offline) fn plan(
        surroundings: &Surroundings,
        source: &str,
        revision: i64,
        member: &mut NewMember,
    ) -> anyhow::Result<Self> {
        let targets: Vec<_> = surroundings.shared.iter().map(|it| &**it).collect();
        let note = RestoreNote {
            history: source.to_owned(),
            revision,
            // No host can share a random id, so no later restore takes this one for its own.
            bootstrap_id: if member.others_join { 0 } else { member.identity.cluster_id },
            bump: member.bump_revisions,
            regions: None,
        };
        if note.bump == 0 {
            return Ok(Self(note));
        }
        if member.others_join {
            return Self::raise_alone(&targets, note, surroundings.local_revision, member);
        }
        let descent = Self::raise(&targets, note, member)?;
        let bump = member.bump_revisions;
        let highest = surroundings.local_revision;
        if revision.saturating_add_unsigned(bump) <= highest {
            // The other hosts may have other directories, and must take the same number.
            output::complain(format_args!(
                "Warning: backup-dir has revision {highest}, so clients may see revisions twice: \
                 restore all hosts with --bump-revision {}",
                descent.0.above(highest).bump
            ));
        }
        Ok(descent)
    }

    /// No other host must arrive at the same number, so every backup counts.
    fn raise_alone(
        targets: &[&dyn Target],
        mut note: RestoreNote,
        local_revision: i64,
        member: &mut NewMember,
    ) -> anyhow::Result<Self> {
        let highest = note.highest_revision(targets).context("find the highest revision")?;
        let Raise { bump, highest, .. } = note.above(highest.max(local_revision));
        if note.bump == REVISION_STEP {
            note.bump = bump;
            member.bump_revisions = bump;
        } else if note.revision.saturating_add_unsigned(note.bump) <= highest {
            warn_of_low_bump(highest, bump);
        }
        Ok(Self(note))
    }

    /// Every host restores by itself, and all must arrive at the same number.
    fn raise(
        targets: &[&dyn Target],
        note: RestoreNote,
        member: &mut NewMember,
    ) -> anyhow::Result<Self> {
        let raise = note.raise(targets, member.identity.me.0);
        let Raise { bump, highest, joins, splits_from, ran_in } =
            raise.context("find the highest archived revision")?;
        if note.bump != REVISION_STEP {
            if let Some(history) = ran_in {
                bail!(
                    "this member has run after the same restore, in archive {history}, and would \
                     return to that cluster without its later writes: {}",
                    ways_out(bump)
                );
            }
            if note.revision.saturating_add_unsigned(note.bump) <= highest && joins.is_none() {
                warn_of_low_bump(highest, bump);
            }
            return Ok(Self(note));
        }
        // The host that never started would take one step for the default, and join the old attempt.
        let bump = if splits_from.is_some() { bump.max(2 * REVISION_STEP) } else { bump };
        if let Some(history) = splits_from {
            output::complain(format_args!(
                "Warning: this restore point was restored before, as the archive {history}, and a \
                 member of that restore never started. Give its host --bump-revision {bump}, or the \
                 other members may refuse it"
            ));
        }
        if let Some(history) = &joins {
            tracing::info!(
                history,
                "the other members were restored already, and this one takes their revision; \
                 if that cluster was given up, restore all hosts anew with --bump-revision {}",
                bump.saturating_add(REVISION_STEP)
            );
        } else if bump > REVISION_STEP {
            tracing::info!(highest, "raising the revision above that of another timeline");
        }
        member.bump_revisions = bump;
        let note = RestoreNote { bump, ..note };
        if joins.is_none()
            && let Some(Raise { bump, highest, .. }) =
                note.raise_above_copies(targets).context("read the full backups' revisions")?
        {
            // A higher number cannot be chosen here: a late host would not arrive at the others'.
            bail!(
                "a full backup has revision {highest}, so clients would see revisions twice: \
                 restore all hosts with --bump-revision {bump}. If the other hosts of this restore \
                 saved it, let this one join them instead, with `quorate ctl member replace`"
            );
        }
        Ok(Self(note))
    }

    /// Also names the archived `regions` that the restore takes.
    pub(super) fn with_regions(self, regions: Option<RestoredRegions>) -> Self {
        Self(RestoreNote { regions, ..self.0 })
    }

    /// Leaves the note in the new member's directory.
    pub(in crate::offline) fn write(&self, data_dir: &Path) -> anyhow::Result<()> {
        let path = data_dir.join(RESTORED_FROM);
        let write = || {
            let mut file = File::create(&path)?;
            file.write_all(&self.0.to_file())?;
            file.sync_all()?;
            RealVfs.sync_dir(data_dir)
        };
        write().with_context(|| format!("write {}", path.display()))
    }
}

fn warn_of_low_bump(highest: i64, bump: u64) {
    tracing::warn!(
        "the archive has revision {highest}, so clients may see revisions twice: leave out \
         --bump-revision, or give {bump}"
    );
}

fn ways_out(bump: u64) -> String {
    // One step is the default, and would be refused again.
    let bump = bump.max(2 * REVISION_STEP);
    format!(
        "restore all hosts with --bump-revision {bump}, also those that are restored already. To \
         keep that cluster instead, start the members that have their data, and ask the doctor"
    )
}
