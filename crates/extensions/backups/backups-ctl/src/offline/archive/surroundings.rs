//! The repositories that tell a restore what came before it: its source, and those that the new
//! cluster's configuration names.

use std::{path::Path, sync::Arc};

use anyhow::{Result, anyhow};
use quorate_archive_target::{Directory, Target, TargetUrl};
use quorate_cli_common::output;
use quorate_etcd_archive::{
    ScheduledFile,
    copy_expiry::usable_copies,
    lineage::{LOOSE_FILES_FOLDER, Ledger},
};
use quorate_etcd_kv::Timeline;

/// What a restore knows beside its backup.
#[derive(Default)]
pub(in crate::offline) struct Surroundings {
    /// The repositories that every host sees alike. Only they may change the first revision.
    pub(super) shared: Vec<Arc<dyn Target>>,
    /// The highest revision in a `backup-dir` that may be this host's own.
    pub(super) local_revision: i64,
    ledger: Ledger,
    /// The members' token as backups record it, if the configuration file states one.
    token: Option<String>,
}

impl Surroundings {
    /// Knows no repository yet. Only a configuration file shows the token that the members will run
    /// with, so the flag's is not given here.
    pub(in crate::offline) fn new(token: Option<&str>) -> Self {
        Self { token: token.map(|it| Timeline::recorded_token(it).to_owned()), ..Self::default() }
    }

    /// Whether they have no backup that a restore must rise above.
    pub(in crate::offline) fn is_empty(&self) -> bool {
        self.shared.is_empty() && self.local_revision == 0
    }

    /// Adds the repository that holds the backup.
    pub(in crate::offline) fn add_source(&mut self, target: Arc<dyn Target>) {
        self.shared.push(target);
    }

    pub(in crate::offline) fn add_timelines(&mut self, ledger: &Ledger) {
        self.ledger.extend(ledger.records().iter().cloned());
    }

    /// Adds the value of `archive-to` or `backup-dir`. It may have been
    /// lost with the cluster, so a failure is only a warning.
    ///
    /// Byzantine-safe members must all begin with the same timeline, so for them a directory that
    /// may differ between hosts adds none.
    pub(in crate::offline) fn add_configured(&mut self, key: &str, place: &str, is_for_bft: bool) {
        let mut add = || -> Result<()> {
            let url = TargetUrl::parse(place).map_err(|why| anyhow!(why))?;
            let target = url.open()?;
            let mut ledger = Ledger::read(&*target)?;
            match &url {
                TargetUrl::Directory(dir) if key == "backup-dir" => {
                    let copies = usable_copies(&*target)?.into_iter().map(|it| it.revision);
                    let files = ScheduledFile::all_in(dir).unwrap_or_default();
                    let revisions = copies.chain(files.iter().filter_map(|it| it.revision));
                    self.local_revision = revisions.max().unwrap_or(0);
                    if is_for_bft {
                        return Ok(());
                    }
                    ledger.extend(loose_records(dir)?.records().iter().cloned());
                }
                TargetUrl::Directory(_) | TargetUrl::Bucket(_) => self.shared.push(target),
            }
            self.add_timelines(&ledger);
            Ok(())
        };
        if let Err(error) = add() {
            output::complain(format_args!(
                "Warning: the configuration's {key} cannot be read ({error:#}), so clients may see \
                 its revisions twice: give all hosts a --bump-revision that passes them"
            ));
        }
    }

    /// The timeline that the new cluster begins from the backup `source`, which is of `parent`.
    pub(in crate::offline) fn timeline(&self, parent: Option<&Timeline>, source: &str) -> Timeline {
        let timeline = self.ledger.restored(parent, self.token.as_deref());
        Timeline { source: source.to_owned(), ..timeline }
    }
}

/// The timelines of the loose files in `dir`.
pub(in crate::offline) fn loose_records(dir: &Path) -> Result<Ledger> {
    Ok(Ledger::read(&Directory::new(dir.join(LOOSE_FILES_FOLDER)))?)
}
