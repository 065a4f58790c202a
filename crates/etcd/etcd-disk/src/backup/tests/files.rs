//! Files round-trip, and hostile files do no harm.

use prost::Message;
use quorate_etcd_kv::transfer::revision_bytes;
use quorate_etcd_proto::mvccpb::KeyValue;
use quorate_test_support::cases;
use quorate_vfs::{Open, Vfs};

use super::*;
use crate::backup::bolt::{BoltFile, BoltWriter, Item};

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

fn holding(content: &[u8]) -> MemoryVfs {
    let vfs = MemoryVfs::new();
    vfs.put(Path::new(FILE), content);
    vfs
}

fn sample_file() -> Vec<u8> {
    saved(sample().reader(), 1).content(Path::new(FILE)).unwrap()
}

fn written(bucket: &'static str, pairs: &Pairs) -> Vec<u8> {
    let pass = |layout| {
        let mut writer = BoltWriter::new(["meta"].into_iter(), layout);
        for (key, value) in pairs {
            writer.put(bucket, key, value);
        }
        (writer.finish(), writer.take())
    };
    pass(Some(pass(None).0)).1.into()
}

fn is_branch(page: &[u8]) -> bool {
    page[8..10] == [1, 0]
}

#[test]
fn history_leases_and_alarms_come_back() {
    let mut store = sample();
    for (member_id, alarm) in [(300, 1), (2, 2), (129, 1)] {
        apply(&mut store, &Command::Alarm(pb::AlarmRequest { action: 1, member_id, alarm }));
    }
    let before = store.reader();
    let after = loaded(&saved(store.reader(), 1)).unwrap().reader();
    assert_eq!(after.hash().unwrap(), before.hash().unwrap());
    assert_eq!(after.events(7, 9, usize::MAX).unwrap(), before.events(7, 9, usize::MAX).unwrap());
    assert_eq!([5, -5].map(|id| after.lease_keys(id).unwrap()), [["d\0"], ["a"]]);
    assert_eq!((after.revision(), after.compact_revision()), (9, 7));
}

#[test]
fn a_backup_is_the_same_however_far_the_purge_has_come() {
    let mut store = sample();
    let mut more = true;
    while more {
        more = store.purge(1).unwrap();
        assert_eq!(saved(store.reader(), 1).content(Path::new(FILE)), Some(sample_file()));
    }
}

#[test]
fn chunks_are_small_and_know_the_whole() {
    let mut store = sample();
    (0..600).for_each(|number| apply(&mut store, &put(&format!("k{number}"), 2100, 0)));
    let mut export = Export::new(store.reader(), Provenance::default());
    let sizes: Vec<u64> = export.by_ref().map(|chunk| chunk.unwrap().len() as u64).collect();
    assert_eq!(sizes.iter().sum::<u64>(), export.size_bytes());
    assert!(
        sizes.iter().all(|size| *size < 576 << 10) && export.size_bytes() < 1_600_000,
        "{sizes:?}"
    );
}

#[test]
fn trees_of_every_shape_are_read_again_and_have_no_only_child() {
    for (count, key_bytes) in (0..60).flat_map(|count| [(count, 1300), (count, 5000)]) {
        let pairs: Pairs = (0..count).map(|at| (vec![at + 2; key_bytes], vec![9; 2700])).collect();
        let content = written("key", &pairs);
        let mut branches = content.chunks(4096).filter(|page| is_branch(page));
        assert!(branches.all(|page| (2..=4).contains(&page[10])));
        let file = holding(&content).open(Path::new(FILE), Open::Read).unwrap();
        let mut found = Pairs::new();
        let note = |item: Item<'_>| {
            if let Item::Pair { key, value, .. } = item {
                found.push((key.into(), value.into()));
            }
            Ok(())
        };
        BoltFile::open(file).unwrap().walk(|_| true, note).unwrap();
        assert!(found == pairs, "{count} keys of {key_bytes}");
    }
}

#[test]
fn a_branch_that_leads_astray_is_refused() {
    let mut content = sample_file();
    let branch = content.chunks(4096).position(is_branch).unwrap();
    for (child, words) in
        [(branch as u64, "reached twice"), (1 << 30, "beyond the file"), (0, "not a leaf")]
    {
        content[branch * 4096 + 24..][..8].copy_from_slice(&child.to_le_bytes());
        assert_refused(loaded(&holding(&content)), words);
    }
}

#[test]
fn whatever_byte_is_changed_the_file_is_read_or_refused() {
    let content = sample_file();
    let vfs = holding(&content);
    let path = Path::new(FILE);
    let is_structure = |at: &usize| {
        at % 4096 < 500 && content[*at..].iter().take(8).any(|it| ![0, 7].contains(it))
    };
    let mut outcomes = [0, 0];
    let stride = cases(23, 1);
    let places = (0..content.len()).filter(is_structure).step_by(stride);
    for (at, mask) in places.flat_map(|at| [(at, 1), (at, 0xff)]) {
        vfs.flip(path, at as u64, mask);
        let status = Database::open(&vfs, path).and_then(|database| database.status());
        let store = loaded(&vfs);
        outcomes[usize::from(status.is_ok() && store.is_ok())] += 1;
        if let Ok(mut store) = store {
            while store.purge(9).unwrap() {}
            store.reader().hash().unwrap();
        }
        vfs.flip(path, at as u64, mask);
    }
    assert!(outcomes.iter().all(|count| *count > 500 / stride), "{outcomes:?}");
}

#[test]
fn a_backup_that_is_changed_or_cut_is_refused() {
    let mut content = sample_file();
    let open = |content: &[u8]| Database::open_backup(&holding(content), Path::new(FILE));
    assert_eq!(open(&content).unwrap().status().unwrap().total_key, 3);
    assert_refused(open(&content[..16_384]), "missing hash");
    assert_refused(loaded(&holding(&content[..16_384])), "cut short");
    assert_refused(loaded(&holding(&[])), "invalid database");
    content[20_000] ^= 1;
    assert_refused(open(&content), "expected sha256");
}

#[test]
fn what_a_later_etcd_may_write_is_refused() {
    let pairs = vec![(b"storageVersion".to_vec(), b"3.8.0".to_vec())];
    assert_refused(loaded(&holding(&written("meta", &pairs))), "3.8.0 is not known");
    assert_refused(loaded(&holding(&written("other", &pairs))), "would be lost");
}

/// With both in the history, purging the deletion would take the put out of the index.
#[test]
fn a_key_that_one_transaction_deleted_and_put_outlives_a_compaction() {
    let pair = KeyValue { key: "k".into(), mod_revision: 2, version: 1, ..Default::default() };
    let first = revision_bytes(2);
    let keys = [[&first[..], b"t"].concat(), [&first[..16], &[1]].concat()];
    let pairs = keys.map(|key| (key, pair.encode_to_vec())).into();
    let mut store = loaded(&holding(&written("key", &pairs))).unwrap();
    apply(&mut store, &put("other", 1, 0));
    apply(&mut store, &Command::Compaction(pb::CompactionRequest { revision: 3, physical: false }));
    while store.purge(9).unwrap() {}
    assert_eq!(store.reader().key_before(b"k", 4).unwrap(), Some(pair));
}

#[test]
fn a_position_that_could_overflow_is_refused() {
    let pairs = vec![(b"term".to_vec(), u64::MAX.to_be_bytes().to_vec())];
    assert_refused(loaded(&holding(&written("meta", &pairs))), "term is not a number up to");
}

#[test]
fn a_database_with_too_many_members_is_refused() {
    loaded(&saved(sample().reader(), 1_024)).unwrap();
    assert_refused(loaded(&saved(sample().reader(), 1_025)), "more than 1024 members");
}
