//! The commands that read files, run on files that releases wrote.

use std::{
    fs,
    io::Read,
    path::{Path, PathBuf},
};

use serde_json::Value;

use crate::process::{quorate, text};

fn fixture(release: &str, name: &str) -> PathBuf {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("../etcd/etcd-server/testdata/releases");
    all.join(release).join(name)
}

/// Unpacks a file or a directory into the directory `to`, and returns its path.
fn unpack(from: &Path, to: &Path) -> PathBuf {
    let to = to.join(from.file_stem().unwrap());
    if from.is_dir() {
        fs::create_dir(&to).unwrap();
        for entry in fs::read_dir(from).unwrap() {
            unpack(&entry.unwrap().path(), &to);
        }
    } else {
        let mut content = Vec::new();
        let mut packed = flate2::read::GzDecoder::new(fs::File::open(from).unwrap());
        packed.read_to_end(&mut content).unwrap();
        fs::write(&to, content).unwrap();
    }
    to
}

fn contents(path: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    if !path.is_dir() {
        return vec![(path.to_owned(), fs::read(path).unwrap())];
    }
    let mut all: Vec<_> =
        fs::read_dir(path).unwrap().flat_map(|entry| contents(&entry.unwrap().path())).collect();
    all.sort();
    all
}

fn run(arguments: &[&str]) -> Result<String, String> {
    let output = quorate().args(arguments).output().unwrap();
    let [out, errors] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
    if output.status.success() { Ok(out) } else { Err(out + &errors) }
}

fn values(lines: &str) -> Vec<Value> {
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn printed_by(release: &str) -> Vec<Value> {
    values(&fs::read_to_string(fixture(release, "requests.jsonl")).unwrap())
}

#[test]
fn files_of_each_release_are_read_and_left_unchanged() {
    for release in ["6742364", "91dd2a3"] {
        let home = tempfile::tempdir().unwrap();
        let [dir, backup] =
            ["lone", "backup.db.gz"].map(|name| unpack(&fixture(release, name), home.path()));
        let before = contents(&dir);
        let exported = home.path().join("exported.db");
        assert!(run(&["log", "verify", text(&dir)]).unwrap().contains("the log is whole"));
        assert!(run(&["log", "summary", text(&dir)]).unwrap().contains("entries 1 to"));
        assert!(run(&["log", "print", text(&dir)]).unwrap().contains("leaseRevoke"));
        let requests = run(&["log", "requests", "--json", "--own-commands", text(&dir)]).unwrap();
        assert_eq!(values(&requests), printed_by(release));
        run(&["export", "--data-dir", text(&dir), text(&exported)]).unwrap();
        assert!(contents(&dir) == before, "{release}");

        let said = fs::read_to_string(fixture(release, "hashkv.txt")).unwrap();
        let hash = said.split_whitespace().last().unwrap();
        for file in [&backup, &exported] {
            assert_eq!(run(&["hashkv", text(file)]).unwrap(), format!("{hash}, 19, 10\n"));
            assert!(run(&["snapshot", "status", text(file)]).unwrap().contains(", 19, 3, "));
        }
    }
}

#[test]
fn requests_hold_only_fields_of_etcds_schema() {
    let home = tempfile::tempdir().unwrap();
    let dir = unpack(&fixture("91dd2a3", "lone"), home.path());
    let mut expected = printed_by("91dd2a3");
    for own in ["memberDirectories", "memberInfo", "raiseLevel", "auth"] {
        let lines = expected.iter_mut().filter(|line| line["request"].get(own).is_some());
        assert!(lines.map(|line| line["request"].take()).count() > 0, "{own}");
    }
    assert_eq!(values(&run(&["log", "requests", "--json", text(&dir)]).unwrap()), expected);
}

#[test]
fn a_log_of_an_unknown_version_is_not_called_damaged() {
    let home = tempfile::tempdir().unwrap();
    let dir = unpack(&fixture("91dd2a3", "lone"), home.path());
    let segment = dir.join("wal/0000000000000001.wal");
    let mut content = fs::read(&segment).unwrap();
    content[12] = 9;
    fs::write(segment, content).unwrap();
    let said = run(&["log", "verify", text(&dir)]).unwrap_err();
    assert!(said.contains("newer-format") && !said.contains("damaged"), "{said}");
}
