//! A directory that the library of a release wrote opens whole.
//!
//! `testdata/91dd2a3` is the lone member 1 of a [`Journal`] with `snapshot_count(8)`. It was killed
//! after the commands `0` to `22`, of which the last are in its log only.
//!
//! `testdata/8b1d4e8c` is the lone member 1 of `Numbers`. Its snapshot file holds the numbers 0 to
//! 9, and the session of the request in the file `request`, which brought 0. 10 is in its log only.
//!
//! `testdata/710ba911` and the later ones are the same, and also have group 7 with the numbers 0 to
//! 2 in its snapshot file and 3 in the log. Their folder `backup` is a backup of both groups.
//! A release writes its own with `QUORATE_FIXTURE=DIRECTORY` and the last test of this file.
//!
//! `testdata/ported` has lone members that 0.6.0 wrote through the wrappers `Typed`, `Streamed` and
//! `OnDisk`, which preceded [`Machine`]. 0 and its session are in the snapshot, and 1 in the log.
//! The file `index` has the index that the state on disk stored with 0. That stored no owner.

use std::fs;

use quorate_test_support::PATIENCE;

use super::*;

const RELEASES_WITH_GROUPS: [&str; 5] = ["710ba911", "0.3.0", "0.4.0", "0.5.0", "0.6.0"];

fn fixture(release: &str) -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(release)
}

fn unpack(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let to = to.join(path.file_stem().unwrap());
        if path.is_dir() {
            unpack(&path, &to);
        } else {
            let mut packed = flate2::read::GzDecoder::new(fs::File::open(path).unwrap());
            std::io::copy(&mut packed, &mut fs::File::create(to).unwrap()).unwrap();
        }
    }
}

fn pack(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            pack(&entry.path(), &to);
        } else {
            let file = fs::File::create(to.with_added_extension("gz")).unwrap();
            let mut packed = flate2::write::GzEncoder::new(file, flate2::Compression::best());
            std::io::copy(&mut fs::File::open(entry.path()).unwrap(), &mut packed).unwrap();
            packed.finish().unwrap();
        }
    }
}

#[cfg(feature = "redb")]
#[tokio::test]
async fn a_directory_of_a_release_is_served() {
    let home = tempfile::tempdir().unwrap();
    unpack(&fixture("91dd2a3"), home.path());
    let config = Config::founder(home.path(), 1, [(1, address(191))]);
    let member = config.launch(Journal::default()).unwrap();
    assert_eq!(member.propose(&"23".into()).await.unwrap(), 24);
    let expected: Vec<_> = (0..24).map(|number| format!("{number}").into_bytes()).collect();
    assert_eq!(member.read(|journal| journal.0.clone()).await.unwrap(), expected);
    member.stop().unwrap();
}

/// The release kept its snapshot in the engine; the first start moves it into a file.
#[cfg(feature = "redb")]
#[tokio::test]
async fn a_directory_of_a_release_takes_a_new_member() {
    let home = tempfile::tempdir().unwrap();
    let dirs = ["1", "2"].map(|name| home.path().join(name));
    unpack(&fixture("91dd2a3"), &dirs[0]);
    let start =
        || Config::founder(&dirs[0], 1, [(1, address(192))]).launch(Journal::default()).unwrap();
    drop(start());
    let member = start();
    member.add_voter(2, address(193)).await.unwrap();
    let second = Config::join(&dirs[1], 2, address(193), [address(192)]).launch(Journal::default());
    assert_eq!(second.unwrap().read(|journal| journal.0.len()).await, Ok(23));
}

#[tokio::test]
async fn snapshot_file_and_session_of_a_release_are_served() {
    for release in ["8b1d4e8c"].into_iter().chain(RELEASES_WITH_GROUPS) {
        let home = tempfile::tempdir().unwrap();
        unpack(&fixture(release), home.path());
        let request = fs::read_to_string(home.path().join("request")).unwrap();
        let request: quorate::RequestId = request.parse().unwrap();
        let member =
            cluster::started(Config::founder(home.path().join("1"), 1, [(1, address(194))]));
        assert_eq!(member.propose(&0).session(request).await, Ok(1));
        assert_eq!(member.propose(&11).session(request.next()).await, Ok(12));
        cluster::has(&member, 12).await;
        member.stop().unwrap();
    }
}

/// The numbers of a state on disk, and its index.
struct OnDisk(Vec<u64>, u64);

impl Machine for OnDisk {
    type Command = u64;
    type Answer = usize;
    type Codec = MessagePack;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<u64>) -> Result<Vec<usize>, BoxError> {
        self.1 = batch.position().index;
        Ok(batch.map(|_index, number| {
            self.0.push(number);
            self.0.len()
        }))
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        Err("a lone member needs no snapshot of a state on disk".into())
    }

    fn restore(&mut self, _: &mut dyn Read, _: LogPosition) -> Result<(), BoxError> {
        Err("the state on disk must go on from its index".into())
    }

    fn position(&self) -> Option<LogPosition> {
        Some(LogPosition { index: self.1, owner: 0 })
    }

    fn sync(&self) -> Result<(), BoxError> {
        Ok(())
    }
}

async fn assert_goes_on(dir: &Path, ported: impl Machine<Command = u64, Answer = usize>) {
    let request = fs::read_to_string(dir.join("request")).unwrap().parse().unwrap();
    let config = Config::founder(dir.join("1"), 1, [(1, "127.0.0.1:0")]).request_timeout(PATIENCE);
    let member = config.open(Start::Resume, ported).await.unwrap();
    assert_eq!(member.propose(&0).session(request).await, Ok(1));
    assert_eq!(member.propose(&2).await, Ok(3));
    member.stop().unwrap();
}

#[tokio::test]
async fn ported_machine_opens_the_directory_of_its_earlier_trait() {
    let home = tempfile::tempdir().unwrap();
    unpack(&fixture("ported"), home.path());
    for name in ["typed", "streamed"] {
        assert_goes_on(&home.path().join(name), cluster::Numbers::default()).await;
    }
    let dir = home.path().join("on-disk");
    let index = fs::read_to_string(dir.join("index")).unwrap().parse().unwrap();
    assert_goes_on(&dir, OnDisk(vec![0], index)).await;
}

async fn assert_groups_are_served(fixture: &Path, address: &str) {
    let home = tempfile::tempdir().unwrap();
    unpack(fixture, home.path());
    let config = |dir: &str| Config::founder(home.path().join(dir), 1, [(1, address)]);
    let backup = home.path().join("backup");
    let restore = Start::Restore(backup, quorate::RestoreOptions::default());
    for (dir, start) in [("1", Start::Resume), ("restored", restore)] {
        let config = config(dir).request_timeout(PATIENCE);
        let member = config.open(start, cluster::Numbers::default()).await.unwrap();
        cluster::has(&member, 11).await;
        let group = cluster::open(&member, 7).await;
        cluster::add(&group, 4..5).await;
        cluster::has(&group, 5).await;
        member.stop().unwrap();
    }
}

#[tokio::test]
async fn groups_of_a_release_are_served_from_its_directory_and_its_backup() {
    for release in RELEASES_WITH_GROUPS {
        assert_groups_are_served(&fixture(release), &address(195)).await;
    }
}

#[tokio::test]
async fn this_build_writes_such_a_fixture() {
    let home = tempfile::tempdir().unwrap();
    let written = home.path().join("written");
    let config = Config::founder(written.join("1"), 1, [(1, address(190))])
        .request_timeout(PATIENCE)
        .wal_segment_bytes(1 << 20)
        .groups(|_| Ok(cluster::Numbers::default()));
    let member = cluster::started(config);
    let request = member.open_session().await.unwrap();
    fs::write(written.join("request"), request.to_string()).unwrap();
    member.propose(&0).session(request).await.unwrap();
    member.create_group(7, &[1]).await.unwrap();
    let group = member.replica::<cluster::Numbers>(7).await.unwrap();
    for (replica, first, last) in [(&member, 1, 10), (&group, 0, 3)] {
        cluster::add(replica, first..last).await;
        replica.take_snapshot().await.unwrap();
        cluster::add(replica, last..last + 1).await;
    }
    member.backup_all(written.join("backup")).await.unwrap();
    member.stop().unwrap();

    let packed = std::env::var_os("QUORATE_FIXTURE").map_or(home.path().join("packed"), Into::into);
    pack(&written, &packed);
    assert_groups_are_served(&packed, &address(190)).await;
}
