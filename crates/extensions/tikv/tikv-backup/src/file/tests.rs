use sha2::{Digest, Sha256};

use super::{
    frame::{BACKUP_FRAME_BYTES_MAX, DIGEST_BYTES, HEADER_BYTES},
    *,
};
use crate::SpaceTotals;

/// The magic and the version.
const PREAMBLE_BYTES: usize = 12;

fn pairs(space: DataSpace, keys: &[&str], expiry_ms: u64) -> Record {
    let pair = |key: &&str| Pair { key: key.to_string().into(), value: "value".into(), expiry_ms };
    Record::Pairs(space, keys.iter().map(pair).collect())
}

fn records() -> Vec<Record> {
    let config = [("a".to_owned(), "b".to_owned())].into();
    vec![
        Record::Boundaries(vec![quorate_tikv_txn::memcomparable::encode(b"m").into()]),
        pairs(DataSpace::Txn, &["a", "b"], 0),
        pairs(DataSpace::Txn, &["n"], 0),
        pairs(DataSpace::RawV1, &["a"], 0),
        pairs(DataSpace::RawV1Lock, &["a"], 0),
        pairs(DataSpace::RawV1Write, &["a"], 0),
        pairs(DataSpace::RawV2, &["r\0\0\x01a"], 1 << 42),
        Record::Keyspace(KeyspaceMeta { id: 1, name: "one".into(), config, ..Default::default() }),
    ]
}

fn written(timestamp: u64) -> (Vec<u8>, BackupFileInfo) {
    let mut file = Vec::new();
    let mut writer = FileWriter::begin(&mut file, timestamp, 9).unwrap();
    records().iter().try_for_each(|record| writer.push(record)).unwrap();
    let info = writer.finish().unwrap();
    (file, info)
}

fn refusal(mut file: &[u8]) -> Error {
    check(&mut file, &|_| {}).err().unwrap()
}

/// The preamble, and each frame.
fn parts(file: &[u8]) -> Vec<&[u8]> {
    let (preamble, mut rest) = file.split_at(PREAMBLE_BYTES);
    let mut parts = vec![preamble];
    while !rest.is_empty() {
        let length = HEADER_BYTES + (&rest[13..]).get_u32_le() as usize + DIGEST_BYTES;
        parts.push(rest.split_off(..length).unwrap());
    }
    parts
}

/// A file with valid checksums around any frames.
fn sealed(frames: &[(u8, Vec<u8>)]) -> Vec<u8> {
    let mut file = Vec::new();
    let mut writer = FrameWriter::begin(&mut file).unwrap();
    writer.push(HEAD, &[0; 16]).unwrap();
    frames.iter().try_for_each(|(kind, body)| writer.push(*kind, body)).unwrap();
    file
}

fn read(mut file: &[u8]) -> (Vec<Record>, BackupFileInfo) {
    let mut reader = FileReader::begin(&mut file).unwrap();
    (std::iter::from_fn(|| Some(reader.next().unwrap()?.0)).collect(), reader.info())
}

#[test]
fn records_come_back_with_their_totals() {
    let (file, info) = written(7);
    assert_eq!(read(&file), (records(), info.clone()));
    assert_eq!(info.contents.of(DataSpace::Txn), SpaceTotals { keys: 3, bytes: 18 });
    assert_eq!((info.contents.timestamp, info.contents.regions), (7, 2));
    assert_eq!(info.size_bytes, file.len() as u64);
    let digest = Bytes::from_owner(Sha256::digest(&file[..file.len() - DIGEST_BYTES]));
    assert_eq!(info.checksum, format!("{digest:x}"));
}

/// The fixture was made from the format's page, and not by this crate.
#[test]
fn file_of_version_1_is_read() {
    let (found, info) = read(include_bytes!("../../testdata/v1.regions"));
    assert_eq!((found, info.contents), (records(), written(7).1.contents));
}

#[test]
fn every_truncation_is_incomplete() {
    let (file, _) = written(7);
    for length in 0..file.len() {
        let error = refusal(&file[..length]);
        assert!(matches!(error, Error::Incomplete(at) if at == length as u64), "{length}: {error}");
    }
    assert!(refusal(&[&file[..], &[0]].concat()).to_string().contains("bytes follow"));
}

#[test]
fn every_bit_flip_is_refused() {
    let (file, _) = written(7);
    for bit in 0..8 * file.len() {
        let mut flipped = file.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let error = refusal(&flipped);
        let is_named = match bit {
            ..=63 => matches!(error, Error::NotABackup),
            65..96 => matches!(error, Error::NewerFormat(_)),
            _ => matches!(error, Error::Damaged { offset, .. } if offset <= bit as u64 / 8),
        };
        assert!(is_named, "{bit}: {error}");
    }
}

#[test]
fn moved_missing_repeated_and_foreign_frames_are_refused() {
    let (file, _) = written(7);
    let (other, _) = written(8);
    let own = parts(&file);
    let other = parts(&other);
    for at in 1..own.len() - 1 {
        let mut moved = own.clone();
        let mut missing = own.clone();
        let mut repeated = own.clone();
        moved.swap(at, at + 1);
        missing.remove(at);
        repeated.insert(at, own[at]);
        for changed in [moved, missing, repeated] {
            assert!(matches!(refusal(&changed.concat()), Error::OutOfOrder { .. }), "{at}");
        }
        let spliced = [&own[..=at], &other[at + 1..]].concat().concat();
        assert!(refusal(&spliced).to_string().contains("SHA-256"), "{at}");
    }
}

#[test]
fn broken_rules_are_refused_behind_valid_checksums() {
    let txn = |keys| encode(&pairs(DataSpace::Txn, keys, 0));
    for (frames, why) in [
        (vec![txn(&["b"]), txn(&["b"])], "do not ascend"),
        (vec![encode(&pairs(DataSpace::RawV1, &["a"], 0)), txn(&["b"])], "do not ascend"),
        (vec![txn(&[""])], "key is empty"),
        (vec![encode(&pairs(DataSpace::Txn, &["a"], 1))], "cannot expire"),
        (vec![encode(&pairs(DataSpace::RawV2, &["x000"], 0))], "no keyspace"),
        (vec![encode(&Record::Boundaries(vec!["m".into()]))], "not memcomparable"),
        (vec![txn(&["a"]), (END, end_of(&BackupContents::new(0, 0)))], "totals"),
        (vec![(HEAD, vec![0; 16])], "no such frame"),
    ] {
        let error = refusal(&sealed(&frames)).to_string();
        assert!(error.contains(why), "{error}");
    }
}

#[test]
fn frame_of_a_region_backup_over_the_limits_is_refused() {
    let many = encode(&pairs(DataSpace::Txn, &vec!["k"; RECORD_ITEMS_MAX + 1], 0));
    assert!(refusal(&sealed(&[many])).to_string().contains("too many items"));

    let mut file = Vec::new();
    let large = vec![0; BACKUP_FRAME_BYTES_MAX + 1];
    assert!(FrameWriter::begin(&mut file).unwrap().push(PAIRS, &large).is_err());
    let mut header = vec![0; 9];
    header.put_u32_le(large.len().try_into().unwrap());
    header.put_u32_le(1);
    header.put_u32_le(crc32c::crc32c(&header));
    assert!(refusal(&[file, header].concat()).to_string().contains("too large"));
}

#[test]
fn fuzz_target_takes_changed_frames() {
    let mut input = vec![1];
    let whole = end_of(&written(7).1.contents);
    let frames =
        [(HEAD, vec![0; 16])].into_iter().chain(records().into_iter().map(|it| encode(&it)));
    for (kind, body) in frames.chain([(END, whole)]) {
        input.extend([kind, body.len().try_into().unwrap()].into_iter().chain(body));
    }
    assert!(crate::fuzz::region_backup_file(&input));
    let mut random = fastrand::Rng::with_seed(1);
    let refused = (0..2000).filter(|_| {
        let mut changed = input.clone();
        changed[random.usize(..input.len())] = random.u8(..);
        !crate::fuzz::region_backup_file(&changed)
    });
    assert!(refused.count() > 1000);
}
