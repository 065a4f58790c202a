//! Ties a [`LogStorage`](super::LogStorage) to one data directory, by a random number in both. A
//! member that went on with an empty or foreign log would forget its votes and acknowledgements.
//!
//! The first start moves the directory's write-ahead log, in steps that a crash may interrupt:
//!
//! 1. The storage gets the number, marked as incomplete, and a copy of the log.
//! 2. The directory gets a marker file with the number. From here on the storage counts.
//! 3. The storage is marked as complete, and is never overwritten by another move.
//! 4. The write-ahead log's files are removed.
//!
//! Every start draws a new number, so an older copy of either one is refused too. The directory has
//! both markers until the storage has the new number.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use anyhow::{Context, ensure};
use quorate_host::{EXTERNAL_LOG_MARKER, OpenLog, log_unopened, open_wal};
use quorate_node::{LogError, LogRecord, LogStore};
use quorate_raft::{EntryRange, Index};
use quorate_storage::{WalConfig, wal::SEGMENT_BYTES_MIN};
use quorate_vfs::{Open, Vfs};

use super::{
    Opener,
    adapter::{SCAN_BYTES, StoredLog, corrupt, failed},
};
use crate::{
    Config, FatalKind,
    codec::{Decoder, Encoder, unseal},
    error::REPLACE_ADVICE,
};

const OWNER: &str = "owner";
/// The version of everything in a storage.
const VERSION: u8 = 1;
const LOCK_FILE: &str = "LOCK";

/// The value [`OWNER`].
#[derive(Clone, Copy)]
struct Owner {
    number: u64,
    is_complete: bool,
}

impl Owner {
    fn marker(self) -> String {
        format!("{EXTERNAL_LOG_MARKER}{:016x}", self.number)
    }

    fn mark(self, vfs: &dyn Vfs, dir: &Path) -> anyhow::Result<()> {
        let marker = dir.join(self.marker());
        let made = vfs.open(&marker, Open::Create).and_then(|_| vfs.sync_dir(dir));
        made.with_context(|| format!("create {}", marker.display()))
    }

    fn store(self, log: &mut StoredLog) -> Result<(), LogError> {
        let Self { number, is_complete } = self;
        log.set(OWNER, Encoder::collect(|to| to.u8(VERSION).u64(number).flag(is_complete).seal()));
        log.sync()
    }

    fn decode(bytes: &[u8]) -> anyhow::Result<Self> {
        let version = *bytes.first().unwrap_or(&VERSION);
        ensure!(version <= VERSION, "the log storage has version {version}: use a later release");
        let found = unseal(bytes).and_then(|content| {
            Decoder::whole(content.get(1..)?, |from| {
                Some(Self { number: from.u64()?, is_complete: from.flag()? })
            })
        });
        Ok(found.ok_or_else(|| corrupt(format!("the value {OWNER:?} fails its checksum")))?)
    }
}

/// Opens the member's log: the write-ahead log, or the one in the configured storage.
pub(crate) fn open(config: &Config, vfs: &Arc<dyn Vfs>, wal: WalConfig) -> anyhow::Result<OpenLog> {
    let data_dir = &config.data_dir;
    let dir = config.data_dir.join("wal");
    let Some(opener) = &config.log_storage else { return Ok(open_wal(vfs, data_dir, wal)?) };
    let failed = |source| {
        let location = dir.display().to_string();
        let what = "use the directory".into();
        log_unopened(LogError::Io { location, what, source }, data_dir)
    };
    // A killed process may have made the marker without a sync.
    let names = vfs.create_dir_all(&dir).and_then(|()| vfs.sync_dir(&dir));
    let names = names.and_then(|()| vfs.list(&dir)).map_err(failed)?;
    let is_bound = names.iter().any(|name| name.starts_with(EXTERNAL_LOG_MARKER));
    let moved = if is_bound { None } else { Some(move_wal(opener, vfs, data_dir)?) };
    let lock = vfs.lock(&dir.join(LOCK_FILE)).map_err(failed)?;
    let (mut log, owner) = moved.map_or_else(|| open_storage(opener), Ok)?;
    let names = vfs.list(&dir).map_err(failed)?;
    owner.filter(|it| names.contains(&it.marker())).ok_or_else(|| foreign(data_dir))?;
    let groups = log.recover()?;
    let owner = Owner { number: vfs.random().map_err(failed)?, is_complete: true };
    owner.mark(&**vfs, &dir)?;
    // This write also makes a killed process's last one durable before it is relied on.
    owner.store(&mut log)?;
    let is_old_marker =
        |name: &str| name.starts_with(EXTERNAL_LOG_MARKER) && name != owner.marker();
    for name in names.iter().filter(|name| is_wal_file(name) || is_old_marker(name)) {
        vfs.remove(&dir.join(name)).map_err(failed)?;
    }
    vfs.sync_dir(&dir).map_err(failed)?;
    (log.lock, log.on_sync) = (Some(lock), wal.on_sync);
    Ok((Box::new(log), groups))
}

/// Whether the write-ahead log made this file. The program's storage may be in the same directory.
fn is_wal_file(name: &str) -> bool {
    let is_number = |it: &str| it.len() == 16 && it.bytes().all(|byte| byte.is_ascii_hexdigit());
    name == "marks"
        || name.strip_suffix(".wal").or(name.strip_prefix("spare-")).is_some_and(is_number)
}

fn open_storage(opener: &Opener) -> anyhow::Result<(StoredLog, Option<Owner>)> {
    let mut storage = opener.0().map_err(failed("open"))?;
    let mut values = BTreeMap::from_iter(storage.values().map_err(failed("read"))?);
    let owner = values.remove(OWNER).as_deref().map(Owner::decode).transpose()?;
    ensure!(
        owner.is_some() || values.is_empty(),
        corrupt(format!("it is not empty, and lacks the value {OWNER:?}"))
    );
    Ok((StoredLog::new(storage, values)?, owner))
}

/// Steps 1 and 2. The open write-ahead log holds the directory's lock meanwhile.
fn move_wal(
    opener: &Opener,
    vfs: &Arc<dyn Vfs>,
    data_dir: &Path,
) -> anyhow::Result<(StoredLog, Option<Owner>)> {
    let small = WalConfig { segment_bytes: SEGMENT_BYTES_MIN, ..WalConfig::default() };
    let (mut wal, groups) = open_wal(vfs, data_dir, small)?;
    let (mut log, found) = open_storage(opener)?;
    if found.is_some_and(|owner| owner.is_complete) {
        return Err(foreign(data_dir));
    }
    let owner = Owner { number: vfs.random()?, is_complete: false };
    log.clear()?;
    owner.store(&mut log)?;
    for (&group, held) in &groups {
        let mut first = held.base().index.next();
        let last = held.last_index();
        if let Some(base) = &held.base {
            log.append(&[LogRecord::Compacted { group, base }])?;
        }
        let hard_state = Some(held.hard_state);
        log.append(&[LogRecord::Save { group, hard_state, first, entries: &[] }])?;
        while first <= last {
            let entries = &wal.read(group, EntryRange { first, last }, SCAN_BYTES)?;
            log.append(&[LogRecord::Save { group, hard_state, first, entries }])?;
            log.sync()?;
            first = Index(first.0 + entries.len() as u64);
        }
    }
    log.sync()?;
    ensure!(log.recover()? == groups, corrupt("it differs from what was written".into()));
    owner.mark(&**vfs, &data_dir.join("wal"))?;
    Ok((log, Some(owner)))
}

fn foreign(data_dir: &Path) -> anyhow::Error {
    FatalKind::Mismatch.error(format!(
        "the log storage does not belong to {}: one of them is new, an old copy, or another \
         member's. Give the two that last ran together, or empty the storage and {REPLACE_ADVICE}",
        data_dir.display()
    ))
}
