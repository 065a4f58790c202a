//! The members of a stopped etcd's cluster, derived as that version of etcd derives them.
//!
//! Before 3.6 the source of truth is the v2 store in the newest snapshot file, plus the log's
//! configuration changes after it. The database's bucket `members` goes stale there: a restore by
//! 3.4 leaves the former cluster in it. Since 3.6 the bucket is the source of truth, and may have
//! inherited such rows, so it is compared with Raft's configuration.
//!
//! Source: etcd `server/etcdserver/api/membership/{cluster,storev2}.go`, `api/snap/snapshotter.go`.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use anyhow::{Context, Result, bail, ensure};
use prost::Message;
use quorate_vfs::{Open, Vfs};
use serde::Deserialize;

use crate::backup::{
    Database,
    etcd_log::{EtcdEntry, EtcdLog},
    schema::MemberRow,
};

/// A snapshot file is read whole. etcd advises at most 2 GB for the v2 store in it.
const SNAPSHOT_FILE_BYTES_MAX: u64 = 2 << 30;
const REMEDY: &str =
    "take another member, or import a snapshot into new directories with --initial-cluster";

pub(crate) const ADD: i32 = 0;
pub(crate) const REMOVE: i32 = 1;
pub(crate) const UPDATE: i32 = 2;
pub(crate) const ADD_LEARNER: i32 = 3;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ConfChange {
    #[prost(int32, tag = "2")]
    pub(crate) kind: i32,
    #[prost(uint64, tag = "3")]
    pub(crate) member: u64,
    /// The member as JSON; empty in a removal.
    #[prost(bytes = "vec", tag = "4")]
    pub(crate) context: Vec<u8>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Promotion {
    #[serde(rename = "isPromote")]
    is_promote: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct SnapshotFile {
    #[prost(uint32, tag = "1")]
    pub(crate) crc: u32,
    /// A [`RaftSnapshot`].
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) data: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RaftSnapshot {
    /// The v2 store as JSON.
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) store: Vec<u8>,
}

/// The v2 store as far as `/0`, where etcd keeps its cluster. Users' keys under `/1` are skipped.
#[derive(Deserialize)]
struct V2Store {
    #[serde(rename = "Root")]
    root: V2Root,
}

#[derive(Deserialize)]
struct V2Root {
    #[serde(rename = "Children")]
    children: V2Namespaces,
}

#[derive(Deserialize)]
struct V2Namespaces {
    #[serde(rename = "0")]
    cluster: V2Node,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct V2Node {
    value: String,
    children: Option<BTreeMap<String, Self>>,
}

impl V2Node {
    fn child(&self, name: &str) -> Option<&Self> {
        self.children.as_ref()?.get(name)
    }

    /// The children of the directory `name`, whose names are ids.
    fn by_id(&self, name: &str) -> Result<Vec<(u64, &Self)>> {
        let children = self.child(name).into_iter().flat_map(|dir| dir.children.iter().flatten());
        children.map(|(id, node)| Ok((u64::from_str_radix(id, 16)?, node))).collect()
    }
}

/// The members after the last entry that `database` has applied, by ascending id in hexadecimal
/// text, as the bucket lists them.
pub(crate) fn derive(
    vfs: &dyn Vfs,
    snap_dir: &Path,
    log: &EtcdLog,
    database: &Database,
) -> Result<Vec<MemberRow>> {
    let bucket = &database.head.members;
    let path =
        snap_dir.join(format!("{:016x}-{:016x}.snap", log.snapshot.term, log.snapshot.index));
    let is_versioned = !database.provenance().version.is_empty();
    // Any etcdutl may have restored a database of any version; its log lists all new members.
    if is_versioned && !log.is_restored() {
        // A record of etcd 3.4 has no configuration; its file has.
        let in_file = || Some(Cluster::read(vfs, &path).ok()?.members.into_keys().collect());
        let ids = match &log.snapshot.conf_state {
            _ if log.snapshot.index == 0 => Some(BTreeSet::new()),
            Some(state) => Some(state.voters.iter().chain(&state.learners).copied().collect()),
            None => in_file(),
        };
        ids.map_or(Ok(()), |ids| check_against_raft(bucket, &ids, log))?;
        return Ok(bucket.clone());
    }
    let base = if log.is_restored() { 0 } else { log.snapshot.index };
    let mut cluster = Cluster::default();
    if base > 0 {
        cluster = Cluster::read(vfs, &path).with_context(|| {
            format!("etcd before 3.6 keeps them in {}; {REMEDY}", path.display())
        })?;
    }
    let entries = log.conf_changes_after(base);
    let entries =
        entries.with_context(|| format!("its log lacks entries after {base}: {REMEDY}"))?;
    let changes = decode(&entries)?;
    // etcd rejects learners beyond a limit that a flag sets. One that it accepted has left a trace.
    let is_traced = |id| {
        bucket.iter().any(|row| row.id == id)
            || changes.iter().any(|it| it.member == id && it.kind != ADD_LEARNER)
    };
    for (entry, change) in entries.iter().zip(&changes) {
        let has_learner = cluster.members.values().any(|member| member.is_learner);
        if change.kind != ADD_LEARNER || !has_learner || is_traced(change.member) {
            cluster.apply(change).with_context(|| format!("entry {} of its log", entry.index))?;
        }
    }
    ensure!(!cluster.members.is_empty(), "its snapshot and log name no members: {REMEDY}");
    let mut members: Vec<_> = cluster.members.into_values().collect();
    members.sort_by_cached_key(|member| format!("{:x}", member.id));
    // A member publishes its name and client URLs by a normal entry, which also writes its row.
    for member in members.iter_mut().filter(|_| !log.is_restored()) {
        if let Some(row) = bucket.iter().find(|row| row.id == member.id && !row.name.is_empty()) {
            (member.name, member.client_urls) = (row.name.clone(), row.client_urls.clone());
        }
    }
    for stale in bucket.iter().filter(|row| members.iter().all(|member| member.id != row.id)) {
        let id = format!("{:x}", stale.id);
        let name = &stale.name;
        tracing::info!(id, name, "etcd's database names a former member, which is left out");
    }
    Ok(members)
}

fn decode(entries: &[&EtcdEntry]) -> Result<Vec<ConfChange>> {
    let decode = |entry: &&EtcdEntry| {
        let index = entry.index;
        ensure!(entry.kind == 1, "entry {index} of its log is of the unknown kind {}", entry.kind);
        ConfChange::decode(&entry.data[..]).with_context(|| format!("entry {index} of its log"))
    };
    entries.iter().map(decode).collect()
}

/// Refuses a bucket that contradicts Raft's configuration, which had `ids` at the newest snapshot.
/// etcd may have rejected any change since, so only members that no change names are compared.
fn check_against_raft(bucket: &[MemberRow], ids: &BTreeSet<u64>, log: &EtcdLog) -> Result<()> {
    let Some(entries) = log.conf_changes_after(log.snapshot.index) else { return Ok(()) };
    let changes = decode(&entries)?;
    if ids.is_empty() && changes.is_empty() {
        return Ok(());
    }
    let is_named = |id, kinds: &[i32]| {
        changes.iter().any(|change| change.member == id && kinds.contains(&change.kind))
    };
    for MemberRow { id, name, .. } in bucket {
        ensure!(
            ids.contains(id) || is_named(*id, &[ADD, ADD_LEARNER]),
            "its database names {id:x} ({name:?}), which is not in Raft's configuration: remove that member with etcdctl, or import a \
             snapshot into new directories with --initial-cluster"
        );
    }
    for &id in ids {
        ensure!(
            bucket.iter().any(|row| row.id == id) || is_named(id, &[REMOVE]),
            "Raft's configuration has {id:x}, which its database lacks: {REMEDY}"
        );
    }
    Ok(())
}

#[derive(Default)]
struct Cluster {
    members: BTreeMap<u64, MemberRow>,
    removed: BTreeSet<u64>,
}

impl Cluster {
    fn read(vfs: &dyn Vfs, path: &Path) -> Result<Self> {
        let file = vfs.open(path, Open::Read)?;
        let size_bytes = file.size_bytes()?;
        ensure!(
            size_bytes <= SNAPSHOT_FILE_BYTES_MAX,
            "it has over {SNAPSHOT_FILE_BYTES_MAX} bytes"
        );
        let mut bytes = vec![0; usize::try_from(size_bytes)?];
        file.read_exact_at(&mut bytes, 0)?;
        let SnapshotFile { crc, data } = SnapshotFile::decode(bytes::Bytes::from(bytes))?;
        ensure!(crc32c::crc32c(&data) == crc, "it fails its checksum");
        let snapshot = RaftSnapshot::decode(bytes::Bytes::from(data))?;
        let store: V2Store = serde_json::from_slice(&snapshot.store)?;
        let stored = store.root.children.cluster;
        let mut cluster = Self::default();
        cluster.removed.extend(stored.by_id("removed_members")?.into_iter().map(|(id, _)| id));
        for (id, node) in stored.by_id("members")? {
            let part = |name| {
                node.child(name).map(|it| serde_json::from_str::<MemberRow>(&it.value)).transpose()
            };
            let raft =
                part("raftAttributes")?.with_context(|| format!("{id:x} has no peer URLs"))?;
            let MemberRow { name, client_urls, .. } = part("attributes")?.unwrap_or_default();
            cluster.members.insert(id, MemberRow { id, name, client_urls, ..raft });
        }
        Ok(cluster)
    }

    /// Applies a change, or skips it where etcd rejects it: the log holds rejected changes too.
    fn apply(&mut self, change: &ConfChange) -> Result<()> {
        let id = change.member;
        if self.removed.contains(&id) {
            return Ok(());
        }
        if change.kind == REMOVE {
            self.removed.extend(self.members.remove(&id).map(|_| id));
            return Ok(());
        }
        let row: MemberRow = serde_json::from_slice(&change.context)?;
        let Promotion { is_promote } = serde_json::from_slice(&change.context)?;
        let others = self.members.values().filter(|other| other.id != id);
        let is_taken = others.flat_map(|it| &it.peer_urls).any(|url| row.peer_urls.contains(url));
        match (change.kind, self.members.get_mut(&id)) {
            (ADD | ADD_LEARNER, Some(member)) if is_promote => member.is_learner = false,
            (ADD | ADD_LEARNER, None) if !is_promote && !is_taken => {
                self.members.insert(id, MemberRow { id, ..row });
            }
            (UPDATE, Some(member)) if !is_taken => member.peer_urls = row.peer_urls,
            (ADD | ADD_LEARNER | UPDATE, _) => {}
            (kind, _) => bail!("a change of members of kind {kind} is not known"),
        }
        Ok(())
    }
}
