//! The directory as a cluster's description.
//!
//! Each run compares three things: what is wanted ([`description`]), what the directory's files were
//! written for ([`Written`]), and what the members say ([`probe`]). [`contradictions`] refuses what
//! does not fit, [`contents`] changes the files, and [`steps`] prints what the hosts and the
//! cluster lack. The steps follow from the members' answers, and not from what this run has
//! changed, so a run can be repeated at any point.

mod adoption;
mod configuration;
mod contents;
mod contradictions;
mod description;
mod keys;
mod probe;
mod steps;
#[cfg(test)]
mod tests;

use std::path::Path;

use anyhow::anyhow;
use quorate_cli_common::{CliError, output};

pub(super) use self::configuration::Configuration;
pub(super) use self::description::{DAYS, Description, Mode, User};
use self::{description::Written, probe::Observation, steps::Situation};
use super::{files, files::Editor, home_of, new_token};

const DESCRIPTION: &str = "cluster.yaml";
const WRITTEN: &str = ".written.yaml";
/// The first day's steps create this file. While it exists, no steps found an empty cluster.
const FOUNDED: &str = "founded";
/// The mark of the restore whose steps may run. Any other run of `init` withdraws them.
const RESTORE: &str = ".restore";

/// What the operator asks for, besides the description.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Act {
    Update,
    Renew {
        days: Option<u64>,
    },
    /// The host of this name is a new machine.
    Replace(String),
    /// An empty `source` stands for the cluster's own backups.
    Restore {
        source: String,
        goal: Vec<String>,
        /// A random word, by which the steps know that they have been taken.
        mark: String,
    },
}

/// Writes a new directory, and returns the steps. The same flags may be repeated.
pub(super) fn create(
    directory: &Path,
    wanted: Description,
    is_in_place: bool,
) -> Result<String, CliError> {
    wanted.check(is_in_place).map_err(CliError::Usage)?;
    if directory.join(WRITTEN).exists() {
        let written = Written::read(&directory.join(WRITTEN))?;
        let is_same = Description::read(&directory.join(DESCRIPTION))? == wanted;
        if is_same && written.is_in_place == is_in_place {
            return update(directory, &Act::Update);
        }
        let shown = directory.display();
        return Err(anyhow!(
            "{shown} describes another cluster, and may hold the only keys of it: edit \
             {shown}/{DESCRIPTION} and leave out the flags, or choose another directory"
        )
        .into());
    }
    let (home, next) = (home_of(directory)?, Written::new(wanted, new_token()?, is_in_place));
    files::create(Path::new(&home), |draft| {
        let mut editor = Editor { root: draft, changed: Vec::new() };
        contents::write(&mut editor, &home, None, &next, &Act::Update, &[])?;
        editor.write(DESCRIPTION, &next.wanted.to_yaml())?;
        editor.write(WRITTEN, &next.to_yaml())
    })?;
    let seen = &Observation::default();
    let situation =
        Situation { before: &next, next: &next, act: &Act::Update, seen, is_founded: false };
    Ok(report(directory, &situation, &["hosts".into(), "clients".into(), "backup.key".into()]))
}

/// Brings an existing directory up to its description, and returns the steps.
pub(super) fn update(directory: &Path, act: &Act) -> Result<String, CliError> {
    update_by(directory, act, &mut probe::observe)
}

type Observer<'a> = &'a mut dyn FnMut(&Path, &Written, &Written) -> anyhow::Result<Observation>;

fn update_by(directory: &Path, act: &Act, observe: Observer<'_>) -> Result<String, CliError> {
    let (shown, home) = (directory.display(), home_of(directory)?);
    if directory.join("hook").exists() {
        return Err(anyhow!(
            "{shown} is for a move from etcd, and has no authority: renew the certificates and \
             change the members as for etcd"
        )
        .into());
    }
    if !directory.join("hosts").is_dir() {
        return Err(CliError::Usage(format!(
            "{shown} is not a directory that `quorate init` has written: for a new cluster, give \
             --hosts and --backup-to"
        )));
    }
    let _lock = files::DirectoryLock::take(directory)?;
    let is_adopted = !directory.join(WRITTEN).exists();
    let mut before = if is_adopted {
        adoption::describe(directory)?
    } else {
        Written::read(&directory.join(WRITTEN))?
    };
    let described = directory.join(DESCRIPTION);
    let is_edited = described.exists() && !matches!(act, Act::Renew { .. });
    let wanted = if is_edited { Description::read(&described)? } else { before.wanted.clone() };
    let refused = |why| anyhow!("{why}\nNothing in {shown} has changed.");
    wanted
        .check(before.is_in_place)
        .map_err(|why| refused(format!("{}: {why}", described.display())))?;
    let mut next = before.next(wanted);
    let seen = &observe(directory, &before, &next)?;
    if let Some(cluster) = seen.cluster.as_ref().filter(|_| is_adopted && !is_edited) {
        before = adoption::without_former_members(&before, cluster);
        next = before.clone();
    }
    let has_backup_key = directory.join("backup.key").exists();
    if !has_backup_key && matches!(act, Act::Restore { .. }) {
        return Err(refused(format!("{shown}/backup.key is missing: put it back")).into());
    }
    if !has_backup_key {
        output::complain(format_args!(
            "warning: {shown}/backup.key is missing, and the backups so far need it. If it is lost, \
             raise backup-key"
        ));
    }
    let is_founded = is_adopted || seen.has_answer() || directory.join(FOUNDED).exists();
    let situation = Situation { before: &before, next: &next, act, seen, is_founded };
    contradictions::check(&situation).map_err(refused)?;

    let mut editor = Editor { root: directory, changed: Vec::new() };
    if is_founded && !directory.join(FOUNDED).exists() {
        editor.write(FOUNDED, "")?;
    }
    if is_adopted {
        adoption::keep_first_files(&mut editor, &before)?;
        editor.write(WRITTEN, &before.to_yaml())?;
    }
    if !described.exists() {
        editor.write(DESCRIPTION, &next.wanted.to_yaml())?;
    }
    let members = seen.cluster.iter().flat_map(|it| &it.members);
    let members: Vec<_> = members.filter_map(|it| situation.host_of(it)).collect();
    contents::write(&mut editor, &home, Some(&before), &next, act, &members)?;
    // Last, so that an interrupted run is made again.
    editor.write(WRITTEN, &next.to_yaml())?;
    Ok(report(directory, &situation, &editor.changed))
}

fn report(directory: &Path, situation: &Situation<'_>, changed: &[String]) -> String {
    if situation.next.wanted.hosts.len() < 3 {
        output::complain("warning: a cluster of fewer than three members survives no failure");
    }
    let script =
        steps::script(directory.to_string_lossy().trim_end_matches('/'), situation, changed);
    // The script itself often goes into a file.
    if !std::io::IsTerminal::is_terminal(&std::io::stdout()) {
        script.warnings.iter().for_each(|it| output::complain(format_args!("warning: {it}")));
    }
    script.text
}
