//! Keys, boundaries, commands and records as bytes, and garbage in their place.

use fastrand::Rng;
use quorate_engine::Batch;

use super::*;
use crate::{
    memcomparable::{ceiling, decode, encode},
    tables::{LOCK, RAW_V1, WRITE, versioned},
};

/// Bytes among which markers and padding are common.
fn bytes(rng: &mut Rng) -> Vec<u8> {
    (0..rng.usize(..30))
        .map(|_| [0, 0, 0, 1, 0xF7, 0xFD, 0xFE, 0xFF, 0xFF][rng.usize(..9)])
        .collect()
}

#[test]
fn memcomparable_keeps_order_and_decodes_strictly() {
    assert_eq!(encode(b""), b"\0\0\0\0\0\0\0\0\xF7");
    assert_eq!(encode(b"123456789"), b"12345678\xFF9\0\0\0\0\0\0\0\xF8");
    let mut rng = Rng::with_seed(1);
    for _ in 0..5000 {
        let one = bytes(&mut rng);
        let other = bytes(&mut rng);
        assert_eq!(decode(&encode(&one)).as_ref(), Some(&one));
        assert_eq!(encode(&one).cmp(&encode(&other)), one.cmp(&other));
        assert!(decode(&one).is_none_or(|key| encode(&key) == one));
    }
}

#[test]
fn boundaries_are_valid_and_keep_versions_together() {
    let mut rng = Rng::with_seed(2);
    for _ in 0..5000 {
        let key = bytes(&mut rng);
        assert_eq!(boundary(WRITE, &versioned(&encode(&key), rng.u64(..))), encode(&key));
        assert_eq!(boundary(LOCK, &encode(&key)), encode(&key));
        let plain = boundary(RAW_V1, &key);
        let rounded = ceiling(&plain);
        assert!(key.starts_with(&plain) && decode(&rounded).is_some() && rounded >= plain);
        let near = [decode(&rounded).unwrap(), vec![0; 2]].concat();
        for other in (0..=near.len()).map(|length| encode(&near[..length])) {
            assert_eq!(other < plain, other < rounded);
            assert_eq!(other < plain, versioned(&other, 0) < plain);
        }
        assert_eq!(boundary(RAW_V1, &versioned(&encode(&key), 1)), encode(&key));
    }
    assert_eq!(boundary(RAW_V1, b"session1:z"), b"session1:z");
    let first = bootstrap_boundaries();
    assert!(first.is_sorted() && first.len() == 5 && first[1] == encode(b"r\0\0\x01"));
}

#[test]
fn stored_bytes_are_as_documented() {
    let mut region = Region::new();
    let (command, _) = region.start(one_phase(prewrite(2, vec![put("k", "v")]))).unwrap();
    let expected =
        b"\x01\x04\x08\x03\x20\x02\x12\x06\x12\x01k\x1a\x01v\x1a\x01k\x20\x02\x28\x64\x68\x01";
    assert_eq!((command.encode(), command.encoded_len()), (expected.to_vec(), expected.len()));
    region.apply(&command);
    let record = b"\x11\x02\0\0\0\0\0\0\0\x19\x03\0\0\0\0\0\0\0\x22\x01v";
    assert_eq!(region.dump(), [(encode(b"k"), record.to_vec())]);
    let newer = TxnCommand::decode(Bytes::from_static(b"\x03"));
    assert!(matches!(newer, Err(CommandDecodeError::Version(3))));
}

#[test]
fn methods_have_tikvs_names() {
    for method in KvMethod::ALL {
        assert!(quorate_tikv_proto::methods::TIKV.contains(&method.name()));
        assert_eq!(KvMethod::from_name(method.name()), Some(*method));
    }
}

#[test]
fn mangled_requests_never_stop_a_replica() {
    let long = "v".repeat(256);
    let requests: [KvRequest; 11] = [
        flush(3, 2, vec![put("a", &long)]).into(),
        share("b", 5, 6).into(),
        prewrite_shared("b", 5).into(),
        asynchronous(prewrite(3, vec![put("a", &long), mutation(Op::Del, "b")])).into(),
        one_phase(pessimistic(6, prewrite(5, vec![put("b", &long)]))).into(),
        PessimisticLockRequest { return_values: true, ..lock("b", 5, 6) }.into(),
        commit("a", 3, 7).into(),
        rollback("b", 7).into(),
        expire("a", 3).into(),
        resolve(3, 9).into(),
        scan("", "", 9, 9).into(),
    ];
    let mut rng = Rng::with_seed(3);
    let mut entries = 0;
    for _ in 0..100 {
        let mut region = Region::new();
        for _ in 0..100 {
            let request = rng.choice(&requests).unwrap();
            let mut encoded = Vec::new();
            request.encode(&mut encoded);
            let from_end = rng.usize(..encoded.len().min(20));
            *encoded.iter_mut().nth_back(from_end).unwrap() = rng.u8(..16);
            let method =
                if rng.bool() { request.method() } else { *rng.choice(KvMethod::ALL).unwrap() };
            if let Ok(request) = method.decode(encoded.into()) {
                region.send(request);
            }
            let _ = TxnCommand::decode([vec![1], bytes(&mut rng)].concat().into());
        }
        entries += region.entries;
    }
    assert!(entries > 1000, "{entries}");
}

#[test]
fn damaged_rows_are_errors_of_the_engine() {
    for (table, request) in [
        (LOCK, KvRequest::from(get("k", 1))),
        (WRITE, scan("", "", 1, 1).into()),
        (RAW_V1, RawScanRequest { limit: 1, ..Default::default() }.into()),
    ] {
        let mut batch = Batch::new();
        batch.put(table, encode(b"k"), b"\x08\x63");
        let view = Staged::with(MemoryEngine::new().view().unwrap(), batch);
        let Ok(CheckedRequest::Read(query)) = check(request, 0) else { panic!() };
        let result = read(&query, &KeySpan::default(), &view, 0, 1000);
        assert!(matches!(result, Err(quorate_engine::Error::Corrupt { .. })));
    }
}
