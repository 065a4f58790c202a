//! The directory as a cluster's description.
//!
//! Each run compares three things: what is wanted ([`description`]), what the directory's files were
//! written for ([`Written`]), and what the members say ([`probe`]). [`contradictions`] refuses what
//! does not fit, [`contents`] changes the files, and [`steps`] prints what the hosts and the
//! cluster lack. The steps follow from the members' answers, and not from what this run has
//! changed, so a run can be repeated at any point. [`changes`] numbers the descriptions, and
//! declares the last one for the cluster to record.

mod adoption;
mod changes;
mod configuration;
mod contents;
mod contradictions;
mod description;
mod drill;
mod isolation;
mod keys;
mod probe;
mod repository;
mod steps;
mod tenants;
#[cfg(test)]
pub(super) mod tests;
mod typos;

use std::{fmt::Display, path::Path};

use anyhow::anyhow;
use quorate_cli_common::{CliError, output};
use quorate_etcd_kv::FEATURE_LEVEL_RESTORE_GATE;

pub(super) use self::configuration::Configuration;
pub(super) use self::description::{DAYS, Description, Mode, User};
pub(super) use self::drill::TOKEN_SUFFIX as DRILL_TOKEN_SUFFIX;
use self::{changes::Changes, description::Written, probe::Observation, steps::Situation};
use super::{files, files::Editor, home_of, hosts::Host, new_token};

const DESCRIPTION: &str = "cluster.yaml";
/// The description as `ctl apply` and a restore read it.
const DECLARATION: &str = "description.yaml";
const WRITTEN: &str = ".written.yaml";
/// The first day's steps create this file. While it exists, no steps found an empty cluster.
const BOOTSTRAPPED: &str = "founded";
/// The mark of the restore whose steps may run. Any other run of `init` withdraws them.
const RESTORE: &str = ".restore";
/// The steps to which those of a restore hand over if all hosts stay at release 0.5.0.
const OLD_STEPS: &str = ".steps-0.5.0";
/// The highest feature level of that release.
const OLD_FEATURE_LEVEL: &str = "7";
const FEATURE_LEVEL_FLAG: &str = "--feature-level";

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

impl Act {
    /// Whether it restores from `backup-to`, which the operator has not confirmed by naming it.
    fn restores_own_backups(&self) -> bool {
        matches!(self, Self::Restore { source, .. } if source.is_empty())
    }

    /// Whether it restores one member, which the others join. Byzantine-safe members trust no
    /// single peer's data, and earlier feature levels cannot keep clients out meanwhile.
    fn restores_once(&self, mode: Mode) -> bool {
        let Self::Restore { goal, .. } = self else { return false };
        let mut words = goal.iter().flat_map(|it| it.splitn(2, '='));
        let level = words.find(|it| *it == FEATURE_LEVEL_FLAG).and_then(|_| words.next());
        let level = level.and_then(|it| it.parse::<u8>().ok());
        mode != Mode::Bft && level.is_none_or(|it| it >= FEATURE_LEVEL_RESTORE_GATE)
    }

    /// The same restore for hosts that stay at release 0.5.0. `None` if they need no other, or if
    /// the operator has chosen a feature level.
    fn for_old_hosts(&self, next: &Written) -> Option<Self> {
        let Self::Restore { source, goal, mark } = self else { return None };
        let has_level = goal.iter().any(|it| it.split('=').next() == Some(FEATURE_LEVEL_FLAG));
        if has_level || next.is_in_place || !self.restores_once(next.wanted.mode) {
            return None;
        }
        let mut goal = goal.clone();
        goal.extend([FEATURE_LEVEL_FLAG, OLD_FEATURE_LEVEL].map(str::to_owned));
        Some(Self::Restore { source: source.clone(), goal, mark: mark.clone() })
    }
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
        let described = Description::read(&directory.join(DESCRIPTION))?;
        // No flag chooses it, and an earlier release did not write it.
        let is_same = described == Description { tikv_auth: described.tikv_auth, ..wanted };
        if is_same && written.is_in_place == is_in_place {
            return update(directory, &Act::Update, None);
        }
        let shown = directory.display();
        return Err(anyhow!(
            "{shown} describes another cluster, and may hold the only keys of it: edit \
             {shown}/{DESCRIPTION} and leave out the flags, or choose another directory"
        )
        .into());
    }
    warn(typos::warnings(&wanted, &[]));
    let home = home_of(directory)?;
    let next = Written::new(wanted, new_token()?, is_in_place);
    let mut changes = Changes::default();
    changes.add()?;
    files::create(Path::new(&home), |draft| {
        let mut editor = Editor { root: draft, changed: Vec::new() };
        contents::write(&mut editor, &home, None, &next, &Act::Update, &[], &changes)?;
        changes::write_declaration(&mut editor, &next, &changes.declare(draft, &next)?)?;
        editor.write(DESCRIPTION, &next.wanted.to_yaml())?;
        editor.write(WRITTEN, &next.to_yaml())
    })?;
    let situation = Situation {
        before: &next,
        next: &next,
        act: &Act::Update,
        seen: &Observation::default(),
        declared: &changes.declare(directory, &next)?,
        is_bootstrapped: false,
        is_drill: false,
    };
    Ok(report(directory, &situation, &["hosts".into(), "clients".into(), "backup.key".into()])?)
}

/// Brings an existing directory up to its description, and returns the steps. `superseded` is the
/// last change of a lost directory that this one is to follow.
pub(super) fn update(
    directory: &Path,
    act: &Act,
    superseded: Option<&str>,
) -> Result<String, CliError> {
    update_by(directory, act, superseded, &mut probe::observe)
}

/// Writes the files of a drill on `hosts`, and returns its steps. It asks no member.
pub(super) fn drill(directory: &Path, hosts: &[Host], act: &Act) -> Result<String, CliError> {
    let Opened { before, next, _lock, .. } = open(directory, act)?;
    Ok(drill::write(directory, &before, &next, hosts, act)?)
}

/// A locked directory, with a description that can be a cluster.
struct Opened {
    before: Written,
    next: Written,
    /// It is of release 0.3.0, and `before` follows from its hosts' files.
    is_adopted: bool,
    /// `next` was read from the description.
    is_edited: bool,
    _lock: files::DirectoryLock,
}

fn refusal(directory: &Path, why: impl Display) -> anyhow::Error {
    anyhow!("{why:#}\nNothing in {} has changed.", directory.display())
}

fn warn(warnings: Vec<String>) {
    for warning in warnings {
        output::complain(format_args!("warning: {warning}"));
    }
}

fn open(directory: &Path, act: &Act) -> Result<Opened, CliError> {
    let shown = directory.display();
    if directory.join(drill::MARK).exists() {
        return Err(anyhow!(
            "{shown} is the folder of a drill, which cannot be changed: run init on the directory \
             above it"
        )
        .into());
    }
    if directory.join("hook").exists() {
        return Err(anyhow!(
            "{shown} is for a move from etcd, and has no CA: renew the certificates and change the \
             members as for etcd"
        )
        .into());
    }
    if !directory.join("hosts").is_dir() {
        return Err(CliError::Usage(format!(
            "{shown} is not a directory that `quorate init` has written: for a new cluster, give \
             --hosts and --backup-to"
        )));
    }
    let lock = files::DirectoryLock::take(directory)?;
    let is_adopted = !directory.join(WRITTEN).exists();
    let before = if is_adopted {
        adoption::describe(directory)?
    } else {
        Written::read(&directory.join(WRITTEN))?
    };
    let described = directory.join(DESCRIPTION);
    let is_edited = described.exists() && !matches!(act, Act::Renew { .. });
    let wanted = if is_edited { Description::read(&described)? } else { before.wanted.clone() };
    wanted
        .check(before.is_in_place)
        .and_then(|()| typos::check_commas(&wanted.users, &before.wanted.users))
        .map_err(|why| refusal(directory, format!("{}: {why}", described.display())))?;
    warn(typos::warnings(&wanted, &before.wanted.users));
    if !directory.join("backup.key").exists() {
        if matches!(act, Act::Restore { .. }) {
            let why = format!("{shown}/backup.key is missing: put it back");
            return Err(refusal(directory, why).into());
        }
        output::complain(format_args!(
            "warning: {shown}/backup.key is missing, and the backups so far need it. If it is lost, \
             raise backup-key"
        ));
    }
    Ok(Opened { next: before.next(wanted), before, is_adopted, is_edited, _lock: lock })
}

type Observer<'a> = &'a mut dyn FnMut(&Path, &Written, &Written) -> anyhow::Result<Observation>;

fn update_by(
    directory: &Path,
    act: &Act,
    superseded: Option<&str>,
    observe: Observer<'_>,
) -> Result<String, CliError> {
    let home = home_of(directory)?;
    let Opened { mut before, mut next, is_adopted, is_edited, _lock } = open(directory, act)?;
    let seen = &observe(directory, &before, &next)?;
    if let Some(cluster) = seen.cluster.as_ref().filter(|_| is_adopted && !is_edited) {
        before = adoption::without_former_members(&before, cluster);
        next = before.clone();
    }
    let mut changes = Changes::read(directory)?;
    let is_renewal = matches!(act, Act::Renew { .. });
    if changes.is_empty() || before != next || is_renewal || superseded.is_some() {
        let access = seen.cluster.as_ref().map(|it| &it.access);
        let added = changes.add_edit(directory, &before, &mut next, superseded, access);
        added.map_err(|why| refusal(directory, why))?;
    }
    let is_bootstrapped = is_adopted || seen.has_answer() || directory.join(BOOTSTRAPPED).exists();
    let declared = &changes.declare(directory, &next)?;
    let situation = Situation {
        before: &before,
        next: &next,
        act,
        seen,
        declared,
        is_bootstrapped,
        is_drill: false,
    };
    contradictions::check(directory, &situation).map_err(|why| refusal(directory, why))?;
    warn(repository::check(directory, &before, &next, act).map_err(|why| refusal(directory, why))?);

    let mut editor = Editor { root: directory, changed: Vec::new() };
    if is_bootstrapped && !directory.join(BOOTSTRAPPED).exists() {
        editor.write(BOOTSTRAPPED, "")?;
    }
    if is_adopted {
        adoption::keep_first_files(&mut editor, &before)?;
        editor.write(WRITTEN, &before.to_yaml())?;
    }
    if !directory.join(DESCRIPTION).exists() {
        editor.write(DESCRIPTION, &next.wanted.to_yaml())?;
    }
    let members = seen.cluster.iter().flat_map(|it| &it.members);
    let members: Vec<_> = members.filter_map(|it| situation.host_of(it)).collect();
    contents::write(&mut editor, &home, Some(&before), &next, act, &members, &changes)?;
    // A new CA exists only now.
    let declared = &changes.declare(directory, &next)?;
    changes::write_declaration(&mut editor, &next, declared)?;
    // Last, so that an interrupted run is made again.
    editor.write(WRITTEN, &next.to_yaml())?;
    Ok(report(directory, &Situation { declared, ..situation }, &editor.changed)?)
}

/// Prints the warnings, and returns the steps. It writes [`OLD_STEPS`] if they may need those.
fn report(
    directory: &Path,
    situation: &Situation<'_>,
    changed: &[String],
) -> anyhow::Result<String> {
    if situation.next.wanted.hosts.len() < 3 && !situation.is_drill {
        output::complain("warning: a cluster of fewer than three members survives no failure");
    }
    // Not in the script, where the commands of the remedies would pass for steps.
    warn(isolation::warnings(directory, situation));
    let typed = directory.to_string_lossy();
    let typed = typed.trim_end_matches('/');
    if let Some(act) = situation.act.for_old_hosts(situation.next) {
        let text =
            steps::script(typed, &Situation { act: &act, ..*situation }, changed).text + "\n";
        files::put(&directory.join(OLD_STEPS), text.as_bytes(), 0o644)?;
    }
    let script = steps::script(typed, situation, changed);
    // The script itself often goes into a file.
    if !std::io::IsTerminal::is_terminal(&std::io::stdout()) {
        warn(script.warnings);
    }
    Ok(script.text)
}
