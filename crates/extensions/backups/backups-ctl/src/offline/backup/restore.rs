//! `backup restore`: chooses a moment of any source, and hands it to the restore of its format.

use std::{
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
use quorate_etcd_archive::{ClusterLabel, Moment};
use quorate_etcd_disk::backup::{Database, MemberHome, NewMember};
use quorate_etcd_proto::etcdserverpb::Member;

use super::{
    choice::{Choice, Wanted, choose},
    clusters::{self, Owner},
    copy::{Place, SavedCopy},
    source::Source,
};
use crate::offline::{
    archive::{self, lineage::Descent, restore::ArchiveRestoreArgs, shown_time},
    whole_backup,
};

const EXAMPLES: &str =
    "Run it for every member of the new cluster, with the same source and moment.

Examples:
  quorate backup restore /srv/backups --to-latest --config-file /etc/quorate/quorate.yaml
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
    /// Restore this full copy, by its id or the name that it is kept under
    #[arg(long, value_name = "NAME", group = "goal", conflicts_with = "history")]
    copy: Option<String>,
    #[command(flatten)]
    archive: ArchiveRestoreArgs,
}

pub(super) fn run(mut args: BackupRestoreArgs, read_config: ConfigReader) -> Result<(), CliError> {
    let [location] = args.archive.restore.file.as_slice() else {
        return Err(bad_arguments(
            "backup restore takes one argument: a file, directory or bucket",
        ));
    };
    let location = location.clone();
    let (mut has_store, is_configured) = (true, args.config_file.is_some());
    let mut own_address = None;
    if let Some(path) = &args.config_file {
        let member = read_config(path).map_err(|why| anyhow!(why))?;
        check_peers(path, &member, args.archive.restore.member.initial_cluster.is_some())?;
        has_store = member.has_store;
        own_address = Some(MemberHome::address_of(&member.name, &member.client_urls));
        args.archive.restore.configure(member);
    }
    let (copy, mut args) = (args.copy.as_deref(), args.archive);
    let mut member = args.restore.new_member()?;
    let mut source = Source { own_address, ..Source::open(&location)? };
    let wanted = Wanted { goal: args.goal.goal(), history: args.goal.history.as_deref(), copy };
    let label = label(&member, args.restore.member.token());
    // Flags without a token describe no cluster that has run.
    let is_described = is_configured || !label.token.is_empty();
    let founding_id = member.identity.cluster_id;
    let owner = is_described.then_some(Owner { founding_id, label, member: member.identity.me.0 });
    let is_named = wanted.history.or(copy).is_some();
    if !is_named {
        clusters::narrow(&mut source, owner.as_ref(), wanted.goal)?;
    }
    let choice = choose(&source, wanted)?;
    let chosen = owner.as_ref().zip(choice.name(&source));
    if let Some((owner, name)) = chosen.filter(|(_, name)| copy.is_some_and(|it| it != *name)) {
        owner.confirm_kept(&clusters::backups(&source), name)?;
    }
    let chosen = chosen.filter(|_| !is_named);
    let confirm = &|keys: &Database| {
        let Some((owner, name)) = chosen else { return Ok(()) };
        let held = ClusterLabel::new("", &keys.provenance().members);
        owner.confirm(&clusters::backups(&source), name, &held)
    };
    let copy = match choice {
        Choice::Copy(copy) => copy,
        Choice::History(target, goal) => {
            let at = (Path::new(&source.shown), Arc::clone(target));
            return archive::restore::restore(&args, member, at, &source.histories, goal, confirm);
        }
    };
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
    if matches!(copy.place, Place::Repository(..)) {
        args.restore.check_vacant()?;
    }
    // A repository or a schedule may have both kinds, and the operator has not named this file.
    if copy.time_ms.is_some() && !copy.is_encrypted && args.restore.member.decryption.is_given() {
        output::complain(format_args!("Warning: {} is not encrypted", copy.name));
        args.restore.member.decryption = args.restore.member.decryption.only_if(false);
    }
    let (decryption, data_dir) = (&args.restore.member.decryption, args.restore.member.data_dir());
    if copy.is_encrypted && !decryption.is_given() {
        let why = "is encrypted: give its private key with --decrypt-with FILE";
        return Err(anyhow!("{} {why}", copy.name).into());
    }
    let (mut files, _download) = copy.files(decryption, &data_dir, check_free)?;
    let has_skipped = files.regions.take_if(|_| args.skip_regions).is_some();
    if files.keys.is_none() && files.regions.is_none() {
        return Err(bad_arguments("the backup has only regions: leave out --skip-regions"));
    }
    if files.regions.is_some() && !has_store {
        output::complain("Warning: the backup has regions: add `tikv: true` to the configuration");
    }
    let descent = descent(copy, &mut member)?;
    if has_skipped {
        crate::loader::skip_regions(&mut member);
    }
    // A Byzantine-safe member does not archive, so nothing would read the note.
    let descent = descent.as_ref().filter(|_| !args.restore.is_for_bft());
    whole_backup::restore::restore(
        &args.restore,
        member,
        Path::new(&copy.name),
        &files,
        descent,
        confirm,
    )?;
    Ok(print_times(copy, files.regions.is_some())?)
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

/// Raises the revision of a repository's copy above those of the repository's histories.
fn descent(copy: &SavedCopy, member: &mut NewMember) -> Result<Option<Descent>> {
    let Place::Repository(target, copy) = &copy.place else { return Ok(None) };
    let (history, time_ms) = (copy.name.clone(), copy.time_ms());
    let moment = Moment { history, index: 0, revision: copy.revision, time_ms };
    Descent::plan(&**target, &moment, member).map(Some)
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

fn print_times(copy: &SavedCopy, has_regions: bool) -> std::io::Result<()> {
    let when = if copy.is_of_stopped { "the members' stop, before " } else { "" };
    if let Some(time_ms) = copy.keys_ms {
        let revision = copy.revision.map(|it| format!(", revision {it}")).unwrap_or_default();
        output::line(format_args!(
            "etcd's keys are those of {when}{}{revision}.",
            shown_time(time_ms)
        ))?;
    }
    if let Some(time_ms) = copy.regions_ms.filter(|_| has_regions) {
        output::line(format_args!("The regions are those of {when}{}.", shown_time(time_ms)))?;
    }
    Ok(())
}
