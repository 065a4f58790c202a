//! The raw API, and the requests that `check` refuses.

use super::*;
use crate::memcomparable::encode;

fn raw_put(key: &str, value: &str, ttl: u64) -> RawPutRequest {
    RawPutRequest { key: b(key), value: b(value), ttl, ..Default::default() }
}

fn batch_put(keys: &[&str], ttls: &[u64]) -> RawBatchPutRequest {
    let pairs = keys.iter().map(|key| KvPair { key: b(key), value: b("v"), ..Default::default() });
    RawBatchPutRequest { pairs: pairs.collect(), ttls: ttls.to_vec(), ..Default::default() }
}

fn raw_scan(start: &str, end: &str, limit: u32) -> RawScanRequest {
    RawScanRequest { start_key: b(start), end_key: b(end), limit, ..Default::default() }
}

fn swap(key: &str, previous: Option<&str>, value: &str) -> RawCasRequest {
    let previous_not_exist = previous.is_none();
    let previous_value = b(previous.unwrap_or(""));
    RawCasRequest {
        key: b(key),
        value: b(value),
        previous_not_exist,
        previous_value,
        ..Default::default()
    }
}

fn ttl(region: &mut Region, key: &str) -> Option<u64> {
    let response = region.call(RawGetKeyTtlRequest { key: b(key), ..Default::default() });
    (!response.not_found).then_some(response.ttl)
}

fn v2() -> Context {
    Context { api_version: ApiVersion::V2.into(), ..Default::default() }
}

#[test]
fn raw_scans_follow_bounds_direction_and_region() {
    let mut region = Region::new();
    region.call(batch_put(&["a", "b1", "c", "d", "e1"], &[]));
    region.range = KeySpan::new(encode(b"b"), encode(b"e"));
    assert_eq!(show(&region.call(raw_scan("", "", 9)).kvs), "b1=v c=v d=v");
    assert_eq!(show(&region.call(raw_scan("", "", 0)).kvs), "");
    let reverse = RawScanRequest { reverse: true, key_only: true, ..raw_scan("d", "", 9) };
    assert_eq!(show(&region.call(reverse).kvs), "c= b1=");
    let ranges = ["a", "c"].map(|start| KeyRange { start_key: b(start), end_key: b("") }).to_vec();
    let response = region.call(RawBatchScanRequest { ranges, each_limit: 2, ..Default::default() });
    assert_eq!(show(&response.kvs), "b1=v c=v d=v");
    assert!(region.call(batch_put(&["c2", "f"], &[])).region_error.is_some());
    region.send(RawDeleteRequest { key: b("d"), ..Default::default() });
    region.send(RawDeleteRangeRequest { end_key: b("c"), ..Default::default() });
    region.range = KeySpan::default();
    assert_eq!(show(&region.call(raw_scan("", "", 9)).kvs), "a=v c=v e1=v");
    region.budget_bytes = 100;
    let response = region.call(raw_scan("", "", 9));
    assert!(response.kvs.is_empty() && response.region_error.unwrap().message.contains("exceeds"));
}

#[test]
fn api_versions_and_column_families_are_apart() {
    let mut region = Region::new();
    let key = "r\0\0\0k";
    region.call(raw_put(key, "v1", 0));
    region.call(RawPutRequest { cf: "write".into(), ..raw_put(key, "write", 0) });
    region.call(RawPutRequest { context: Some(v2()), ..raw_put(key, "v2", 0) });
    region.write(put(key, "txn"), 1, 2);
    for (context, cf, value) in
        [(None, "default", "v1"), (None, "write", "write"), (Some(v2()), "", "v2")]
    {
        let request =
            RawScanRequest { context, cf: cf.into(), ..raw_scan("r\0\0\0", "r\0\0\x01", 9) };
        assert_eq!(show(&region.call(request).kvs), format!("{key}={value}"));
    }
}

#[test]
fn swap_sees_plain_puts_and_empty_values() {
    let mut region = Region::new();
    let late = region.start(swap("k", None, "late")).unwrap();
    region.call(raw_put("k", "", 0));
    let response = RawCasRequest::unwrap(region.finish(late).response);
    assert!(!response.succeed && !response.previous_not_exist);
    assert!(!region.call(RawGetRequest { key: b("k"), ..Default::default() }).not_found);
    let keys = vec![b("k"), b("missing")];
    assert_eq!(show(&region.call(RawBatchGetRequest { keys, ..Default::default() }).pairs), "k=");
    assert!(region.call(swap("k", Some(""), "v")).succeed);
    assert!(!region.call(swap("missing", Some(""), "v")).succeed);
}

#[test]
fn keys_expire_and_their_space_comes_back() {
    let mut region = Region::new();
    region.call(batch_put(&["a", "b"], &[100]));
    region.call(batch_put(&["c", "d"], &[0, 200]));
    assert!(region.call(swap("b", Some("v"), "kept")).succeed);
    region.now_ms = 99_999;
    assert_eq!(["a", "b", "c", "d"].map(|key| ttl(&mut region, key)), [1, 0, 0, 101].map(Some));
    assert_eq!(
        (region.garbage().commands.len(), region.garbage().next_expiry_ms),
        (0, Some(100_000))
    );
    region.now_ms = 200_000;
    assert_eq!(show(&region.call(raw_scan("", "", 2)).kvs), "b=kept c=v");
    let expiry = region.garbage().commands.remove(0);
    assert!(region.call(RawCasRequest { ttl: 1, ..swap("d", None, "new") }).succeed);
    region.apply(&expiry);
    assert_eq!((ttl(&mut region, "d"), region.dump().len()), (Some(1), 4));
    region.now_ms = 201_000;
    region.collect(0);
    assert_eq!(region.dump().len(), 2);
}

#[test]
fn checksum_is_crc64_of_key_and_value() {
    let mut region = Region::new();
    region.call(raw_put("1234", "56789", 0));
    let sum =
        region.call(RawChecksumRequest { ranges: vec![KeyRange::default()], ..Default::default() });
    assert_eq!((sum.checksum, sum.total_kvs, sum.total_bytes), (0x995D_C9BB_DF19_39FA, 1, 9));
}

#[test]
fn bad_requests_are_refused_by_name() {
    let long = "k".repeat(KEY_BYTES_MAX + 1);
    let cases: [(KvRequest, &str); 12] = [
        (prewrite(1, vec![put("", "v")]).into(), "key is empty"),
        (raw_put(&long, "v", 0).into(), "KeyTooLarge"),
        (prewrite(1, vec![put(&long, "v")]).into(), "KeyTooLarge"),
        (RawPutRequest { cf: "other".into(), ..raw_put("k", "v", 0) }.into(), "InvalidCf"),
        (RawPutRequest { cf: "lock".into(), ..raw_put("k", "v", 1) }.into(), "TtlNotEnabled"),
        (batch_put(&["a", "b", "c"], &[1, 2]).into(), "TtlLenNotEqualsToPairs"),
        (
            RawPutRequest { context: Some(v2()), ..raw_put("x\0\0\0k", "v", 0) }.into(),
            "InvalidKeyMode",
        ),
        (
            RawScanRequest { context: Some(v2()), ..raw_scan("r\0\0\0", "", 1) }.into(),
            "InvalidKeyRangeMode",
        ),
        (prewrite(1, vec![put("k", "v"), put("k", "w")]).into(), "mutated twice"),
        (prewrite(1, vec![mutation(Op::SharedLock, "k")]).into(), "SharedLock"),
        (prewrite(0, vec![put("k", "v")]).into(), "InvalidTxnTso"),
        (
            PrewriteRequest { for_update_ts: 1, ..prewrite(1, vec![put("k", "v")]) }.into(),
            "pessimistic actions",
        ),
    ];
    for (request, name) in cases {
        let response = format!("{:?}", check(request, 0).unwrap_err());
        assert!(response.contains(name), "{response}");
    }
}

#[test]
fn writes_and_their_replies_are_bounded() {
    let mut region = Region::new();
    let value = "v".repeat(5 << 20);
    let response = region.call(prewrite(1, vec![put("a", &value), put("b", &value)]));
    assert!(response.region_error.unwrap().raft_entry_too_large.is_some());
    region.write(put("a", &value), 1, 2);
    let mutations = vec![mutation(Op::PessimisticLock, "a"); 13];
    let response =
        region.call(PessimisticLockRequest { mutations, return_values: true, ..lock("a", 5, 5) });
    assert!(response.errors[0].abort.contains("exceeds the limit"));
}

#[test]
fn compare_and_delete_removes_only_the_expected_value() {
    let mut region = Region::new();
    region.call(raw_put("k", "owner", 0));
    let delete = |expected| RawCasRequest { delete: true, ..swap("k", Some(expected), "") };
    assert_eq!(region.call(delete("other")).previous_value, "owner");
    let (command, _) = region.start(delete("owner")).unwrap();
    assert_eq!((command.growth(), command.encode()[0]), (Growth::Releases, 2));
    assert!(region.call(delete("owner")).succeed);
    assert_eq!(region.dump(), []);
}

#[test]
fn single_ttl_of_older_clients_expires_a_batch() {
    let mut region = Region::new();
    region.call(RawBatchPutRequest { ttl: 1, ..batch_put(&["", "a"], &[]) });
    assert_eq!(region.call(raw_scan("", "", 9)).kvs.len(), 2);
    region.now_ms = 1000;
    region.collect(0);
    assert_eq!(region.dump(), []);
}
