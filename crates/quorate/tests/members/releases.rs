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

use std::fs;

use quorate_test_support::PATIENCE;

use super::*;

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

#[tokio::test]
async fn a_directory_of_a_release_is_served() {
    let home = tempfile::tempdir().unwrap();
    unpack(&Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/91dd2a3"), home.path());
    let config = Config::founder(home.path(), 1, [(1, address(191))]);
    let member = config.launch(Journal::default()).unwrap();
    assert_eq!(member.propose(&"23".into()).await.unwrap(), 24);
    let expected: Vec<_> = (0..24).map(|number| format!("{number}").into_bytes()).collect();
    assert_eq!(member.read(|journal| journal.0.clone()).await.unwrap(), expected);
    member.stop().unwrap();
}

/// The release kept its snapshot in the engine; the first start moves it into a file.
#[tokio::test]
async fn a_directory_of_a_release_takes_a_new_member() {
    let home = tempfile::tempdir().unwrap();
    let dirs = ["1", "2"].map(|name| home.path().join(name));
    unpack(&Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/91dd2a3"), &dirs[0]);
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
    for release in ["testdata/8b1d4e8c", "testdata/710ba911", "testdata/0.3.0", "testdata/0.4.0"] {
        let home = tempfile::tempdir().unwrap();
        unpack(&Path::new(env!("CARGO_MANIFEST_DIR")).join(release), home.path());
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

#[tokio::test]
async fn groups_of_a_release_are_served_from_its_directory_and_its_backup() {
    for release in ["testdata/710ba911", "testdata/0.3.0", "testdata/0.4.0"] {
        let home = tempfile::tempdir().unwrap();
        unpack(&Path::new(env!("CARGO_MANIFEST_DIR")).join(release), home.path());
        let config = |dir: &str| Config::founder(home.path().join(dir), 1, [(1, address(195))]);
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
}
