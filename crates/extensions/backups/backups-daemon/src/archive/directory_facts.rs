//! The facts about this member that tell its history from those of its copies and ancestors.

use std::{os::unix::fs::MetadataExt, path::Path, time::UNIX_EPOCH};

use anyhow::Context;
use quorate_cli_common::datadir::RESTORED_FROM;
use quorate_daemon::flags::EffectiveSetting;
use quorate_etcd_api::backend::{Backend, Status};
use quorate_etcd_archive::{
    Census, ClusterLabel, DirectoryIncarnation, RestoreNote, Writer,
    retention_record::RetentionRecord,
};
use quorate_etcd_server::{ExtensionConfig, Handle, ServerConfig};
use quorate_host::RecoveredIdentity;
use quorate_raft::NodeId;
use quorate_sorted::SharedSort;

use quorate_assembly::Process;

use crate::mounts::Mounts;

/// The facts that the data directory gives at the start.
#[derive(Debug, Default)]
pub(crate) struct DirectoryFacts {
    /// The directory's id.
    pub(super) id: u64,
    incarnation: Option<DirectoryIncarnation>,
    restored: Option<RestoreNote>,
    token: String,
}

impl DirectoryFacts {
    /// A simulated disk has neither, so its copies are like those of a block device.
    pub(crate) fn read(process: &Process) -> anyhow::Result<Self> {
        let dir = &process.config.data_dir;
        // The member has written its identity through this disk, which in tests may delay writes.
        let own = RecoveredIdentity::find(&process.ports.data_vfs, dir);
        let id = own.context("read the data directory's id")?.directory.0;
        if process.ports.runtime.is_simulated() {
            return Ok(Self { id, ..Self::default() });
        }
        let note = std::fs::read(dir.join(RESTORED_FROM)).ok();
        Ok(Self {
            id,
            incarnation: creation_stamp(dir).map(|creation_stamp| DirectoryIncarnation {
                id,
                creation_stamp,
                host: host(&process.config),
                address: process.config.extensions.of::<PeerAddress>().0,
                is_alone: true,
            }),
            token: process.config.initial_cluster_token.clone(),
            restored: note.and_then(|content| RestoreNote::from_file(&content)),
        })
    }

    pub(crate) fn incarnation(&self, handle: &Handle) -> Option<DirectoryIncarnation> {
        let is_alone = handle.members().iter().filter(|it| !it.is_learner).count() <= 1;
        self.incarnation.map(|it| DirectoryIncarnation { is_alone, ..it })
    }

    pub(super) fn writer(&self, handle: &Handle) -> Writer {
        let Status { leader, raft_term, .. } = handle.status();
        let leads = leader == Some(handle.identity().member_id);
        // A state that cannot be read stops the member.
        let retention_record = RetentionRecord::read(&handle.reader()).unwrap_or_default();
        let promised = retention_record.history().map(str::to_owned);
        let directory = self.incarnation(handle);
        Writer { leading_term: leads.then_some(raft_term), directory, promised }
    }

    pub(super) fn census(&self, handle: &Handle) -> Census {
        let members = handle.members();
        // The state alone would not do: it records no directory until every initial member has
        // started.
        let has_started = |id: u64| handle.host().knows_any_directory(NodeId(id));
        let awaited = members.iter().map(|it| it.id).filter(|id| !has_started(*id)).collect();
        let label = ClusterLabel::new(&self.token, &members);
        let mut members: Vec<String> = members
            .into_iter()
            .map(|it| if it.name.is_empty() { format!("{:x}", it.id) } else { it.name })
            .collect();
        members.shared_sort();
        let keys = handle.key_count().map(i64::unsigned_abs);
        Census { members, awaited, keys, restored: self.restored.clone(), label }
    }
}

/// The directory's time of creation in nanoseconds. The inode is only the fallback, since some file
/// systems number theirs anew at each mount.
fn creation_stamp(dir: &Path) -> Option<u64> {
    let metadata = std::fs::metadata(dir).ok()?;
    let created = metadata.created().ok().and_then(|it| it.duration_since(UNIX_EPOCH).ok());
    let created = created.and_then(|it| u64::try_from(it.as_nanos()).ok());
    Some(created.filter(|it| *it > 0).unwrap_or_else(|| metadata.ino()))
}

/// A clone that is to run beside its original gets another machine id, name or address. A
/// container's image may bring an id that says nothing of the machine.
fn host(config: &ServerConfig) -> u32 {
    let machine = std::fs::read("/etc/machine-id").ok().filter(|_| !Mounts::read().is_container());
    crc32c::crc32c_append(crc32c::crc32c(&machine.unwrap_or_default()), config.name.as_bytes())
}

/// A number for `--initial-advertise-peer-urls`. The member's entry in `--initial-cluster` would not
/// do, since nothing checks that after the first start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerAddress(u32);

impl ExtensionConfig for PeerAddress {}

impl PeerAddress {
    pub(crate) fn of(settings: &[EffectiveSetting]) -> Self {
        let urls = settings.iter().find(|it| it.name == "initial-advertise-peer-urls");
        Self(crc32c::crc32c(urls.and_then(|it| it.value.as_deref()).unwrap_or_default().as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_is_the_advertised_one() {
        let address = |advertised: &str, listed: &str| {
            let flags = [("initial-cluster", listed), ("initial-advertise-peer-urls", advertised)];
            PeerAddress::of(&flags.map(|(name, value)| EffectiveSetting {
                name,
                value: Some(value.into()),
                origin: None,
                help: String::new(),
            }))
        };
        assert_ne!(address("http://a:1", "m=http://a:1"), address("http://b:1", "m=http://a:1"));
        assert_eq!(address("http://a:1", "m=http://a:1"), address("http://a:1", ""));
    }

    #[test]
    fn creation_stamp_survives_writes_and_a_rename() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("data");
        let moved = home.path().join("moved");
        std::fs::create_dir(&dir).unwrap();
        let stamp = creation_stamp(&dir).unwrap();
        std::fs::write(dir.join("file"), "content").unwrap();
        std::fs::rename(&dir, &moved).unwrap();
        assert_eq!([creation_stamp(&dir), creation_stamp(&moved)], [None, Some(stamp)]);
    }
}
