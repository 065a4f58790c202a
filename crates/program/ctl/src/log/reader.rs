//! Reads the logs in a data directory, even damaged ones.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, anyhow};
use quorate_cli_common::{
    datadir::member_dir,
    progress::{
        ProgressReporter, ProgressUnit,
        files::{Metered, measure, size_bytes},
    },
};
use quorate_node::{GroupLog, LogError, LogStore};
use quorate_raft::{EntryMeta, EntryRange, GroupId};
use quorate_storage::{Wal, WalConfig};
use quorate_vfs::MemoryVfs;

/// Attempts to read a log that looks damaged: a running server may have been in mid-write.
const TRIES: usize = 5;
/// The file that records which batches were acknowledged.
const MARKS: &str = "marks";

/// The cluster and member that a data directory's `identity` file names.
#[derive(Debug)]
pub(super) struct Owner {
    pub(super) cluster: String,
    pub(super) member: String,
}

impl Owner {
    pub(super) fn of(directory: &Path) -> Option<Self> {
        let text = std::fs::read_to_string(member_dir::find(directory, "identity")).ok()?;
        let value =
            |name: &str| text.lines().find_map(|line| Some(line.strip_prefix(name)?.to_owned()));
        Some(Self { cluster: value("cluster ")?, member: value("member ")? })
    }
}

/// The logs of one data directory.
#[derive(Debug)]
pub(super) struct DirectoryLogs {
    pub(super) directory: PathBuf,
    /// `None` if the directory has no readable identity.
    pub(super) owner: Option<Owner>,
    /// The number of segments, and their total size in bytes.
    pub(super) segments: (usize, u64),
    /// The logs, each up to the damage.
    pub(super) groups: BTreeMap<GroupId, GroupLog>,
    /// The first damage, if there is any.
    pub(super) damage: Option<String>,
}

impl DirectoryLogs {
    /// Fails if the log is damaged.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        self.damage.as_ref().map_or(Ok(()), |damage| Err(anyhow!("{damage}")))
    }
}

/// The files of a log, by their paths.
type Files = BTreeMap<PathBuf, Vec<u8>>;

/// Reads the log in a member's directory. A server may be writing to it, so a log that looks
/// damaged is read again.
///
/// # Errors
/// The log cannot be read at all.
pub(super) fn read(directory: &Path) -> anyhow::Result<DirectoryLogs> {
    let wal = member_dir::find(directory, "wal");
    anyhow::ensure!(
        wal.is_dir(),
        "{} has no log: give the --data-dir of a member of Quorate",
        directory.display()
    );
    let attempt = || copy(&wal).map(|files| (recover(&wal, &files), files));
    let mut outcome = attempt();
    for _ in 1..TRIES {
        if matches!(outcome, Err(_) | Ok((Err(LogError::Corrupt { .. }), _))) {
            outcome = attempt();
        }
    }
    let (mut recovered, mut files) = outcome?;
    let sizes = files.iter().filter(|(path, _)| is_segment(path)).map(|(_, it)| it.len() as u64);
    let segments = (sizes.clone().count(), sizes.sum());
    let mut damaged: Option<(PathBuf, u64)> = None;
    let mut damage = None;
    let groups = loop {
        match recovered {
            Ok(groups) => break groups,
            Err(LogError::Corrupt { location, offset, what }) => {
                damage.get_or_insert_with(|| format!("{location}: offset {offset}: {what}"));
                let place = (PathBuf::from(location), offset);
                // Each round must cut earlier than the last, so that the loop ends.
                if damaged.as_ref().is_some_and(|before| *before <= place) {
                    break BTreeMap::new();
                }
                cut(&mut files, &place.0, offset);
                damaged = Some(place);
                recovered = recover(&wal, &files);
            }
            Err(error) => return Err(error.into()),
        }
    };
    let owner = Owner::of(directory);
    let directory = directory.to_owned();
    Ok(DirectoryLogs { directory, owner, segments, groups, damage })
}

/// Reads the marks, then the segments from newest to oldest. A segment is complete once a newer one
/// exists, and a batch is written before it is marked as acknowledged.
fn copy(wal: &Path) -> anyhow::Result<Files> {
    let read = |path: PathBuf| {
        let content = std::fs::read(&path).with_context(|| format!("read {}", path.display()))?;
        anyhow::Ok((path, content))
    };
    let marks = wal.join(MARKS);
    let marks = if marks.exists() { Some(read(marks)?) } else { None };
    let names = std::fs::read_dir(wal).with_context(|| format!("read {}", wal.display()))?;
    let paths = names.map(|name| Ok(name?.path())).collect::<io::Result<BTreeSet<_>>>();
    let paths = paths.with_context(|| format!("read {}", wal.display()))?;
    let segments = paths.iter().rev().filter(|path| is_segment(path));
    let total_bytes = segments.clone().map(|path| size_bytes(path)).sum();
    let progress = ProgressReporter::begin("read log", ProgressUnit::Bytes, total_bytes);
    let count = |(_, content): &(PathBuf, Vec<u8>)| progress.add(content.len() as u64);
    let segments = segments.map(|path| read(path.clone()).inspect(count));
    let files = marks.into_iter().map(Ok).chain(segments).collect();
    progress.end(files)
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "wal")
}

/// Truncates the log at the damage.
fn cut(files: &mut Files, damaged: &Path, offset: u64) {
    files.retain(|path, _| {
        let is_later =
            is_segment(path) && (path.as_path() > damaged || (offset == 0 && path == damaged));
        !is_later && path.file_name().is_none_or(|name| name != MARKS)
    });
    if let Some(content) = files.get_mut(damaged) {
        let start = usize::try_from(offset).unwrap_or(usize::MAX).min(content.len());
        content.get_mut(start..).unwrap_or_default().fill(0);
    }
}

/// Recovers a copy of the files, as a server would.
fn recover(wal: &Path, files: &Files) -> Result<BTreeMap<GroupId, GroupLog>, LogError> {
    let vfs = MemoryVfs::new();
    for (path, content) in files {
        vfs.put(path, content);
    }
    // The files are read twice: to find the entries, and for their payloads.
    let total_bytes = files.values().map(|content| 2 * content.len() as u64).sum();
    measure("verify log", Some(total_bytes), || {
        let (mut log, groups) = Wal::open(Arc::new(Metered(vfs)), wal, WalConfig::default())?;
        groups
            .into_iter()
            .map(|(group, found)| Ok((group, with_content(&mut log, group, found)?)))
            .collect()
    })
}

/// Reads the payloads of all recovered entries.
fn with_content(
    log: &mut Wal,
    group: GroupId,
    found: GroupLog<EntryMeta>,
) -> Result<GroupLog, LogError> {
    let range = EntryRange { first: found.base().index.next(), last: found.last_index() };
    let entries = if range.is_empty() { Vec::new() } else { log.read(group, range, u64::MAX)? };
    Ok(GroupLog { hard_state: found.hard_state, base: found.base, entries })
}
