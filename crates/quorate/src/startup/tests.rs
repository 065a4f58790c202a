//! Directories with and without redb, each opened by both kinds of build.
//!
//! `testdata/lean` is the lone member 1 of a [`Transcript`], written without redb. `a` is in its
//! snapshot, and `b` in its log only. `tests/members/releases.rs` describes the other fixtures.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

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

fn config(dir: &Path, uses_redb: bool) -> Config {
    let mut config = Config::founder(dir, 1, [(1, "127.0.0.1:0")]);
    config.uses_redb = uses_redb;
    config.request_timeout(quorate_test_support::PATIENCE).wal_segment_bytes(64 << 10)
}

fn start(dir: &Path, uses_redb: bool) -> anyhow::Result<Member<Transcript>> {
    threads::start(&config(dir, uses_redb).allowing_bootstrap(), Transcript::default())
}

async fn state(dir: &Path, uses_redb: bool) -> Vec<u8> {
    start(dir, uses_redb).unwrap().read(|it| it.0.clone()).await.unwrap()
}

fn state_version(dir: &Path) -> u8 {
    fs::read(dir.join("state/state")).unwrap()[7]
}

#[tokio::test]
async fn lean_directory_opens_in_both_builds_and_gets_an_engine_for_the_way_back() {
    let home = fixture("lean");
    for (uses_redb, version) in [(false, 4), (true, 2), (false, 2)] {
        assert_eq!(state(home.path(), uses_redb).await, b"ab");
        assert_eq!(state_version(home.path()), version);
    }
}

#[tokio::test]
async fn lean_build_bootstraps_and_restores_without_an_engine() {
    let home = fixture("710ba911");
    let [bootstrapped, restored, backup] =
        ["new", "restored", "backup"].map(|it| home.path().join(it));
    super::restore(&config(&restored, false), &backup, RestoreOptions::default()).unwrap();
    for (dir, is_empty) in [(&bootstrapped, true), (&restored, false), (&bootstrapped, true)] {
        assert_eq!(state(dir, false).await.is_empty(), is_empty);
        assert_eq!(state_version(dir), 4);
    }
}

#[tokio::test]
async fn lean_build_opens_the_directories_of_releases_with_snapshot_files() {
    for name in ["8b1d4e8c/1", "710ba911/1"] {
        let found = state(fixture(name).path(), false).await;
        assert!(found.len() > 10 && found == state(fixture(name).path(), true).await, "{name}");
    }
}

#[tokio::test]
async fn lean_build_leaves_a_snapshot_in_redb_alone_until_a_full_build_has_moved_it() {
    let home = fixture("91dd2a3");
    let before = files(home.path());
    let refusal = start(home.path(), false).unwrap_err();
    assert!(refusal.to_string().contains("without `--cfg quorate_lean`"), "{refusal}");
    assert!(FatalKind::of(&refusal) == FatalKind::Config && files(home.path()) == before);
    let moved = state(home.path(), true).await;
    assert!(moved.ends_with(b"22") && moved == state(home.path(), false).await);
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
