//! Restores from bases and increments that are written by hand, against a model.

use std::{collections::BTreeMap, fs, io::Write};

use quorate_archive_target::{self as target, Directory, Page, list_all};
use quorate_tikv_proto::changes::{ChangeSection, KeyChange, ReplacedRange};
use quorate_tikv_txn::memcomparable;
use tempfile::TempDir;

use super::{
    bundle::BUNDLE_PART_BYTES,
    increment::{Item, ItemWriter},
    *,
};
use crate::{
    DataSpace,
    file::{FileReader, FileWriter},
    record::{Pair, Record},
};

type Model = BTreeMap<(DataSpace, Bytes), Bytes>;

const SPACES: [DataSpace; 2] = [DataSpace::Txn, DataSpace::RawV1];

struct Fixture {
    home: TempDir,
    archive: RegionArchive,
}

impl Fixture {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let target = Arc::new(Directory::new(home.path().into()));
        Self { home, archive: RegionArchive::new(target, "h", None) }
    }

    /// A base that is sealed at its own timestamp.
    fn base(&self, to: u64, model: &Model) {
        let mut bundle = BundleWriter::new(&self.archive, to - 1);
        let mut writer = FileWriter::begin(&mut bundle, to, 9).unwrap();
        for ((space, key), value) in model {
            let pair = Pair { key: key.clone(), value: value.clone(), expiry_ms: 0 };
            writer.push(&Record::Pairs(*space, vec![pair])).unwrap();
        }
        writer.finish().unwrap();
        let name = Entry { timestamp: to, other: to }.name(BASES);
        bundle.commit(&name, Manifest { to, sealed: to, ..Manifest::default() }).unwrap();
    }

    /// An increment of ten timestamps, which is sealed two later.
    fn increment(&self, to: u64, sections: &[ChangeSection]) {
        let entry = Entry { timestamp: to, other: to - 10 };
        let mut bundle = BundleWriter::new(&self.archive, to);
        let mut items = ItemWriter::begin(&mut bundle, entry).unwrap();
        for section in sections {
            items.push(&Item::Section(section.clone())).unwrap();
        }
        items.finish().unwrap();
        let manifest = Manifest { to, sealed: to + 2, ..Manifest::default() };
        bundle.commit(&entry.name(CHANGES), manifest).unwrap();
    }

    fn restore(&self, timestamp: u64, overlay_bytes_max: usize) -> Result<Model> {
        let restore_point = self.archive.catalog()?.restore_point(timestamp).unwrap();
        let path = self.home.path().join("restored");
        self.archive.restore_within(
            overlay_bytes_max,
            &restore_point,
            None,
            &path,
            &|_| Ok(()),
            &|| {},
        )?;
        let file = fs::read(path).unwrap();
        let mut model = Model::new();
        let mut input = &file[..];
        let mut reader = FileReader::begin(&mut input)?;
        while let Some((record, _)) = reader.next()? {
            let Record::Pairs(space, pairs) = record else { continue };
            model.extend(pairs.into_iter().map(|pair| ((space, pair.key), pair.value)));
        }
        Ok(model)
    }

    fn names(&self, folder: &str) -> Vec<String> {
        list_all(&*self.archive.target, &self.archive.name(folder), "").unwrap()
    }
}

fn stored(space: DataSpace, key: u8) -> Bytes {
    if space == DataSpace::Txn { memcomparable::encode(&[key]).into() } else { vec![key].into() }
}

/// A random section of the increment that ends at `to`, and its effect on the models of all
/// timestamps.
fn random_section(random: &mut fastrand::Rng, to: u64, models: &mut [Model]) -> ChangeSection {
    let space = SPACES[random.usize(..2)];
    let mut section = ChangeSection { space: space as u32, ..ChangeSection::default() };
    let sealed = usize::try_from(to + 2).unwrap();
    if random.u8(..3) == 0 {
        let start = random.u8(..20);
        let end = Some(start + random.u8(1..9)).filter(|end| *end < 20);
        let stored_end = end.map_or_default(|end| stored(space, end));
        section.replaced = Some(ReplacedRange { start: stored(space, start), end: stored_end });
        for model in &mut models[sealed..] {
            model.retain(|(its, key), _| {
                *its != space || !(start..end.unwrap_or(20)).contains(&key[0])
            });
        }
    }
    for _ in 0..3 {
        let key = random.u8(..20);
        let value = random.bool().then(|| Bytes::from(vec![random.u8(..)]));
        let commit_ts = if space == DataSpace::Txn { to - random.u64(..10) } else { 0 };
        let from = if commit_ts == 0 { sealed } else { usize::try_from(commit_ts).unwrap() };
        for model in &mut models[from..] {
            match &value {
                Some(value) => model.insert((space, vec![key].into()), value.clone()),
                None => model.remove(&(space, vec![key].into())),
            };
        }
        section.changes.push(KeyChange { key: stored(space, key), commit_ts, value, expiry_ms: 0 });
    }
    section
}

#[test]
fn regions_are_restored_to_any_timestamp_in_any_number_of_passes() {
    for seed in 0..4 {
        let fixture = Fixture::new();
        let mut random = fastrand::Rng::with_seed(seed);
        let keys =
            SPACES.into_iter().flat_map(|space| (0..20).map(move |key| (space, vec![key].into())));
        let mut models: Vec<Model> = vec![keys.map(|key| (key, "base".into())).collect(); 63];
        fixture.base(10, &models[0]);
        for to in (20..=60).step_by(10) {
            let sections = [(); 3].map(|()| random_section(&mut random, to, &mut models));
            fixture.increment(to, &sections);
        }
        for (timestamp, model) in (0..).zip(&models).take(61).skip(10).step_by(3) {
            let memory = if timestamp % 4 == 0 { 1500 } else { usize::MAX };
            assert_eq!(
                fixture.restore(timestamp, memory).unwrap(),
                *model,
                "{seed} at {timestamp}"
            );
        }
    }
}

#[test]
fn retention_keeps_the_regions_base_before_its_horizon() {
    let fixture = Fixture::new();
    for to in (20..=60).step_by(10) {
        fixture.increment(to, &[]);
    }
    for timestamp in [15, 35, 55] {
        fixture.base(timestamp, &Model::new());
    }
    for timestamp in [14, 34] {
        let name = Entry { timestamp, other: 0 }.name(PARTS);
        fixture.archive.target.put(&fixture.archive.name(&name), Bytes::new()).unwrap();
    }
    for (age, first, objects) in [(21, 15, [3, 5, 2]), (1, 35, [2, 3, 1]), (0, 55, [1, 1, 0])] {
        fixture.archive.expire(age, 20).unwrap();
        assert_eq!(fixture.archive.catalog().unwrap().ranges(), [first..=60]);
        assert_eq!([BASES, CHANGES, PARTS].map(|folder| fixture.names(folder).len()), objects);
    }
}

#[test]
fn retention_removes_nothing_before_a_base_that_lacks_a_part() {
    let fixture = Fixture::new();
    fixture.base(10, &Model::new());
    let mut bundle = BundleWriter::new(&fixture.archive, 19);
    bundle.write_all(&vec![1; BUNDLE_PART_BYTES + 1]).unwrap();
    bundle.commit(&Entry { timestamp: 20, other: 20 }.name(BASES), Manifest::default()).unwrap();
    fixture.archive.target.delete(&fixture.names(PARTS)[0]).unwrap();
    assert!(fixture.archive.expire(0, 10).unwrap_err().to_string().contains("is missing"));
    assert_eq!(fixture.names(BASES).len(), 2);
}

#[test]
fn damaged_newer_base_does_not_stop_the_regions_retention() {
    let fixture = Fixture::new();
    for timestamp in [10, 20, 30] {
        fixture.base(timestamp, &Model::new());
    }
    fixture.archive.target.put(&fixture.names(BASES)[2], "damaged".into()).unwrap();
    fixture.archive.expire(10, 10).unwrap();
    assert_eq!(fixture.names(BASES).len(), 2);
}

/// A target that loses each object once it has been read.
#[derive(Debug)]
struct ReadOnce(Arc<dyn Target>);

impl Target for ReadOnce {
    fn put(&self, name: &str, content: Bytes) -> Result<(), target::Error> {
        self.0.put(name, content)
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, target::Error> {
        let content = self.0.get(name)?;
        self.0.delete(name).map(|()| content)
    }

    fn list(&self, prefix: &str, after: &str) -> Result<Page, target::Error> {
        self.0.list(prefix, after)
    }

    fn delete(&self, name: &str) -> Result<(), target::Error> {
        self.0.delete(name)
    }
}

#[test]
fn retention_removes_nothing_if_the_kept_base_is_lost_after_its_check() {
    let fixture = Fixture::new();
    fixture.base(10, &Model::new());
    fixture.base(20, &Model::new());
    let bases = fixture.names(BASES);
    let target = Arc::new(ReadOnce(Arc::clone(&fixture.archive.target)));
    assert!(RegionArchive::new(target, "h", None).expire(0, 10).is_err());
    assert_eq!(fixture.names(BASES), bases[..1]);
}

#[test]
fn scan_joins_increments_except_across_a_hole_or_a_damaged_one() {
    let fixture = Fixture::new();
    for to in [20, 30, 50, 60, 70, 80, 90] {
        fixture.increment(to, &[]);
    }
    let (catalog, count) = fixture.archive.scan_catalog(&fixture.names(CHANGES)[4..5]).unwrap();
    let spans: Vec<_> = catalog.increments.iter().map(|it| (it.other, it.timestamp)).collect();
    assert_eq!((spans, count), (vec![(10, 30), (40, 60), (60, 70), (70, 90)], 7));
}

#[test]
fn object_that_expires_during_a_check_is_no_fault() {
    let fixture = Fixture::new();
    for timestamp in [10, 20, 30, 40] {
        fixture.base(timestamp, &Model::new());
    }
    let archive = &fixture.archive;
    let bases = fixture.names(BASES);
    let expire_and_damage = |done, _| {
        if done == 1 {
            archive.expire(10, 10).unwrap();
            for name in &bases[2..] {
                archive.target.put(name, "damaged".into()).unwrap();
            }
        }
    };
    let faults = archive.check_all(None, usize::MAX, &expire_and_damage).unwrap();
    assert_eq!(faults.into_iter().map(|(name, _)| name).collect::<Vec<_>>(), bases[2..]);
}

#[test]
fn damaged_base_of_regions_is_replaced_by_the_one_before() {
    let fixture = Fixture::new();
    let model = Model::from([((SPACES[1], "k".into()), "v".into())]);
    for timestamp in [10, 25, 35] {
        fixture.base(timestamp, &model);
    }
    for to in [20, 30, 40] {
        fixture.increment(to, &[]);
    }
    let restore_point = fixture.archive.catalog().unwrap().restore_point(40).unwrap();
    let restore = || {
        fixture.archive.restore(
            &restore_point,
            None,
            &fixture.home.path().join("f"),
            &|_| Ok(()),
            &|| {},
        )
    };
    let intact = restore().unwrap().checksum;
    let bases = fixture.names(BASES);
    fixture.archive.target.put(&bases[2], "damaged".into()).unwrap();
    fixture.archive.target.delete(&bases[1]).unwrap();
    assert_eq!(restore().unwrap().checksum, intact);
    fixture.archive.target.put(&bases[0], "damaged".into()).unwrap();
    assert!(restore().unwrap_err().to_string().contains(&bases[0]));
}

#[test]
fn checkpoints_are_listed_as_written_and_expire_with_their_increments() {
    let fixture = Fixture::new();
    let member =
        MemberReading { index: 7, revision: 3, wall_ms: 9, interval_ms: 2, is_stopping: true };
    let checkpoint = |to| Checkpoint {
        to,
        sealed: to + 2,
        begun_ms: 8,
        member,
        has_states: to > 20,
        held_ms: to - 20,
    };
    for to in [20, 30] {
        fixture.archive.record(&checkpoint(to)).unwrap();
        fixture.increment(to, &[]);
        fixture.base(to - 5, &Model::new());
    }
    assert_eq!(fixture.archive.checkpoints().unwrap(), [20, 30].map(checkpoint));
    assert_eq!(Checkpoint::parse("30-32-7-3-8-9-2-2563"), Some(checkpoint(30)));
    fixture.archive.expire(0, 10).unwrap();
    assert_eq!(fixture.archive.checkpoints().unwrap(), [checkpoint(30)]);
}

#[test]
fn lost_base_or_increment_of_regions_is_noticed() {
    let fixture = Fixture::new();
    fixture.base(15, &Model::new());
    for to in [20, 30, 40] {
        fixture.increment(to, &[]);
    }
    let mut writer = IncrementWriter::resume(fixture.archive.clone()).unwrap();
    let mut is_complete = |base, timestamp| writer.is_complete(base, timestamp).unwrap();
    assert!(is_complete(15, 40) && is_complete(15, 10) && !is_complete(14, 40));
    fixture.archive.target.delete(&fixture.names(CHANGES)[1]).unwrap();
    assert!(is_complete(15, 20) && !is_complete(15, 40));
}

#[test]
fn lost_part_or_damaged_manifest_of_the_regions_base_is_noticed() {
    let fixture = Fixture::new();
    let mut writer = IncrementWriter::resume(fixture.archive.clone()).unwrap();
    let mut bundle = BundleWriter::new(&fixture.archive, 19);
    bundle.write_all(&vec![1; BUNDLE_PART_BYTES + 1]).unwrap();
    bundle.commit(&Entry { timestamp: 20, other: 20 }.name(BASES), Manifest::default()).unwrap();
    assert!(writer.is_complete(20, 20).unwrap());
    fixture.archive.target.delete(&fixture.names(PARTS)[0]).unwrap();
    fixture.base(30, &Model::new());
    fixture.base(40, &Model::new());
    fixture.archive.target.put(&fixture.names(BASES)[2], "damaged".into()).unwrap();
    assert_eq!([20, 30, 40].map(|it| writer.is_complete(it, it).unwrap()), [false, true, false]);
}

#[test]
fn failure_for_a_finding_names_no_key() {
    for (failure, shown) in [
        (r#"PD knows no leader for b"bound\xff""#, "PD knows no leader for (hidden)"),
        (r#"7 keeps the key "a\"b" locked"#, "7 keeps the key (hidden) locked"),
        (r#"the key "cut"#, "the key (hidden)"),
        ("the disk is full", "the disk is full"),
    ] {
        assert_eq!(RegionArchive::without_keys(failure), shown);
    }
}

#[test]
fn damaged_or_renamed_increment_of_regions_is_refused() {
    let fixture = Fixture::new();
    fixture.base(10, &Model::new());
    fixture.increment(20, &[]);
    fixture.increment(30, &[]);
    let [first, second] = [0, 1].map(|nth| fixture.home.path().join(&fixture.names(CHANGES)[nth]));
    let intact = fs::read(&first).unwrap();
    let error = || fixture.restore(15, 0).unwrap_err().to_string();
    for (offset, cause) in [(0, "is no object"), (9, "later version"), (40, "is damaged")] {
        let mut damaged = intact.clone();
        damaged[offset] ^= 1;
        fs::write(&first, damaged).unwrap();
        assert!(error().contains(cause), "{}", error());
    }
    fs::copy(second, first).unwrap();
    assert!(error().contains("has been renamed"), "{}", error());
}

#[test]
fn long_stream_is_stored_in_checked_parts() {
    let fixture = Fixture::new();
    let stream = [vec![1; BUNDLE_PART_BYTES], b"tail".to_vec()].concat();
    let mut bundle = BundleWriter::new(&fixture.archive, 7);
    bundle.write_all(&stream).unwrap();
    bundle.commit("one", Manifest::default()).unwrap();
    let read = || {
        let mut input =
            fixture.archive.stream(fixture.archive.manifest("one").unwrap(), None).unwrap();
        let mut found = Vec::new();
        input.read_to_end(&mut found).map(|_| found == stream).map_err(|error| error.to_string())
    };
    assert_eq!(read(), Ok(true));
    let [part] = &fixture.names(PARTS)[..] else { panic!("not one part") };
    fixture.archive.target.put(part, "other".into()).unwrap();
    assert!(read().unwrap_err().contains("is damaged"));
    fixture.archive.target.delete(part).unwrap();
    assert!(read().unwrap_err().contains("is missing"));
}

/// `crates/extensions/backups/etcd-archive/testdata/v2/write.sh` wrote the fixture.
#[test]
fn archive_of_regions_of_version_2_is_restored() {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata");
    let archive = RegionArchive::new(Arc::new(Directory::new(root.into())), "archive-v2", None);
    let fixture = Fixture { home: tempfile::tempdir().unwrap(), archive };
    let [range] = &fixture.archive.catalog().unwrap().ranges()[..] else { panic!("a gap") };
    let pair = ((DataSpace::RawV1, "r".into()), "compressible ".repeat(40).into());
    assert_eq!(fixture.restore(*range.end(), usize::MAX).unwrap(), Model::from([pair]));
}

/// A server wrote the fixture. Its base has the transactional keys `a` and `b` and the raw keys `r`
/// and `s`. Later came a transaction, then raw writes and a keyspace.
#[test]
fn archive_of_regions_of_version_1_is_restored() {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata");
    let archive = RegionArchive::new(Arc::new(Directory::new(root.into())), "archive-v1", None);
    let fixture = Fixture { home: tempfile::tempdir().unwrap(), archive };
    let [range] = &fixture.archive.catalog().unwrap().ranges()[..] else { panic!("a gap") };
    let shown = |timestamp| {
        let model = fixture.restore(timestamp, usize::MAX).unwrap().into_iter();
        let pair = |((space, key), value): ((DataSpace, Bytes), Bytes)| {
            format!("{space}:{}={}", key.escape_ascii(), value.escape_ascii())
        };
        model.map(pair).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(shown(*range.start()), "txn:a=1 txn:b=1 raw-v1:r=1 raw-v1:s=1");
    assert_eq!(shown(*range.end()), "txn:a=2 txn:c=2 raw-v1:r=2 raw-v1:t=2");
    let last = fixture.archive.catalog().unwrap().restore_point(*range.end()).unwrap();
    let path = fixture.home.path().join("file");
    let no_room = |_| Err(std::io::ErrorKind::StorageFull.into());
    assert!(fixture.archive.restore(&last, None, &path, &no_room, &|| {}).is_err());
    let info = fixture.archive.restore(&last, None, &path, &|_| Ok(()), &|| {});
    assert_eq!(info.unwrap().contents.keyspaces[&1], "later");
}
