//! The directories of a restore, on a host and for a member in place.
//!
//! | In the data directory | What |
//! |---|---|
//! | `.restored/` | the staged member, on the same disk as the old one, so that renames swap them |
//! | `.restored/.staged` | its record: the steps' mark, and what the source held before the restore |
//! | `.before-restore-*/` | former files, which nothing reads or deletes |
//!
//! The record is written last and removed first. So it stands only beside a whole member, and after
//! a crash the steps restore again.

use std::{
    ffi::OsStr,
    fs::{self, DirBuilder, Permissions},
    io::{BufRead, BufReader},
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use quorate_cli_common::output;
use serde_json::Value;
use tempfile::TempDir;

use super::{commands::printed, request::Staging};
use crate::init::files;

const ASIDE_PREFIX: &str = ".before-restore-";
pub(super) const STAGED: &str = ".restored";
const RECORD: &str = ".staged";

/// Restores into the staging folder of `data`. `program` starts `quorate` as a reader of the source,
/// and `restore` makes the command that restores into a directory.
pub(super) fn stage(
    staging: &Staging,
    data: &Path,
    program: &dyn Fn() -> Result<Command>,
    restore: &dyn Fn(&Path) -> Result<Command>,
) -> Result<()> {
    let failure = if staging.keeps_current {
        "the restore has failed, and all hosts have their former data. Repair the cause, and repeat \
         the steps. To start the former cluster instead, run init without --restore"
    } else {
        "the restore has failed, and no member was stopped"
    };
    // The list comes first, so the restore has at least the changes that the record names.
    let mut list = program()?;
    list.args(["backup", "list", &staging.arguments.source, "-w", "json"]);
    let listed = list.stderr(Stdio::inherit()).output().context("list the backups")?;
    ensure!(listed.status.success(), failure);
    let record = format!("{}\n{}\n", staging.mark, changes_of(&listed.stdout)?);
    let staged = data.join(STAGED);
    if staging.keeps_current {
        if files::read_if_present(&staged.join(RECORD))?.as_ref() == Some(&record) {
            return Ok(());
        }
        output::complain("The backups have changed since the restore, so it is made again.");
    }
    discard(&staged)?;
    let made = DirBuilder::new().recursive(true).mode(0o700).create(&staged);
    made.with_context(|| format!("create {}", staged.display()))?;
    let restored = restore(&staged).and_then(|mut it| run_quietly(it.arg("--others-join")));
    if !matches!(restored, Ok(true)) {
        // The old member needs the room.
        discard(&staged)?;
    }
    ensure!(restored?, failure);
    files::put(&staged.join(RECORD), record.as_bytes(), 0o600)?;
    files::sync(&staged)
}

/// Restores into scratch space on the disk of `data`, and removes the result.
pub(super) fn rehearse(data: &Path, restore: &dyn Fn(&Path) -> Result<Command>) -> Result<()> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(data);
    made.with_context(|| format!("create {}", data.display()))?;
    let scratch = new_aside(data)?;
    let restored = run_quietly(restore(scratch.path())?.stdout(Stdio::null()))?;
    ensure!(restored, "the rehearsal has failed, and no member was stopped");
    Ok(())
}

/// The output of `backup list -w json`, without the fields that move while a cluster changes
/// nothing. The regions have no last change, so for them any later restore point counts as one.
pub(super) fn changes_of(listing: &[u8]) -> Result<Value> {
    let mut listing: Value = serde_json::from_slice(listing).context("read the list of backups")?;
    let histories = listing.get_mut("histories").and_then(Value::as_array_mut);
    for history in histories.into_iter().flatten().filter_map(Value::as_object_mut) {
        if history.get("hasRegions") == Some(&Value::Bool(false)) {
            history.retain(|key, _| !["lineage", "moments", "keys"].contains(&key.as_str()));
        }
    }
    Ok(listing)
}

fn discard(staged: &Path) -> Result<()> {
    if staged.join(RECORD).exists() {
        remove_record(staged)?;
    }
    if staged.exists() {
        fs::remove_dir_all(staged).with_context(|| format!("remove {}", staged.display()))?;
    }
    Ok(())
}

fn remove_record(staged: &Path) -> Result<()> {
    let record = staged.join(RECORD);
    fs::remove_file(&record).with_context(|| format!("remove {}", record.display()))?;
    files::sync(staged)
}

/// The mark of the steps that have staged a whole member in `data`.
pub(super) fn staged_mark(data: &Path) -> Result<Option<String>> {
    let record = files::read_if_present(&data.join(STAGED).join(RECORD))?;
    Ok(record.and_then(|it| it.lines().next().map(str::to_owned)))
}

/// Moves the staged member to the top of `data`, whose former files were set aside.
pub(super) fn move_in(data: &Path) -> Result<()> {
    let staged = data.join(STAGED);
    remove_record(&staged)?;
    move_content(&staged, data)?;
    fs::remove_dir(&staged).with_context(|| format!("remove {}", staged.display()))
}

/// Moves the member's files into a new folder of `data`, if there are any.
pub(super) fn set_aside(data: &Path) -> Result<()> {
    if !data.exists() || content(data)?.is_empty() {
        return Ok(());
    }
    move_content(data, &new_aside(data)?.keep())
}

pub(super) fn is_set_aside(name: &OsStr) -> bool {
    name.to_string_lossy().starts_with(ASIDE_PREFIX)
}

/// The entries of a data directory that belong to the member.
pub(super) fn content(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory).with_context(|| format!("read {}", directory.display()))? {
        let name = entry?.file_name();
        if name != "lost+found" && name != STAGED && !is_set_aside(&name) {
            paths.push(directory.join(name));
        }
    }
    Ok(paths)
}

pub(super) fn move_content(from: &Path, to: &Path) -> Result<()> {
    for path in content(from)? {
        let moved = fs::rename(&path, to.join(path.strip_prefix(from)?));
        moved.with_context(|| format!("move {}", path.display()))?;
    }
    files::sync(to)?;
    files::sync(from)
}

pub(super) fn new_aside(data: &Path) -> Result<TempDir> {
    let now = printed(&["date", "-u", "+%Y%m%dT%H%M%SZ"]).context("run date")?;
    private_directory(&format!("{ASIDE_PREFIX}{now}-"), data)
}

pub(super) fn private_directory(prefix: &str, parent: &Path) -> Result<TempDir> {
    let private = Permissions::from_mode(0o700);
    let made = tempfile::Builder::new().prefix(prefix).permissions(private).tempdir_in(parent);
    made.with_context(|| format!("create a directory in {}", parent.display()))
}

/// Runs a restore, and shows its messages without the log's entries of the level `info`.
/// Returns whether it has succeeded.
fn run_quietly(restore: &mut Command) -> Result<bool> {
    let mut child = restore.stderr(Stdio::piped()).spawn().context("start the restore")?;
    let said = child.stderr.take().map(BufReader::new);
    for line in said.into_iter().flat_map(|it| it.split(b'\n')).map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        if line.split('\t').nth(1) != Some("info") {
            output::complain(line);
        }
    }
    Ok(child.wait().context("wait for the restore")?.success())
}
