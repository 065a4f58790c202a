//! Opens the directories of a stopped cluster, and checks that they belong together.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use anyhow::{Result, bail, ensure};
use quorate_bft_ctl::directory;
use quorate_cli_common::datadir::{
    JOINED_STORE_DIR, PENDING_REGIONS, STORE_DIR, etcd_dir::EtcdDir, member_dir,
};
use quorate_ctl::offline::{disk, open_stopped, salvage_stopped};
use quorate_etcd_bft_server::StoppedBftMember;
use quorate_etcd_disk::backup::{self, StoppedMember};
use quorate_host::{DataDirError, RecoveredIdentity};
use quorate_sorted::SharedSort;
use quorate_tikv_store::StoppedStore;

/// The contents of the given directories.
#[derive(Debug, Default)]
pub(super) struct StoppedCluster {
    /// The members that could be opened or salvaged, with their ids. The newest log comes last.
    pub(super) members: Vec<(PathBuf, u64, StoppedMember)>,
    /// The members of `--consensus bft` that could be opened.
    pub(super) bft_members: Vec<StoppedBftMember>,
    /// Those of them whose log cannot be used, with only their certified state.
    pub(super) bft_states: Vec<StoppedBftMember>,
    /// Region backups that restored members have not loaded yet.
    pub(super) pending_regions: Vec<PathBuf>,
    pub(super) stores: Vec<(PathBuf, StoppedStore)>,
    /// Whether a store was found, even one that cannot be opened.
    pub(super) has_stores: bool,
    /// The members that cannot be opened.
    pub(super) member_problems: Vec<String>,
    /// The stores that cannot be opened.
    pub(super) store_problems: Vec<String>,
    /// For each kind of id, its first value and the directory that has it.
    ids: BTreeMap<&'static str, (u64, PathBuf)>,
}

impl StoppedCluster {
    /// Opens the directories. A damaged one is recorded and skipped, since others may have its
    /// data.
    pub(super) fn open(data_dirs: &[PathBuf]) -> Result<Self> {
        let mut cluster = Self::default();
        let mut seen = BTreeSet::new();
        for dir in data_dirs {
            let shown = dir.display();
            ensure!(dir.is_dir(), "there is no directory {shown}");
            if !seen.insert(dir.canonicalize()?) {
                continue;
            }
            if StoppedBftMember::is_in(dir) {
                cluster.add_bft_member(dir)?;
                continue;
            }
            let has_member = member_dir::find(dir, "identity").exists();
            let places = [
                member_dir::find(dir, STORE_DIR),
                dir.join(JOINED_STORE_DIR).join(STORE_DIR),
                dir.clone(),
            ];
            let store = places
                .into_iter()
                .find(|it| it.join("claim").is_file() || it.join("engine").is_dir());
            if !has_member && store.is_none() {
                ensure!(
                    !EtcdDir::is_in(dir),
                    "{shown} holds etcd's files: `quorate export` reads those"
                );
                bail!(
                    "{shown} holds neither a member nor a store of Quorate: check --data-dir, or leave it out"
                );
            }
            cluster
                .pending_regions
                .extend(Some(member_dir::find(dir, PENDING_REGIONS)).filter(|it| it.exists()));
            if has_member {
                cluster.add_member(dir)?;
            }
            if let Some(store) = store {
                cluster.add_store(&store)?;
            }
        }
        ensure!(
            (cluster.bft_members.is_empty() && cluster.bft_states.is_empty())
                || (cluster.members.is_empty() && !cluster.has_stores),
            "only some of the directories are of --consensus bft: give the directories of one cluster"
        );
        cluster
            .members
            .shared_sort_by_key(|(.., member)| (member.last().term, member.last().index));
        Ok(cluster)
    }

    /// The id of the members' cluster; 0 if only stores were given.
    pub(super) fn cluster_id(&self) -> u64 {
        self.ids.get("cluster id").map_or(0, |(id, _)| *id)
    }

    fn add_member(&mut self, dir: &Path) -> Result<()> {
        let member = match open_stopped(dir) {
            Ok(member) => member,
            Err(error) if matches!(error.downcast_ref(), Some(backup::Error::Witness(_))) => {
                return Ok(());
            }
            Err(error) => {
                let problem = damage(dir, &error)?;
                let Ok(salvaged) = salvage_stopped(dir) else {
                    self.member_problems.push(problem);
                    return Ok(());
                };
                self.member_problems.push(unusable_log(dir, &error));
                salvaged
            }
        };
        let found = RecoveredIdentity::find(&disk(), &member_dir::locate(dir)?);
        if let Some(found) = &found {
            self.require_same("cluster id", found.identity.cluster_id, dir)?;
        }
        // An unreadable state is reported later, when it is saved.
        if let Ok(Some(table)) = member.applied_state().store_table() {
            self.require_same("store table", table.nonce, dir)?;
        }
        self.members.push((dir.to_owned(), found.map_or(0, |it| it.identity.me.0), member));
        Ok(())
    }

    fn add_bft_member(&mut self, dir: &Path) -> Result<()> {
        match directory::open(dir) {
            Ok(member) => {
                self.require_same("cluster id", member.cluster_id(), dir)?;
                self.bft_members.push(member);
            }
            Err(error) => {
                let problem = damage(dir, &error)?;
                let Ok(state) = directory::salvage(dir) else {
                    self.member_problems.push(problem);
                    return Ok(());
                };
                self.require_same("cluster id", state.cluster_id(), dir)?;
                self.member_problems.push(unusable_log(dir, &error));
                self.bft_states.push(state);
            }
        }
        Ok(())
    }

    fn add_store(&mut self, dir: &Path) -> Result<()> {
        self.has_stores = true;
        let store = match StoppedStore::open(&disk(), dir) {
            Ok(store) => store,
            Err(error) => {
                self.store_problems.push(damage(dir, &error.into())?);
                return Ok(());
            }
        };
        self.require_same("cluster id of its store", store.identity().cluster, dir)?;
        // A restored cluster may have the same ids as its source, but never the same nonce.
        let claim = fs::read_to_string(dir.join("claim")).unwrap_or_default();
        let nonce = claim
            .lines()
            .find_map(|line| u64::from_str_radix(line.strip_prefix("nonce ")?, 16).ok());
        nonce.map_or(Ok(()), |nonce| self.require_same("store table", nonce, dir))?;
        self.stores.push((dir.to_owned(), store));
        Ok(())
    }

    fn require_same(&mut self, what: &'static str, id: u64, dir: &Path) -> Result<()> {
        let (first, other) = self.ids.entry(what).or_insert_with(|| (id, dir.to_owned()));
        ensure!(
            *first == id,
            "{} has another {what} than {}: give the directories of one cluster",
            dir.display(),
            other.display()
        );
        Ok(())
    }
}

fn unusable_log(dir: &Path, error: &anyhow::Error) -> String {
    format!("the log in {} cannot be used: {error:#}", dir.display())
}

/// Describes why a damaged directory is skipped. Fails if the cause is a lock or a permission.
fn damage(dir: &Path, error: &anyhow::Error) -> Result<String> {
    let shown = dir.display();
    let text = format!("{error:#}");
    let has = |kind| {
        error.chain().any(|it| it.downcast_ref().is_some_and(|it: &io::Error| it.kind() == kind))
    };
    let is_locked =
        matches!(error.downcast_ref(), Some(backup::Error::DataDir(DataDirError::InUse(_))));
    ensure!(
        !is_locked && !has(ErrorKind::WouldBlock),
        "{shown} is in use by another process: stop it, or give --endpoints instead of --data-dir"
    );
    ensure!(!has(ErrorKind::PermissionDenied), "{shown}: {text}");
    Ok(format!("{shown} is left out: {text}"))
}
