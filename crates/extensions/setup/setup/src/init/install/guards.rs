//! The conditions under which `install.sh` refuses, as pure functions of the observation.

use std::path::{Component, Path, PathBuf};

use anyhow::{Result, bail, ensure};

use super::{
    CONFIGURATION, DESCRIPTION, ETC, INSTALLED,
    bucket::BUCKET_FILE,
    observation::{Observation, Program, UnitState},
};
use crate::init::cluster::{Configuration, DRILL_TOKEN_SUFFIX};

const TOKEN: &str = "initial-cluster-token";

/// Refuses the files of another cluster, for a restore or a stop. A host of this cluster's drill is
/// taken over once its member has stopped.
pub(super) fn check_cluster(seen: &Observation) -> Result<()> {
    if !has_own_drill(seen)? {
        return check_same(seen, TOKEN);
    }
    ensure!(
        seen.unit == UnitState::Stopped,
        "this host runs a member of this cluster's drill: end that here with `systemctl disable \
         --now quorate`, and repeat the steps. The restore sets the drill's data aside"
    );
    Ok(())
}

fn has_own_drill(seen: &Observation) -> Result<bool> {
    let drill = seen.configuration()?.setting(TOKEN)?.map(|it| it + DRILL_TOKEN_SUFFIX);
    Ok(drill.is_some() && drill == seen.present_setting(TOKEN)?)
}

/// Refuses the files of another host or another cluster.
pub(super) fn check_host(seen: &Observation) -> Result<()> {
    ensure!(
        !has_own_drill(seen)?,
        "this host has a member of this cluster's drill: run `systemctl disable --now quorate` \
         here, move {ETC} and the data directory aside, and run init again"
    );
    check_same(seen, "name")?;
    check_same(seen, TOKEN)
}

fn check_same(seen: &Observation, key: &str) -> Result<()> {
    ensure!(
        seen.configuration()?.setting(key)? == seen.present_setting(key)?,
        "{ETC}/{CONFIGURATION} has another {key}: copy this host's own directory"
    );
    Ok(())
}

/// Whether the files come from a directory that has the last change which this host has seen.
pub(super) fn is_current(seen: &Observation) -> bool {
    let last = seen.installed.get("changes").and_then(|it| it.lines().next_back());
    let both = last.zip(seen.delivered.get("changes"));
    both.is_none_or(|(last, changes)| changes.lines().any(|it| it == last))
}

/// An older copy of the directory would bring back replaced keys and retired users.
pub(super) fn check_current(seen: &Observation) -> Result<()> {
    ensure!(
        is_current(seen),
        "another copy of init's directory has changed this host since: use that one. If it is \
         lost, remove {INSTALLED}/changes here"
    );
    Ok(())
}

/// Refuses an older copy of the directory, and files that would replace an edit on the host.
pub(super) fn check_unedited(seen: &Observation) -> Result<()> {
    check_current(seen)?;
    for name in [CONFIGURATION, "ca.crt", "backup.pub", BUCKET_FILE] {
        let Some((new, present)) = seen.delivered.get(name).zip(seen.present.get(name)) else {
            continue;
        };
        let base = seen.installed.get(name).or(seen.first.get(name)).map_or("", String::as_str);
        if differs(name, present, new) && differs(name, present, base) {
            // The other files hold secrets, or nothing that a reader could compare.
            let shown =
                if name == CONFIGURATION { difference(new, present) } else { String::new() };
            bail!(
                "{shown}{ETC}/{name} was edited on this host, and would be replaced. Make it equal \
                 to the {name} of init's directory: change either, and run init again"
            );
        }
    }
    Ok(())
}

/// Whether two texts of the file `name` differ. The list of members and the state count only at a
/// first start, so they are left out.
pub(super) fn differs(name: &str, one: &str, other: &str) -> bool {
    let without_first_start = |text: &str| {
        let mut configuration = Configuration::parse(name.to_owned(), text.to_owned()).ok()?;
        configuration.set("initial-cluster", "-").ok()?;
        configuration.set("initial-cluster-state", "-").ok()?;
        Some(configuration.content)
    };
    let comparable = |text: &str| {
        let reduced = (name == CONFIGURATION).then(|| without_first_start(text)).flatten();
        reduced.as_deref().unwrap_or(text).trim_end_matches('\n').to_owned()
    };
    comparable(one) != comparable(other)
}

/// The lines that only one of the texts has, marked as by `diff`.
fn difference(new: &str, present: &str) -> String {
    let only_in = |text: &str, other: &str, mark: char| -> Vec<String> {
        let own = text.lines().filter(|line| other.lines().all(|it| it != *line));
        own.map(|line| format!("{mark} {line}\n")).collect()
    };
    [only_in(new, present, '<'), only_in(present, new, '>')].concat().concat()
}

/// Refuses a host that may hold another member's data, or that would bootstrap a second time.
pub(super) fn check_empty(seen: &Observation, joins: bool) -> Result<()> {
    if let Some(directory) = &seen.occupied_directory {
        bail!(
            "{} holds data, which may need the keys in {ETC}: move both aside first",
            directory.display()
        );
    }
    ensure!(
        joins || !seen.has_served,
        "this host has been a member: give --join to replace that member, or move {ETC} aside"
    );
    Ok(())
}

pub(super) fn check_program(seen: &Observation) -> Result<()> {
    ensure!(
        seen.program != Program::Missing || seen.has_newer_package,
        "/usr/bin/quorate is missing: put the package into init's directory as quorate.deb, or \
         install it here"
    );
    Ok(())
}

/// Finds what would fail a restore on this host, and returns the data directory.
pub(super) fn check_restore(seen: &Observation) -> Result<PathBuf> {
    ensure!(
        seen.delivered.contains_key("backup.key"),
        "a restore needs init's backup.key in this directory"
    );
    check_replaceable(seen)
}

/// The host's own program must run the restored cluster, whose members join.
pub(super) fn check_joining_program(seen: &Observation) -> Result<()> {
    ensure!(
        seen.program == Program::Current || seen.has_newer_package,
        "/usr/bin/quorate is too old for this restore: put the package of init's release into \
         init's directory as quorate.deb, or install it here. To stay with release 0.5.0, run init \
         with --restore -- --feature-level 7"
    );
    Ok(())
}

/// Refuses a host whose data no restore may replace, and returns the data directory. The host may
/// get another name.
pub(super) fn check_replaceable(seen: &Observation) -> Result<PathBuf> {
    let data = PathBuf::from(seen.configuration()?.setting("data-dir")?.unwrap_or_default());
    ensure!(
        data.is_absolute()
            && data.parent().is_some()
            && data.components().all(|it| it != Component::ParentDir)
            && with_data_directory(seen, &data.join("scratch")).is_ok(),
        "write data-dir in quorate.yaml as a plain absolute path, alone on its line"
    );
    check_program(seen)?;
    // The host's own program must restore, since it could not open the data of a newer one.
    ensure!(
        seen.program != Program::Older
            || seen.has_newer_package
            || !seen.delivered.contains_key(DESCRIPTION),
        "/usr/bin/quorate is too old to give a restored cluster the described users: put the \
         package of init's release into init's directory as quorate.deb, or install it here"
    );
    if seen.is_member()? {
        check_cluster(seen)?;
        check_unedited(seen)?;
    } else {
        ensure!(
            seen.unit == UnitState::Stopped,
            "this host runs a server that has no initial-cluster-token, so it is not of this \
             cluster: take the host out of cluster.yaml, or end that server here with `systemctl \
             disable --now quorate`"
        );
    }
    Ok(data)
}

/// The delivered configuration, for a member in `directory`.
pub(super) fn with_data_directory(seen: &Observation, directory: &Path) -> Result<String> {
    let mut configuration = seen.configuration()?;
    configuration.set("data-dir", directory.to_string_lossy())?;
    // This fails if the file has the key in another spelling, which the server might prefer.
    configuration.setting("data-dir")?;
    Ok(configuration.content)
}
