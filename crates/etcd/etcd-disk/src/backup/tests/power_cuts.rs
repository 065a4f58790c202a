//! Backups on a disk that fails. Restores are cut short where a server can be started on them: in
//! `quorate-etcd-server`.

use std::{
    io::{self, Write},
    path::PathBuf,
    sync::Arc,
};

use quorate_test_support::sweep;
use quorate_vfs::{CrashStyle, Faults, Vfs};

use super::*;
use crate::backup::{BackupCipher, BackupDir, BackupSource};

fn take(vfs: &MemoryVfs, series: u64, keep: usize, seconds: u64) -> anyhow::Result<PathBuf> {
    let vfs = Arc::new(vfs.clone());
    let keep = keep.try_into().unwrap();
    let dir = BackupDir { vfs, dir: "backups".into(), series, keep };
    Ok(dir.take(&BackupSource::new(sample().reader(), Provenance::default())?, seconds)?.0)
}

fn paths(vfs: &MemoryVfs) -> Vec<PathBuf> {
    vfs.files().into_iter().map(|(path, _)| path).collect()
}

#[test]
fn the_newest_of_each_series_are_kept_even_if_the_clock_goes_back() {
    let vfs = MemoryVfs::new();
    let other = take(&vfs, 2, 2, 1).unwrap();
    let [_, _, later, last] = [8, 99, 9, 5].map(|seconds| take(&vfs, 1, 2, seconds).unwrap());
    assert_eq!(paths(&vfs), [later, last, other]);
}

#[test]
fn a_power_cut_at_any_call_leaves_a_backup_and_none_that_is_not_whole() {
    let before = MemoryVfs::new();
    take(&before, 1, 1, 1).unwrap();
    for (call, style) in sweep(0.., 7).zip(CrashStyle::ALL.into_iter().cycle()) {
        let vfs = before.crashed_copy(CrashStyle::KeepAll, 0);
        vfs.set_faults(Faults { power_off_at_call: Some(call), ..Faults::default() });
        let taken = take(&vfs, 1, 1, 2);
        vfs.crash(style, call);
        let dir = Path::new("backups");
        let names = vfs.list(dir).unwrap().into_iter().filter(|name| !name.starts_with('.'));
        let whole: Vec<_> =
            names.map(|name| Database::open_backup(&vfs, &dir.join(name)).unwrap()).collect();
        assert!(!whole.is_empty(), "call {call}");
        if let Ok(path) = taken {
            assert!(paths(&vfs).contains(&path));
            return;
        }
        let next = take(&vfs, 1, 1, 3).unwrap();
        assert_eq!(paths(&vfs), [next], "call {call}");
    }
}

/// A faulty cipher: every backup decrypts to this file.
struct DecryptsTo(Vec<u8>);

impl BackupCipher for DecryptsTo {
    fn encrypt(
        &self,
        path: &Path,
        out: &mut dyn Write,
        fill: &mut dyn FnMut(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<Box<dyn Vfs>> {
        fill(out)?;
        let plain = MemoryVfs::new();
        plain.put(path, &self.0);
        Ok(Box::new(plain))
    }

    fn scratch_dir(&self) -> &Path {
        Path::new("scratch")
    }
}

#[test]
fn backup_that_restores_to_other_data_replaces_no_older_one() {
    let vfs = MemoryVfs::new();
    let old = take(&vfs, 1, 1, 1).unwrap();
    let cipher = DecryptsTo(vfs.content(&old).unwrap());
    let keep = 1.try_into().unwrap();
    let dir = BackupDir { vfs: Arc::new(vfs.clone()), dir: "backups".into(), series: 1, keep };
    let mut store = sample();
    // A lease changes neither the revision nor the hash of the keys.
    let grant = Command::LeaseGrant(pb::LeaseGrantRequest { ttl: 60, id: 6 });
    for change in [grant, put("f", 1, 0)] {
        apply(&mut store, &change);
        let source = BackupSource::new(store.reader(), Provenance::default()).unwrap();
        assert_refused(
            dir.take_with(Some(&cipher), &source, 2, &|_| true),
            "the backup restores to",
        );
        assert_eq!(paths(&vfs), std::slice::from_ref(&old));
    }
}

#[test]
fn a_backup_that_stalls_lets_its_state_go_and_leaves_no_file() {
    let vfs = MemoryVfs::new();
    let reader = sample().reader();
    let view = Arc::downgrade(reader.view());
    let source = BackupSource::new(reader, Provenance::default()).unwrap();
    assert!(view.upgrade().is_some());
    assert_eq!([(); 2].map(|()| source.give_up_if_stalled()), [true, false]);
    assert!(view.upgrade().is_none());
    let dir = BackupDir {
        vfs: Arc::new(vfs.clone()),
        dir: "backups".into(),
        series: 1,
        keep: 1.try_into().unwrap(),
    };
    assert!(
        format!("{:#}", anyhow::Error::new(dir.take(&source, 1).unwrap_err()))
            .contains("abandoned")
    );
    assert_eq!(paths(&vfs).len(), 0);
}
