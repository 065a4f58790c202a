//! The refusals that keep a directory from being overwritten, or from being started empty.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use quorate_raft::NodeId;
use quorate_storage::WalConfig;
use quorate_vfs::{MemoryVfs, Vfs};

use super::{Bootstrap, DataDir, DataDirError, Identity, open_wal};
use crate::log::EXTERNAL_LOG_MARKER;

fn dir() -> &'static Path {
    Path::new("/m")
}

fn disk_with(file: &str, content: &str) -> (MemoryVfs, Arc<dyn Vfs>) {
    let vfs = MemoryVfs::new();
    vfs.put(&dir().join(file), content.as_bytes());
    (vfs.clone(), Arc::new(vfs))
}

#[test]
fn restore_overwrites_no_part_of_a_member() {
    for file in ["identity", "wal/0000000000000001.wal", "state/state"] {
        let (memory, vfs) = disk_with(file, "only copy");
        assert!(matches!(Bootstrap::begin(&vfs, dir()), Err(DataDirError::NotEmpty(_))), "{file}");
        assert_eq!(memory.content(&dir().join(file)).unwrap(), b"only copy");
        assert!(!Bootstrap::is_unfinished(&memory, dir()).unwrap());
    }
}

#[test]
fn member_does_not_start_on_an_unfinished_restore() {
    let vfs: Arc<dyn Vfs> = Arc::new(MemoryVfs::new());
    drop(Bootstrap::begin(&vfs, dir()).unwrap());
    assert!(matches!(DataDir::open(&vfs, dir(), false), Err(DataDirError::UnfinishedBootstrap(_))));
}

#[test]
fn external_log_is_not_replaced_by_an_empty_one() {
    let (memory, vfs) = disk_with(&format!("wal/{EXTERNAL_LOG_MARKER}"), "");
    let opened = open_wal(&vfs, dir(), WalConfig::default());
    assert!(matches!(opened, Err(DataDirError::ExternalLog(_))));
    assert_eq!(memory.files().len(), 1);
}

#[test]
fn identity_of_version_1_is_completed_only_for_its_own_ids() {
    let text = "quorate-identity 1\ncluster 0000000000000007\nmember 0000000000000001\n";
    let mut found = DataDir::look(&disk_with("identity", text).1, dir()).unwrap();
    let mut complete = |cluster_id, me| {
        found.complete_from(&Identity { cluster_id, me: NodeId(me), members: BTreeMap::new() })
    };
    for (cluster_id, me) in [(8, 1), (7, 2)] {
        assert!(matches!(complete(cluster_id, me), Err(DataDirError::IdentityMismatch { .. })));
    }
    complete(7, 1).unwrap();
}
