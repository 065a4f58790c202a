//! The folder `set-aside/`, which keeps what deleted replicas had for a while.
//!
//! A replica's copy has a name that says what it holds, and is never written again. `group-N` is a
//! second name of the copy that an undo needs. Other files of the group have a number after that.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use anyhow::Context;
use quorate_host::Host;
use quorate_raft::{EntryId, GroupId};
use quorate_vfs::Open;
use siphasher::sip::SipHasher13;

use super::{SnapshotFile, file::HEADER_BYTES, link};
use crate::{
    replicated::mix,
    startup::{backup_file, group_of_file},
};

const FOLDER: &str = "set-aside";
const INCARNATION: &str = "incarnation-";
const DRAFT: &str = ".partial";

fn dir(host: &Host) -> PathBuf {
    host.config.data_dir.join(FOLDER)
}

/// The path for a copy of this node's replica, up to the entry `last`. `is_export` says that a
/// state machine on disk is asked for the state. It creates the folder.
pub(crate) fn copy_path(
    host: &Host,
    group: GroupId,
    incarnation: u64,
    last: EntryId,
    is_export: bool,
) -> io::Result<PathBuf> {
    host.vfs.create_dir_all(&dir(host))?;
    // A forced cluster or a replacement counts incarnations anew, in the same directory.
    let owner = mix(host.identity.cluster_id, host.identity.me.0, last.term.0);
    let tag = mix(owner, is_export.into(), 0) >> 32;
    let name = format!("{INCARNATION}{incarnation}.index-{}.{tag:08x}", last.index.0);
    Ok(backup_file(&dir(host), group).with_added_extension(name))
}

/// The path for a copy that has the values of dropped fields, up to the entry `last`. No operator
/// has given them up, so the name is none of those that expire. It creates the folder.
pub(crate) fn dropped_path(
    host: &Host,
    group: GroupId,
    incarnation: u64,
    last: EntryId,
) -> io::Result<PathBuf> {
    host.vfs.create_dir_all(&dir(host))?;
    let tag = mix(mix(host.identity.cluster_id, host.identity.me.0, last.term.0), incarnation, 0);
    let name = format!("dropped-fields.index-{}.{:08x}", last.index.0, tag >> 32);
    Ok(backup_file(&dir(host), group).with_added_extension(name))
}

/// The path of `group-N` within a data directory.
pub(crate) fn short_name(group: GroupId) -> PathBuf {
    backup_file(Path::new(FOLDER), group)
}

fn short_path(host: &Host, group: GroupId) -> PathBuf {
    host.config.data_dir.join(short_name(group))
}

pub(crate) fn exists(host: &Host, path: &Path) -> bool {
    host.vfs.open(path, Open::Read).is_ok()
}

pub(crate) fn open(host: &Host, path: &Path) -> anyhow::Result<SnapshotFile> {
    SnapshotFile::open(host.vfs.open(path, Open::Read)?, path)
}

pub(crate) fn has_short_name(host: &Host, group: GroupId) -> bool {
    exists(host, &short_path(host, group))
}

/// Makes `group-N` a name of `copy`. A file that has only this name gets a number.
pub(crate) fn give_short_name(host: &Host, group: GroupId, copy: &Path) -> anyhow::Result<()> {
    let short = short_path(host, group);
    if exists(host, &short) {
        let own = outline(host, &short).ok();
        let mut others = files(host, group)?.into_iter().filter(|path| *path != short);
        if own.is_none() || !others.any(|path| outline(host, &path).ok() == own) {
            host.vfs.rename(&short, &numbered_path(host, group)?)?;
        }
    }
    link(host, copy, &short)
}

/// The header of a file and the checksum of its trailer, which covers the stamp of a copy.
fn outline(host: &Host, path: &Path) -> io::Result<([u8; HEADER_BYTES], [u8; 4])> {
    let file = host.vfs.open(path, Open::Read)?;
    let mut outline = ([0; HEADER_BYTES], [0; 4]);
    file.read_exact_at(&mut outline.0, 0)?;
    file.read_exact_at(&mut outline.1, file.size_bytes()?.saturating_sub(4))?;
    Ok(outline)
}

/// Moves the snapshot at `path` here, as it is. A group without any file gets an empty one, which
/// stands for the files of its state machine.
pub(crate) fn put(host: &Host, group: GroupId, path: &Path) -> io::Result<()> {
    host.vfs.create_dir_all(&dir(host))?;
    let is_first = !has_short_name(host, group);
    let aside = if is_first { short_path(host, group) } else { numbered_path(host, group)? };
    match host.vfs.rename(path, &aside) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            host.vfs.open(&short_path(host, group), Open::Create)?;
        }
        renamed => renamed?,
    }
    host.vfs.sync_dir(&dir(host))?;
    // A power cut must not bring it back under a later replica.
    path.parent().map_or(Ok(()), |source| host.vfs.sync_dir(source))
}

/// The next free path `group-N.NUMBER`. It creates the folder.
pub(crate) fn numbered_path(host: &Host, group: GroupId) -> io::Result<PathBuf> {
    host.vfs.create_dir_all(&dir(host))?;
    let number = |path: &PathBuf| path.extension()?.to_str()?.parse::<u64>().ok();
    let short = short_path(host, group);
    let numbered = files(host, group)?.into_iter().filter(|it| it.with_extension("") == short);
    let highest = numbered.filter_map(|path| number(&path)).max().unwrap_or(0);
    Ok(short.with_added_extension(highest.saturating_add(1).to_string()))
}

/// The group of a file that the library has put here. Release 0.4.0 also wrote `group-N.last`.
fn group_of(name: &str) -> Option<GroupId> {
    let (stem, rest) = name.split_once('.').unwrap_or((name, "0"));
    let is_own = rest.starts_with(INCARNATION) || rest == "last" || rest.parse::<u64>().is_ok();
    group_of_file(stem).filter(|_| is_own && !name.ends_with(DRAFT))
}

pub(crate) fn files(host: &Host, group: GroupId) -> io::Result<Vec<PathBuf>> {
    let names = host.vfs.list(&dir(host))?.into_iter();
    Ok(names.filter(|name| group_of(name) == Some(group)).map(|it| dir(host).join(it)).collect())
}

fn names(host: &Host) -> anyhow::Result<Vec<String>> {
    match host.vfs.list(&dir(host)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed.with_context(|| format!("list {}", dir(host).display())),
    }
}

/// The groups that have a file here, each with a hash of its files' names.
pub(crate) fn hashes(host: &Host) -> anyhow::Result<BTreeMap<GroupId, u64>> {
    let mut hashes = BTreeMap::new();
    for name in names(host)? {
        if let Some(group) = group_of(&name) {
            *hashes.entry(group).or_default() ^= SipHasher13::new().hash(name.as_bytes());
        }
    }
    Ok(hashes)
}

/// At a start, removes unfinished copies, and returns the [`hashes`].
pub(crate) fn tidy(host: &Host) -> anyhow::Result<BTreeMap<GroupId, u64>> {
    for name in names(host)?.iter().filter(|name| name.ends_with(DRAFT)) {
        if name.split('.').next().and_then(group_of_file).is_some() {
            let path = dir(host).join(name);
            host.vfs.remove(&path).with_context(|| format!("remove {}", path.display()))?;
        }
    }
    hashes(host)
}

/// Deletes a group's files.
pub(crate) fn delete(host: &Host, group: GroupId) -> io::Result<()> {
    files(host, group)?.iter().try_for_each(|path| host.vfs.remove(path))
}
