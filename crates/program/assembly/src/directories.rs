//! The `directories` subsystem: reports a store that stays closed, and data that is set aside.
//!
//! | In the member's directory | Kept until |
//! |---|---|
//! | `store.retired-N/`, `before-forcing/`, and a store in `superseded-N/` above | the operator deletes it |
//! | `replaced-files/`: the log and state of the member that this one has replaced | this one has caught up |

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use quorate_cli_common::datadir::STORE_DIR;
use quorate_duties::{
    BackupPart, ClusterSetting, HealthFinding, HealthReport, OwnedFile, Severity, SpaceUse,
    Subsystem, SubsystemRegistry, UnsafeStep,
    codes::lifecycle::{DATA_SET_ASIDE, MEMBER_REPLACED, STORE_REPLACED},
};
use quorate_etcd_api::backend::Backend;
use quorate_etcd_server::{BEFORE_FORCING, Handle};
use quorate_tasks::{Runtime, Task};

use crate::Volumes;

/// The record of a member that has replaced itself.
pub const REPLACED_FILE: &str = "replaced";
/// The folder with the files of the member that it has replaced.
pub const REPLACED_FILES: &str = "replaced-files";
const RETIRED_STORE: &str = "store.retired-";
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
    OwnedFile { path: BEFORE_FORCING, when_damaged: NEVER_READ },
    OwnedFile { path: "replaced", when_damaged: NEVER_READ },
    OwnedFile { path: "damaged", when_damaged: "The note is dropped, and made anew if need be." },
    OwnedFile { path: "peers", when_damaged: "It is written anew from the member list." },
];

/// The known state of one process's directory.
#[derive(Debug)]
pub struct Directories {
    volumes: Arc<dyn Volumes>,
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
    pub fn register(
        volumes: &Arc<dyn Volumes>,
        dir: &Path,
        registry: &SubsystemRegistry,
    ) -> Arc<Self> {
        let this = Arc::new(Self {
            volumes: Arc::clone(volumes),
            dir: dir.to_owned(),
            closed_store: Mutex::default(),
            lost_store: Mutex::default(),
            is_successor: Mutex::default(),
            aside: Mutex::default(),
        });
        this.scan();
        registry.register(Arc::clone(&this) as _);
        this
    }

    /// Sets or clears the reason why the store is closed. Returns whether it has changed.
    pub fn report_store(&self, finding: Option<HealthFinding>) -> bool {
        let mut known = self.closed_store.lock();
        let is_change = *known != finding;
        *known = finding;
        is_change
    }

    /// Reports that a missing store is given up. A volume that was not mounted looks the same.
    pub fn report_lost_store(&self, store: u32) {
        *self.lost_store.lock() = Some(store);
    }

    /// Follows a member's directory until the task is dropped, and deletes the replaced files
    /// once the member has caught up and votes.
    pub(super) fn follow(self: Arc<Self>, runtime: &Runtime, handle: Handle) -> io::Result<Task> {
        let clock = runtime.clone();
        let replaced = self.dir.join(REPLACED_FILES);
        let mut serves_since = None;
        runtime.repeat("directories", SCAN_INTERVAL, move || {
            if handle.serves() && self.aside.lock().contains_key(&replaced) {
                let served = clock.elapsed(*serves_since.get_or_insert(clock.now()));
                if !handle.status().is_learner || served >= LEARNER_TRIAL {
                    // Files that cannot be deleted are still reported as a finding.
                    _ = self.volumes.remove_folder(&replaced);
                }
            }
            self.scan();
        })
    }

    fn scan(&self) {
        let volumes = &*self.volumes;
        let known = self.aside.lock().clone();
        let is_aside = |name: &str| {
            [REPLACED_FILES, BEFORE_FORCING].contains(&name) || name.starts_with(RETIRED_STORE)
        };
        let mut paths = entries(volumes, &self.dir, is_aside);
        if self.dir.ends_with("member/quorate") {
            let top = self.dir.ancestors().nth(2);
            paths.extend(top.into_iter().flat_map(|top| superseded_stores(volumes, top)));
        }
        let measure = |path: PathBuf| {
            let bytes = known.get(&path).copied().unwrap_or_else(|| volumes.bytes_in(&path));
            (path, bytes)
        };
        let found = paths.into_iter().map(measure).collect();
        *self.aside.lock() = found;
        let is_successor = volumes.exists(&self.dir.join(REPLACED_FILE));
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
        } else if path.ends_with(BEFORE_FORCING) {
            (
                "a backup of the keys and their history from before this cluster was forced",
                "Delete it when you need no earlier version of a key. To read those, restore it \
                 elsewhere with `quorate snapshot restore --bump-revision 0`.",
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

/// The stores of the wiped members in the data directory `top`.
pub fn superseded_stores(volumes: &dyn Volumes, top: &Path) -> Vec<PathBuf> {
    // The parent of a relative `member/quorate` is the empty path.
    let top = if top.as_os_str().is_empty() { Path::new(".") } else { top };
    let folders = entries(volumes, top, |name| name.starts_with("superseded-")).into_iter();
    folders.map(|it| it.join("quorate").join(STORE_DIR)).filter(|it| volumes.exists(it)).collect()
}

/// The paths in `dir` whose names are wanted.
fn entries(volumes: &dyn Volumes, dir: &Path, is_wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let mut paths = volumes.entries(dir);
    paths.retain(|path| path.file_name().and_then(|name| name.to_str()).is_some_and(&is_wanted));
    paths
}

#[cfg(test)]
mod tests {
    use quorate_vfs::MemoryVfs;

    use super::*;

    fn with_files(names: &[&str], registry: &SubsystemRegistry) -> Arc<Directories> {
        let disk = MemoryVfs::new();
        for name in names {
            disk.put(&Path::new("data").join(name), b"first");
        }
        Directories::register(&(Arc::new(disk) as _), Path::new("data"), registry)
    }

    #[test]
    fn data_that_is_set_aside_is_reported() {
        let registry = SubsystemRegistry::default();
        let names = [
            "wal/1.wal",
            "replaced-files/wal/1.wal",
            "store.retired-2/claim",
            "before-forcing/7.db",
        ];
        assert_eq!(with_files(&names, &registry).space().unwrap().used_bytes, 15);
        let codes: Vec<_> = registry.examine().findings.into_iter().map(|it| it.code).collect();
        assert_eq!(codes, ["data-set-aside"; 3]);
    }

    #[test]
    fn replaced_member_and_store_are_reported() {
        let registry = SubsystemRegistry::default();
        with_files(&[REPLACED_FILE], &registry).report_lost_store(2);
        let codes: Vec<_> = registry.examine().findings.into_iter().map(|it| it.code).collect();
        assert_eq!(codes, ["store-replaced", "member-replaced"]);
    }
}
