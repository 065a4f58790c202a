//! `backup restore`: chooses a restore point of any source, and hands it to the restore of its
//! format.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Result, anyhow, ensure};
use clap::Args;
use quorate_cli_common::{
    CliError,
    configured_member::{ConfigReader, ConfiguredMember},
    output,
};
use quorate_ctl::{args::bad_arguments, backup_scratch::check_free};
use quorate_etcd_archive::{
    ClusterLabel, Goal, RestoreNote,
    lineage::{Backup, Owner},
};
use quorate_etcd_disk::backup::{Database, NewMember};
use quorate_etcd_proto::etcdserverpb::Member;

use super::{
    choice::{Choice, Wanted, choose},
    copy::{Place, SavedCopy},
    description::{self, Restored},
    source::Source,
};
use crate::offline::{
    archive::{
        self,
        descent::Descent,
        restore::{ArchiveRestoreArgs, RestorePoint},
        shown_time,
        surroundings::Surroundings,
    },
    whole_backup,
};

/// The name of a backup outside any repository. Its path may differ between hosts.
const FILE_SOURCE: &str = "a file";

const OUTDATED_KEY: &str = "This directory of `quorate init` may be an older copy: use the newer \
    one. If it is lost, give a --to-time before the backup key was replaced";

const UNREAD: &str = "The dry run has not read the backup's data, and has not checked the data \
    directory. So the restore may still fail: on a missing or wrong key, on damage, on a lack of \
    space, or on flags that the data rules out. To rehearse it, restore into an empty directory.";

const EXAMPLES: &str =
    "Run it once with --others-join, or else for every member of the new cluster, with the same source and restore point.

Examples:
  quorate backup restore /srv/backups --to-latest --others-join --config-file /etc/quorate/quorate.yaml
  quorate backup restore s3://saved/prod --to-time '2026-12-28 14:05 +01:00' --config-file m1.yaml
  quorate backup restore s3://saved/prod --copy before-upgrade --config-file m1.yaml
  quorate backup restore snapshot.db.age --decrypt-with backup.key --data-dir /var/lib/quorate";

/// The flags whose values a configuration file gives.
const CONFIGURED: [&str; 5] =
    ["name", "data_dir", "initial_advertise_peer_urls", "initial_cluster_token", "consensus"];

#[derive(Debug, Args)]
#[command(
    after_help = EXAMPLES,
    mut_group("goal", |it| it.required(false)),
    mut_arg("file", |it| it.value_name("SOURCE").help(super::SOURCE_HELP)),
)]
pub(in crate::offline) struct BackupRestoreArgs {
    /// The member's configuration file, for its name, data directory, peers, token and mode
    #[arg(long, value_name = "FILE", conflicts_with_all = CONFIGURED)]
    config_file: Option<PathBuf>,
    /// Restore this full backup. Give its id, or the name that it got from --keep
    #[arg(long, value_name = "NAME", group = "goal", conflicts_with = "history")]
    copy: Option<String>,
    /// Ignore the archive's changes after this log index, so that all hosts restore the same
    /// state. --dry-run prints the index
    #[arg(long, value_name = "INDEX", requires = "history")]
    until_index: Option<u64>,
    /// Change nothing, and print the flags that give all hosts this same restore point. It does
    /// not read the backup's data, so the restore may still fail
    #[arg(long)]
    dry_run: bool,
    /// Restore only this member. The others of its initial cluster then start with empty data
    /// directories and --initial-cluster-state existing, and get the data from it
    #[arg(long)]
    others_join: bool,
    #[command(flatten)]
    archive: ArchiveRestoreArgs,
}

pub(super) fn run(args: BackupRestoreArgs, read_config: ConfigReader) -> Result<(), CliError> {
    let is_from_init = args.archive.restore.description_file().is_some();
    match restore(args, read_config) {
        Err(CliError::Failed(error)) if is_from_init && description::is_wrong_key(&error) => {
            Err(anyhow!("{error:#}. {OUTDATED_KEY}").into())
        }
        outcome => outcome,
    }
}

fn restore(mut args: BackupRestoreArgs, read_config: ConfigReader) -> Result<(), CliError> {
    let [location] = args.archive.restore.file.as_slice() else {
        return Err(bad_arguments(
            "backup restore takes one argument: a file, directory or bucket",
        ));
    };
    let location = location.clone();
    args.archive.restore.others_join = args.others_join;
    let mut configured = None;
    if let Some(path) = &args.config_file {
        let member = read_config(path).map_err(|why| anyhow!(why))?;
        let is_listed = args.archive.restore.member.initial_cluster.is_some();
        check_peers(path, &member, is_listed || args.others_join)?;
        args.archive.restore.configure(member.clone());
        configured = Some(member);
    }
    let BackupRestoreArgs { copy, until_index, dry_run: is_dry, archive: mut args, .. } = args;
    let mut member = args.restore.new_member()?;
    let source = Source::open(&location)?;
    let label = label(&member, args.restore.member.token());
    // The default token describes no cluster in flags, or in the file of a member that has joined.
    let is_described =
        !label.token.is_empty() || configured.as_ref().is_some_and(|it| !it.has_joined);
    let owner = is_described.then_some(Owner { label, cluster_id: member.identity.cluster_id });
    let wanted = Wanted {
        goal: args.goal.goal(),
        history: args.goal.history.as_deref(),
        copy: copy.as_deref(),
        owner: owner.as_ref(),
    };
    let choice = choose(&source, wanted)?;
    let is_named = wanted.history.or(wanted.copy).is_some();
    // The ids follow from the token, and must be those that the initial members' files give.
    if configured.is_some()
        && !is_described
        && let Some(token) = recorded_token(&source, &choice)
    {
        token.clone_into(&mut args.restore.member.initial_cluster_token);
        member = args.restore.new_member()?;
    }
    let chosen = source.inventory.get(choice.name()).filter(|_| !is_named);
    let confirm = &|keys: &Database| match owner.as_ref().zip(chosen) {
        Some((owner, backup)) => confirm(owner, backup, keys),
        None => Ok(()),
    };
    let is_latest = wanted.goal.is_none_or(|goal| goal == Goal::Latest);
    let places = configured.iter().flat_map(|it| &it.backup_places);
    let places: Vec<_> = places.filter(|(_, place)| Path::new(place) != location).collect();
    let open = |(key, place): &&(&'static str, String)| {
        Source::open(Path::new(place)).ok().map(|other| (*key, other))
    };
    // Listing a repository takes long, so the others are opened only for these two purposes.
    let backup = source.inventory.get(choice.name());
    let is_compared = (backup.is_some() && is_latest) || args.restore.description_file().is_some();
    let others: Vec<_> = places.iter().filter(|_| is_compared).filter_map(open).collect();
    let is_whole = matches!(choice, Choice::Copy(_)) || (is_latest && until_index.is_none());
    let places = places.iter().map(|(_, place)| Path::new(place));
    let places: Vec<_> = places.chain([location.as_path()]).collect();
    let sources: Vec<_> = others.iter().map(|(_, other)| other).chain([&source]).collect();
    description::check(&args.restore, &places, &sources, Restored { backup, is_whole, is_dry })?;
    if let Some(backup) = backup {
        warn_of_successors(&sources, backup, is_latest);
        warn_of_split(&source, backup);
    }
    if let Some(chosen) = chosen.filter(|_| is_latest) {
        warn_of_passed_over(&source, chosen);
        warn_of_newer(&others, owner.as_ref(), chosen);
    }
    let surroundings = surroundings(&args, configured.as_ref(), is_described, &source, &choice);
    let (target, catalog, goal) = match choice {
        Choice::History(target, catalog, goal) => (Arc::clone(target), catalog, goal),
        Choice::Copy(copy) => {
            let has_store = configured.is_none_or(|it| it.has_store);
            let restore = CopyRestore { copy, surroundings, has_store, is_dry };
            return restore.run(args, member, confirm);
        }
    };
    if !is_named && goal == Goal::Latest {
        warn_of_late_host(&source, catalog.history(), &member);
    }
    let earlier = until_index.map(|index| {
        catalog.until(index).ok_or_else(|| {
            anyhow!(
                "in {}, the archive does not end at log index {index}, as it did for the other \
                 hosts: give all of them the same repository, or complete this mirror",
                source.shown
            )
        })
    });
    let earlier = earlier.transpose()?;
    let catalog = earlier.as_ref().unwrap_or(catalog);
    let point = RestorePoint { shown: Path::new(&source.shown), target, catalog, goal };
    if !is_dry {
        return archive::restore::restore(&args, member, point, &surroundings, confirm);
    }
    let (index, description) =
        archive::restore::resolve(&args, &mut member, &point, &surroundings)?;
    output::complain(description);
    // A cluster that still archives moves the end, and with it the meaning of these goals.
    let is_at_end = catalog.stretches().last().is_some_and(|last| last.to.index == index);
    let is_moving = is_at_end && !matches!(goal, Goal::Time(_));
    let until = if is_moving { format!("--until-index {index} ") } else { String::new() };
    let goal = match goal {
        Goal::Latest => "--to-latest".to_owned(),
        Goal::Revision(revision) => format!("--to-revision {revision}"),
        Goal::Time(time_ms) => format!("--to-time {}", shown_time(time_ms)),
    };
    Ok(print_flags(&format!("--history {} {goal} {until}", catalog.history()), &member)?)
}

/// Warns if the source is a mirror or a former repository, and the configuration's own is ahead.
fn warn_of_newer(others: &[(&str, Source)], owner: Option<&Owner>, chosen: &Backup) {
    let position = |it: &Backup| (it.timeline.map(|id| id.number), it.end.revision, it.end.index);
    for (key, other) in others {
        if let Ok(newest) = other.inventory.choose(owner, Goal::Latest)
            && position(newest) > position(chosen)
        {
            output::complain(format_args!(
                "Warning: the configuration's {key} has a newer backup, {newest}: to take that, \
                 restore from {}",
                other.shown
            ));
        }
    }
}

/// Warns of a backup that may be a clone's. An archive has only one writer.
fn warn_of_split(source: &Source, backup: &Backup) {
    if !backup.is_history && backup.timeline.is_some_and(|id| source.inventory.ledger.is_split(id))
    {
        output::complain(format_args!(
            "Warning: two clusters with copies of the same disks have written on the timeline of \
             {}. If it was saved after the second one started, it may be of either",
            backup.name
        ));
    }
}

/// Warns if the cluster of `chosen` may be a drill that has displaced production.
fn warn_of_passed_over(source: &Source, chosen: &Backup) {
    if let Some(other) = source.inventory.passed_over(chosen) {
        output::complain(format_args!(
            "Warning: {other} has writes that the restored cluster of {} never had. If that \
             cluster was only a drill, restore with {} {} instead",
            chosen.name,
            if other.is_history { "--to-latest --history" } else { "--copy" },
            other.name
        ));
    }
}

/// Warns if a cluster that came from the timeline of `chosen` has newer backups. An earlier restore
/// point is meant to pass over those of its own lineage.
fn warn_of_successors(sources: &[&Source], chosen: &Backup, is_latest: bool) {
    // The configuration may name the source in another spelling.
    let mut named = BTreeSet::new();
    for source in sources {
        let successors = source.inventory.successors(chosen).into_iter();
        let successors = successors.filter(|it| is_latest || it.lineage() != chosen.lineage());
        for newer in successors.filter(|it| named.insert(&it.name)) {
            output::complain(format_args!(
                "Warning: a cluster that came from the timeline of {} has a newer backup in {}, \
                 {newer}. If that cluster was production, restore it with {} {}",
                chosen.name,
                source.shown,
                if newer.is_history { "--history" } else { "--copy" },
                newer.name
            ));
        }
    }
}

/// Makes this command's comparisons with the repository for `archive restore`.
pub(in crate::offline) fn compare_archive(
    args: &ArchiveRestoreArgs,
    location: &Path,
    history: &str,
    goal: Goal,
) -> Result<()> {
    let source = Source::open(location)?;
    let backup = source.inventory.get(history);
    let is_whole = goal == Goal::Latest;
    let restored = Restored { backup, is_whole, is_dry: false };
    description::check(&args.restore, &[location], &[&source], restored)?;
    if let Some(backup) = backup {
        warn_of_successors(&[&source], backup, is_whole);
    }
    Ok(())
}

/// The token of the chosen backup's cluster, if it has had only one, and not the default.
fn recorded_token<'s>(source: &'s Source, choice: &Choice<'_>) -> Option<&'s str> {
    let id = source.inventory.get(choice.name())?.timeline?;
    let tokens = source.inventory.ledger.tokens_of(id);
    tokens.iter().copied().find(|it| tokens.len() == 1 && !it.is_empty())
}

fn surroundings(
    args: &ArchiveRestoreArgs,
    configured: Option<&ConfiguredMember>,
    is_described: bool,
    source: &Source,
    choice: &Choice<'_>,
) -> Surroundings {
    let is_for_bft = args.restore.is_for_bft();
    let mut surroundings =
        Surroundings::new(configured.filter(|_| is_described).map(|_| args.restore.member.token()));
    let target = match choice {
        Choice::History(target, ..) => Some(*target),
        Choice::Copy(SavedCopy { place: Place::Repository(target, _), .. }) => Some(target),
        Choice::Copy(_) => None,
    };
    if target.is_some() || !is_for_bft {
        surroundings.add_timelines(&source.inventory.ledger);
    }
    if let Some(target) = target {
        surroundings.add_source(Arc::clone(target));
    }
    for (key, place) in configured.iter().flat_map(|it| &it.backup_places) {
        if target.is_none() || *place != source.shown {
            surroundings.add_configured(key, place, is_for_bft);
        }
    }
    surroundings
}

/// Judges a backup that shows nothing of its cluster until it is open.
fn confirm(owner: &Owner, backup: &Backup, keys: &Database) -> Result<()> {
    let is_known = backup.timeline.is_some()
        || backup.label != ClusterLabel::default()
        || backup.cluster_id == Some(owner.cluster_id);
    let held = keys.provenance();
    let token = held.timeline.map_or_default(|it| it.token);
    let held = ClusterLabel::new(&token, &held.members);
    let is_alike = held.shares_token(&owner.label).or_else(|| held.shares_peer(&owner.label));
    let flag = if backup.is_history { "--history" } else { "--copy" };
    ensure!(
        is_known || is_alike != Some(false),
        "{name} is of another cluster{held}. If it is meant, name it with {flag} {name}",
        name = backup.name
    );
    Ok(())
}

/// Warns of a history that the other hosts of this same restore may have begun. Its data is not what
/// they began with, so they would refuse this member. Nothing records whether they still run.
fn warn_of_late_host(source: &Source, history: &str, member: &NewMember) {
    let record =
        source.records.get(history).filter(|it| it.awaited.contains(&member.identity.me.0));
    let note = record.and_then(|it| it.restored.as_ref());
    let is_same = |note: &&RestoreNote| note.bootstrap_id == member.identity.cluster_id;
    if let Some(note) = note.filter(is_same).filter(|_| !member.others_join) {
        output::complain(format_args!(
            "Warning: this member never started after the restore from {} at revision {}. If the \
             other members of that restore still run, they will refuse this directory: remove it, \
             and name that backup with --history or --copy to join them",
            note.history, note.revision
        ));
    }
}

fn print_flags(point: &str, member: &NewMember) -> std::io::Result<()> {
    output::complain(UNREAD);
    output::line(format_args!("{point}--bump-revision {}", member.bump_revisions))
}

struct CopyRestore<'a> {
    copy: &'a SavedCopy,
    surroundings: Surroundings,
    /// The member may run a store of regions.
    has_store: bool,
    is_dry: bool,
}

impl CopyRestore<'_> {
    fn run(
        &self,
        mut args: ArchiveRestoreArgs,
        mut member: NewMember,
        confirm: &dyn Fn(&Database) -> Result<()>,
    ) -> Result<(), CliError> {
        let Self { copy, surroundings, .. } = self;
        if copy.lacks_regions && !args.skip_regions {
            return Err(anyhow!(
            "no backup of the regions was taken with {}: choose another with --copy, or restore \
             only etcd's keys with --skip-regions",
            copy.name
        )
        .into());
        }
        for note in copy.gaps.iter().chain(&copy.warnings) {
            output::complain(format_args!("Warning: {note}"));
        }
        let is_in_repository = matches!(copy.place, Place::Repository(..));
        let source = if is_in_repository { &copy.name } else { FILE_SOURCE };
        if is_in_repository && self.is_dry {
            Descent::plan(surroundings, source, copy.revision.unwrap_or(0), &mut member)?;
            return self.describe(&member);
        }
        if is_in_repository {
            args.restore.check_vacant()?;
        }
        // A repository or a schedule may have both kinds, and the operator has not named this file.
        // With a description, the key is also for the repository's record of it.
        let may_be_plain = copy.time_ms.is_some() || args.restore.description_file().is_some();
        if may_be_plain && !copy.is_encrypted && args.restore.member.decryption.is_given() {
            output::complain(format_args!("Warning: {} is not encrypted", copy.name));
            args.restore.member.decryption = args.restore.member.decryption.only_if(false);
        }
        let decryption = &args.restore.member.decryption;
        let data_dir = args.restore.member.data_dir();
        if copy.is_encrypted && !decryption.is_given() {
            let why = "is encrypted: give its private key with --decrypt-with FILE";
            return Err(anyhow!("{} {why}", copy.name).into());
        }
        let (mut files, _download) = copy.files(decryption, &data_dir, check_free)?;
        let has_skipped = files.regions.take_if(|_| args.skip_regions).is_some();
        if files.keys.is_none() && files.regions.is_none() {
            return Err(bad_arguments("the backup has only regions: leave out --skip-regions"));
        }
        if files.regions.is_some() && !self.has_store {
            output::complain(
                "Warning: the backup has regions: add `tikv: true` to the configuration",
            );
        }
        let database =
            files.keys.as_ref().map(|file| args.restore.member.open(file)).transpose()?;
        database.iter().try_for_each(confirm)?;
        if let Some(keys) = database.as_ref().filter(|_| files.regions.is_none()) {
            let had_regions = if has_skipped { Some(true) } else { keys.had_regions() };
            args.restore.check_without_regions(had_regions, args.skip_regions)?;
        }
        // Finding a file's revision takes a pass over it, which only a repository is worth.
        let mut descent = None;
        if !surroundings.is_empty() {
            let read = || database.as_ref().map_or(Ok(0), Database::revision);
            let revision = copy.revision.map_or_else(read, Ok).map_err(anyhow::Error::new)?;
            descent = Some(Descent::plan(surroundings, source, revision, &mut member)?);
        }
        if self.is_dry {
            return self.describe(&member);
        }
        if has_skipped {
            crate::loader::skip_regions(&mut member);
        }
        let parent = database.as_ref().and_then(|it| it.provenance().timeline);
        // The name links a scheduled file that has no timeline to the new one. Byzantine-safe
        // members must record the same, whichever path each was given.
        let is_listed = copy.time_ms.is_some() && !args.restore.is_for_bft();
        let timeline =
            surroundings.timeline(parent.as_ref(), if is_listed { &copy.name } else { source });
        // A Byzantine-safe member does not archive, so nothing would read the note.
        let descent = descent.as_ref().filter(|_| !args.restore.is_for_bft());
        whole_backup::restore::restore(
            &args.restore,
            member,
            Path::new(&copy.name),
            &files,
            database.as_ref(),
            descent,
            timeline,
        )?;
        Ok(times(copy, files.regions.is_some())
            .iter()
            .try_for_each(|line| output::line(format_args!("{line}")))?)
    }

    fn describe(&self, member: &NewMember) -> Result<(), CliError> {
        times(self.copy, true).into_iter().for_each(output::complain);
        // A backup without a time was named by its path.
        let point = self.copy.time_ms.map(|_| format!("--copy {} ", self.copy.name));
        Ok(print_flags(&point.unwrap_or_default(), member)?)
    }
}

fn label(member: &NewMember, token: &str) -> ClusterLabel {
    let members = member.identity.members.values();
    let members = members.map(|it| Member {
        name: it.name.clone(),
        peer_ur_ls: it.peer_urls.clone(),
        ..Member::default()
    });
    ClusterLabel::new(token, &members.collect::<Vec<_>>())
}

/// Guards against members that each restore a cluster of their own.
fn check_peers(path: &Path, member: &ConfiguredMember, is_listed: bool) -> Result<()> {
    ensure!(
        is_listed || !member.has_joined || member.consensus == "bft",
        "{} is of a member that joined or discovered its cluster, so the other members' files may \
         list other peers: give all of them the same --initial-cluster NAME=URL,NAME=URL",
        path.display()
    );
    Ok(())
}

/// The sentences that give the true time of each part.
fn times(copy: &SavedCopy, has_regions: bool) -> Vec<String> {
    let when = if copy.is_of_stopped { "the members' stop, before " } else { "" };
    let revision = copy.revision.map_or_default(|it| format!(", revision {it}"));
    let keys = copy.keys_ms.map(shown_time);
    let keys = keys.map(|time| format!("etcd's keys are those of {when}{time}{revision}."));
    let regions = copy.regions_ms.filter(|_| has_regions).map(shown_time);
    let regions = regions.map(|time| format!("The regions are those of {when}{time}."));
    keys.into_iter().chain(regions).collect()
}
