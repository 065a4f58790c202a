//! The objects that record descriptions.

use std::{fs, path::Path};

use quorate_age::BackupIdentities;
use quorate_archive_target::Directory;
use quorate_description::{Declaration, Record};

use super::MemoryTarget;
use crate::descriptions::DescriptionName;

#[test]
fn newest_description_of_each_lineage_is_found_in_a_write_once_target() {
    let target = &MemoryTarget::default();
    target.objects().is_write_once = true;
    let written = [("T", 1, 9, "a"), ("T", 1, 10, "b"), ("T", 1, 10, "c"), ("T", 1, 2, "d")];
    let others = [("T", 2, 1, "rival"), ("U", 1, 11, "foreign"), ("T", 1, 10, "b")];
    for (token, lineage, serial, summary) in written.into_iter().chain(others) {
        let name = DescriptionName::new(token, lineage, serial, summary.as_bytes());
        name.put(target, None, summary.as_bytes(), b"never in plaintext").unwrap();
    }
    let newest = DescriptionName::newest(target, "T").unwrap();
    let mut read: Vec<_> = newest.iter().map(|it| it.get(target, None).unwrap()).collect();
    read.sort();
    assert_eq!(read, ["b", "c", "rival"]);
}

#[test]
fn descriptions_of_version_1_are_read() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/descriptions-v1");
    let declared = fs::read_to_string(fixture.join("description.yaml")).unwrap();
    let record = Declaration::parse(&declared).unwrap().record;
    let target = &Directory::new(fixture.join("repository"));
    let [name] = &*DescriptionName::newest(target, &record.token).unwrap() else { panic!() };
    let key = BackupIdentities::read(&fixture.join("backup.key")).unwrap();
    let read = |key| Record::from_json(&name.get(target, key).unwrap()).unwrap();
    assert_eq!([read(None), read(Some(&key))], [record.summary(), record]);
}
