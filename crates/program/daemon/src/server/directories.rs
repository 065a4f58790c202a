//! The `directories` subsystem: reports a store that stays closed, and data that is set aside.
//!
//! | In the member's directory | Kept until |
//! |---|---|
//! | `store.retired-N/`, and a store in `superseded-N/` above | the operator deletes it |
//! | `replaced-files/`: the log and state of the member that this one has replaced | this one has caught up |

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use quorate_cli_common::datadir::{STORE_DIR, member_dir};
use quorate_duties::{
    BackupPart, ClusterSetting, HealthFinding, HealthReport, OwnedFile, Severity, SpaceUse,
    Subsystem, SubsystemRegistry, UnsafeStep,
    codes::lifecycle::{DATA_SET_ASIDE, MEMBER_REPLACED, STORE_REPLACED},
};
use quorate_etcd_api::backend::Backend;
use quorate_etcd_server::Handle;
use quorate_tikv_lifecycle::keeps_replaced_files;
use quorate_vfs::{RealVfs, Vfs};

use super::bootstrap::replace::REPLACED_FILE;

const REPLACED_FILES: &str = "replaced-files";
const RETIRED_STORE: &str = "store.retired-";
/// The folders that a successor's first start empties.
const REPLACED_FOLDERS: [&str; 2] = ["wal", "state"];
/// The interval between scans of the directory.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The time that a successor serves as a learner before the replaced files are deleted.
const LEARNER_TRIAL: Duration = Duration::from_mins(1);

const STORE_CLOSED: &str = "The store stays closed, and the finding or the exit names the remedy.";
const NEVER_READ: &str = "The server does not read it.";
const FILES: &[OwnedFile] = &[
    OwnedFile { path: "store/claim", when_damaged: STORE_CLOSED },
    OwnedFile { path: "store/start-", when_damaged: "It is empty: only its name counts." },
    OwnedFile { path: RETIRED_STORE, when_damaged: NEVER_READ },
    OwnedFile { path: "replaced", when_damaged: NEVER_READ },
    OwnedFile { path: "damaged", when_damaged: "The note is dropped, and made anew if need be." },
    OwnedFile { path: "peers", when_damaged: "It is written anew from the member list." },
];

/// The known state of one process's directory.
#[derive(Debug, Default)]
pub(super) struct Directories {
    dir: PathBuf,
    closed_store: Mutex<Option<HealthFinding>>,
    /// The store that this process has given up.
    lost_store: Mutex<Option<u32>>,
    /// Whether the record of a replacement exists.
    is_successor: Mutex<bool>,
    /// The folders that are set aside, with their bytes.
    aside: Mutex<BTreeMap<PathBuf, u64>>,
}

impl Directories {
    /// Registers the subsystem for the files in `dir`.
    pub(super) fn register(dir: &Path, registry: &SubsystemRegistry) -> Arc<Self> {
        let this = Arc::new(Self { dir: dir.to_owned(), ..Self::default() });
        this.scan();
        registry.register(Arc::clone(&this) as _);
        this
    }

    /// Sets or clears the reason why the store is closed. Returns whether it has changed.
    pub(super) fn report_store(&self, finding: Option<HealthFinding>) -> bool {
        let mut known = self.closed_store.lock();
        let is_change = *known != finding;
        *known = finding;
        is_change
    }

    /// Reports that a missing store is given up. A volume that was not mounted looks the same.
    pub(super) fn report_lost_store(&self, store: u32) {
        *self.lost_store.lock() = Some(store);
    }

    /// Follows a member's directory until the sender is dropped, and deletes the replaced files
    /// once the member has caught up and votes.
    pub(super) fn follow(self: Arc<Self>, handle: Handle) -> io::Result<mpsc::Sender<()>> {
        let (sender, stop) = mpsc::channel();
        let follow = move || {
            let (mut serves_since, replaced) = (None, self.dir.join(REPLACED_FILES));
            while stop.recv_timeout(SCAN_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if handle.serves() && self.aside.lock().contains_key(&replaced) {
                    let served = serves_since.get_or_insert_with(Instant::now).elapsed();
                    if !handle.status().is_learner || served >= LEARNER_TRIAL {
                        // Files that cannot be deleted are still reported as a finding.
                        _ = fs::remove_dir_all(&replaced);
                    }
                }
                self.scan();
            }
        };
        thread::Builder::new().name("directories".into()).spawn(follow)?;
        Ok(sender)
    }

    fn scan(&self) {
        let known = self.aside.lock().clone();
        let is_aside = |name: &str| name == REPLACED_FILES || name.starts_with(RETIRED_STORE);
        let mut paths = entries(&self.dir, is_aside);
        if self.dir.ends_with("member/quorate") {
            paths.extend(self.dir.ancestors().nth(2).into_iter().flat_map(superseded_stores));
        }
        let measure = |path: PathBuf| {
            let bytes = known.get(&path).copied().unwrap_or_else(|| bytes_in(&path));
            (path, bytes)
        };
        let found = paths.into_iter().map(measure).collect();
        *self.aside.lock() = found;
        let is_successor = self.dir.join(REPLACED_FILE).exists();
        *self.is_successor.lock() = is_successor;
    }

    fn finding(path: &Path, bytes: u64) -> HealthFinding {
        let mib = bytes.div_ceil(1 << 20);
        let (holds, remedy) = if path.ends_with(REPLACED_FILES) {
            (
                "the files of the member that this one has replaced",
                "The member deletes them when it has caught up. Until then, `quorate export` reads \
                 what is intact of them.",
            )
        } else {
            (
                "a retired store",
                "Delete it when no region lacks a replica. To bring it back while a region still \
                 lists it, stop the member, move member/quorate/store away, and put it in that place.",
            )
        };
        let what = format!("{} ({mib} MiB) holds {holds}.", path.display());
        DATA_SET_ASIDE.finding(Severity::Note, what).with_remedy(remedy)
    }
}

impl Subsystem for Directories {
    fn name(&self) -> &'static str {
        "directories"
    }

    fn examine(&self, report: &mut HealthReport) {
        report.check("directories", self.closed_store.lock().clone());
        let dir = self.dir.display();
        let lost = self.lost_store.lock().map(|store| {
            let what = format!("Store {store} was not in {dir}, and a new store has begun there.");
            STORE_REPLACED.finding(Severity::Warning, what)
        });
        let replaced = self.is_successor.lock().then(|| {
            MEMBER_REPLACED
                .finding(Severity::Note, format!("The member in {dir} has replaced itself."))
        });
        report.check("directories", lost.into_iter().chain(replaced));
        let aside = self.aside.lock();
        report.check("directories", aside.iter().map(|(path, bytes)| Self::finding(path, *bytes)));
    }

    /// The subsystems that own the files make this check.
    fn check_member_loss(&self, _: u64) -> Result<(), UnsafeStep> {
        Ok(())
    }

    fn space(&self) -> Option<SpaceUse> {
        let remedy = format!("Delete the folders {RETIRED_STORE}N that are no longer needed.");
        Some(SpaceUse { used_bytes: self.aside.lock().values().sum(), remedy })
    }

    fn files(&self) -> &'static [OwnedFile] {
        FILES
    }

    fn backup(&self) -> Option<BackupPart> {
        None
    }

    fn settings(&self) -> Vec<ClusterSetting> {
        Vec::new()
    }
}

/// Prepares the data directory `top`. Deleting etcd's two folders wipes a member, and supersedes
/// all its files. With `keeps_store`, for a joining member, the superseded store is moved back.
pub(super) fn arrange(top: &Path, keeps_store: bool) -> anyhow::Result<PathBuf> {
    let before = superseded_stores(top);
    let home = member_dir::arrange(top)?;
    let wiped = superseded_stores(top).into_iter().find(|store| !before.contains(store));
    if let Some(store) = wiped.filter(|_| keeps_store) {
        let moved = fs::rename(&store, home.join(STORE_DIR)).and_then(|()| RealVfs.sync_dir(&home));
        if let Err(error) = moved {
            tracing::warn!(%error, path = %store.display(), "can't move the former member's store back");
        }
    }
    Ok(home)
}

fn superseded_stores(top: &Path) -> Vec<PathBuf> {
    // The parent of a relative `member/quorate` is the empty path.
    let top = if top.as_os_str().is_empty() { Path::new(".") } else { top };
    let folders = entries(top, |name| name.starts_with("superseded-")).into_iter();
    folders.map(|it| it.join("quorate").join(STORE_DIR)).filter(|it| it.is_dir()).collect()
}

/// The paths in `dir` whose names are wanted.
fn entries(dir: &Path, is_wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let all = fs::read_dir(dir).into_iter().flatten().flatten();
    all.filter(|it| it.file_name().to_str().is_some_and(&is_wanted)).map(|it| it.path()).collect()
}

/// Preserves the files of the member in `dir` before its successor takes over. They are
/// hard-linked, so the directory is complete at every moment. An existing copy is kept instead,
/// since it holds more than the files of a successor that never caught up.
pub(super) fn keep_replaced_files(dir: &Path) {
    let bytes = REPLACED_FOLDERS.iter().map(|folder| bytes_in(&dir.join(folder))).sum();
    let kept = dir.join(REPLACED_FILES);
    if !keeps_replaced_files(bytes, RealVfs.free_bytes(dir)) {
        tracing::warn!(bytes, "the disk has no room to keep the replaced member's files");
    } else if !kept.exists()
        && let Err(error) = link_files(dir, &kept)
    {
        tracing::warn!(%error, path = %kept.display(), "can't keep the replaced member's files");
    }
}

fn link_files(dir: &Path, kept: &Path) -> io::Result<()> {
    let draft = kept.with_extension("new");
    if draft.exists() {
        fs::remove_dir_all(&draft)?;
    }
    let copy = |from: &Path, to: &Path| {
        fs::copy(from, to)?;
        fs::File::open(to)?.sync_all()
    };
    let fill = || {
        for folder in REPLACED_FOLDERS {
            let (from, to) = (dir.join(folder), draft.join(folder));
            RealVfs.create_dir_all(&to)?;
            let names = if from.is_dir() { RealVfs.list(&from)? } else { Vec::new() };
            for name in names.iter().filter(|it| *it != "LOCK" && from.join(it).is_file()) {
                let (from, to) = (from.join(name), to.join(name));
                // The folder may be a separate volume.
                fs::hard_link(&from, &to).or_else(|_| copy(&from, &to))?;
            }
            RealVfs.sync_dir(&to)?;
        }
        for name in ["identity", "members"] {
            copy(&dir.join(name), &draft.join(name))?;
        }
        RealVfs.sync_dir(&draft)?;
        fs::rename(&draft, kept)
    };
    fill().inspect_err(|_| _ = fs::remove_dir_all(&draft))?;
    RealVfs.sync_dir(dir)
}

/// The bytes of the files below `dir` that can be listed.
fn bytes_in(dir: &Path) -> u64 {
    let bytes = |entry: fs::DirEntry| {
        let found = entry.metadata().ok()?;
        Some(if found.is_dir() { bytes_in(&entry.path()) } else { found.len() })
    };
    fs::read_dir(dir).into_iter().flatten().flatten().filter_map(bytes).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_replaced_files_are_kept_and_reported() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path();
        fs::create_dir(dir.join("wal")).unwrap();
        for text in ["first", "second"] {
            for name in ["wal/1.wal", "identity", "members"] {
                fs::write(dir.join(name), text).unwrap();
            }
            keep_replaced_files(dir);
            fs::remove_file(dir.join("wal/1.wal")).unwrap();
        }
        assert_eq!(fs::read_to_string(dir.join("replaced-files/wal/1.wal")).unwrap(), "first");
        fs::create_dir(dir.join("store.retired-2")).unwrap();
        let registry = SubsystemRegistry::default();
        assert_eq!(Directories::register(dir, &registry).space().unwrap().used_bytes, 15);
        let codes: Vec<_> = registry.examine().findings.into_iter().map(|it| it.code).collect();
        assert_eq!(codes, ["data-set-aside"; 2]);
    }

    #[test]
    fn replaced_member_and_store_are_reported() {
        let (home, registry) = (tempfile::tempdir().unwrap(), SubsystemRegistry::default());
        fs::write(home.path().join(REPLACED_FILE), "").unwrap();
        Directories::register(home.path(), &registry).report_lost_store(2);
        let codes: Vec<_> = registry.examine().findings.into_iter().map(|it| it.code).collect();
        assert_eq!(codes, ["store-replaced", "member-replaced"]);
    }
}
