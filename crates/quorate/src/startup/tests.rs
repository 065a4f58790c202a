//! Directories with and without redb, each opened with and without the feature `redb`.
//!
//! `testdata/lean` is the lone member 1 of a [`Transcript`], written without redb. `a` is in its
//! snapshot, and `b` in its log only. `tests/members/releases.rs` describes the other fixtures.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use super::{FIRST_COMMAND_VERSION, LocalFile};
use crate::{
    BoxError, Config, FatalKind, FrozenState, Member, RestoreOptions, StateMachine, threads,
};

/// The snapshot that it was given, and then the commands.
#[derive(Default)]
struct Transcript(Vec<u8>);

impl StateMachine for Transcript {
    type Answer = ();

    fn try_apply_batch(
        &mut self,
        batch: &[(u64, &[u8])],
        answers: &mut Vec<()>,
    ) -> Result<(), BoxError> {
        answers.extend(batch.iter().map(|(_, command)| self.0.extend(*command)));
        Ok(())
    }

    fn freeze_state(&self) -> Result<FrozenState, BoxError> {
        let bytes = self.0.clone();
        Ok(FrozenState::new(move |to| Ok(to.write_all(&bytes)?)))
    }

    fn restore_from(&mut self, _index: u64, from: &mut dyn io::Read) -> Result<(), BoxError> {
        self.0.clear();
        from.read_to_end(&mut self.0)?;
        Ok(())
    }

    fn encode_answer((): &()) -> Result<Vec<u8>, BoxError> {
        Ok(Vec::new())
    }

    fn decode_answer(_: &[u8]) -> Result<(), BoxError> {
        Ok(())
    }
}

fn files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let within = |path: PathBuf| {
        if path.is_dir() { files(&path) } else { vec![(path.clone(), fs::read(path).unwrap())] }
    };
    let mut all: Vec<_> = paths.flat_map(within).collect();
    all.sort();
    all
}

fn fixture(name: &str) -> tempfile::TempDir {
    let from = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(name);
    let home = tempfile::tempdir().unwrap();
    for (path, packed) in files(&from) {
        let to = home.path().join(path.strip_prefix(&from).unwrap().with_extension(""));
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        let mut unpacked = flate2::read::GzDecoder::new(&*packed);
        io::copy(&mut unpacked, &mut fs::File::create(to).unwrap()).unwrap();
    }
    home
}

fn config(dir: &Path, has_redb: bool) -> Config {
    let mut config = Config::founder(dir, 1, [(1, "127.0.0.1:0")]);
    config.has_redb = has_redb;
    config.request_timeout(quorate_test_support::PATIENCE).wal_segment_bytes(64 << 10)
}

fn start(dir: &Path, has_redb: bool) -> anyhow::Result<Member<Transcript>> {
    threads::start(&config(dir, has_redb).allowing_bootstrap(), Transcript::default())
}

async fn state(dir: &Path, has_redb: bool) -> Vec<u8> {
    start(dir, has_redb).unwrap().read(|it| it.0.clone()).await.unwrap()
}

fn state_version(dir: &Path) -> u8 {
    fs::read(dir.join("state/state")).unwrap()[7]
}

#[tokio::test]
async fn no_build_gives_a_directory_an_engine() {
    for has_redb in [false, true] {
        let lean = fixture("lean");
        let home = fixture("710ba911");
        let [new, restored, backup] = ["new", "restored", "backup"].map(|it| home.path().join(it));
        super::restore(&config(&restored, has_redb), &backup, RestoreOptions::default()).unwrap();
        assert_eq!(state(lean.path(), has_redb).await, b"ab");
        assert_eq!(state(&new, has_redb).await, b"");
        assert!(state(&restored, has_redb).await.len() > 10);
        assert_eq!([lean.path(), &new, &restored].map(state_version), [4; 3]);
    }
}

#[tokio::test]
async fn directories_of_later_releases_open_without_the_feature() {
    for name in ["8b1d4e8c/1", "710ba911/1", "0.3.0/1", "0.4.0/1", "0.5.0/1", "0.6.0/1"] {
        let home = fixture(name);
        let engine = || fs::read(home.path().join("state/state")).unwrap();
        let before = engine();
        let found = state(home.path(), false).await;
        assert!(engine() == before, "{name}");
        assert!(found.len() > 10 && found == state(fixture(name).path(), true).await, "{name}");
    }
}

#[tokio::test]
async fn snapshot_in_redb_is_left_alone_until_a_build_with_the_feature_has_moved_it() {
    let home = fixture("91dd2a3");
    let before = files(home.path());
    let refusal = start(home.path(), false).unwrap_err();
    assert!(refusal.to_string().contains("the feature `redb`"), "{refusal}");
    assert!(FatalKind::of(&refusal) == FatalKind::Config && files(home.path()) == before);
    if cfg!(feature = "redb") {
        let moved = state(home.path(), true).await;
        assert!(moved.ends_with(b"22") && moved == state(home.path(), false).await);
    }
}

#[tokio::test]
async fn interrupted_move_out_of_redb_is_not_taken_for_damage() {
    let home = fixture("91dd2a3");
    let name_hash = config(home.path(), true).name_hash();
    let oldest_version = FIRST_COMMAND_VERSION;
    let local = LocalFile { id: 1, name_hash, oldest_version, ..LocalFile::default() };
    local.write(&quorate_vfs::RealVfs, home.path()).unwrap();
    let refusal = start(home.path(), false).unwrap_err();
    assert!(refusal.to_string().contains("the feature `redb`"), "{refusal}");
    if cfg!(feature = "redb") {
        assert_eq!(state(home.path(), true).await, state(fixture("91dd2a3").path(), true).await);
    }
}

#[test]
fn unreadable_set_aside_folder_is_named() {
    let home = fixture("lean");
    let folder = home.path().join("set-aside");
    // Permissions would not stop a test that runs as root.
    fs::write(&folder, []).unwrap();
    let error = format!("{:#}", start(home.path(), false).unwrap_err());
    assert!(error.contains(&format!("list {}", folder.display())), "{error}");
}
