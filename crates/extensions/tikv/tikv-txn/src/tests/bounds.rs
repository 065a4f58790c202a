//! The work and the memory of one request, and the bounds of deletions.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use quorate_engine::{Error, KeyBounds, View, Visitor};

use super::*;

/// Counts lookups and scans.
#[derive(Debug)]
struct Counting(Arc<dyn View>, AtomicUsize);

impl View for Counting {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.1.fetch_add(1, Relaxed);
        self.0.get(table, key)
    }

    fn scan(
        &self,
        table: Table,
        bounds: KeyBounds<'_>,
        direction: Direction,
        visitor: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        self.1.fetch_add(1, Relaxed);
        self.0.scan(table, bounds, direction, visitor)
    }
}

fn refusal(request: impl Into<KvRequest>) -> Option<String> {
    check(request.into(), 0).err().map(|response| format!("{response:?}"))
}

fn with_secondaries(count: usize) -> PrewriteRequest {
    let secondaries = vec![b("s"); count];
    PrewriteRequest { secondaries, ..asynchronous(prewrite(10, vec![put("a", "1")])) }
}

#[test]
fn repeated_key_is_evaluated_once_with_the_same_result() {
    let requests: [fn(usize) -> KvRequest; 5] = [
        |count| CommitRequest { keys: vec![b("a"); count], ..commit("", 10, 20) }.into(),
        |count| BatchRollbackRequest { keys: vec![b("a"); count], ..rollback("", 10) }.into(),
        |count| ResolveLockRequest { keys: vec![b("a"); count], ..resolve(10, 0) }.into(),
        |count| {
            PessimisticRollbackRequest { keys: vec![b("a"); count], ..unlock("", 10, 10) }.into()
        },
        |count| {
            let mutations = vec![mutation(Op::PessimisticLock, "b"); count];
            PessimisticLockRequest { mutations, ..lock("b", 30, 30) }.into()
        },
    ];
    for request in requests {
        let [once, often] = [1, 500].map(|count| {
            let mut region = Region::new();
            region.prewritten(with_secondaries(3));
            let view = Arc::new(Counting(region.engine.view().unwrap(), 0.into()));
            let (command, _) = region.start(request(count)).unwrap();
            apply(&command, &region.range, &mut Staged::new(Arc::clone(&view) as _)).unwrap();
            (region.apply(&command).response, region.dump(), view.1.load(Relaxed))
        });
        assert_eq!(once, often);
    }
}

#[test]
fn requests_name_a_bounded_number_of_keys_and_ranges() {
    let keys = |count| BatchRollbackRequest { keys: vec![b("a"); count], ..rollback("", 1) };
    assert_eq!(refusal(keys(1 << 17)), None);
    assert!(refusal(keys((1 << 17) + 1)).unwrap().contains("smaller batches"));
    assert!(refusal(with_secondaries((1 << 17) + 1)).is_some());
    let ranges = |count| vec![KeyRange::default(); count];
    let sum = |count| RawChecksumRequest { ranges: ranges(count), ..Default::default() };
    assert_eq!(refusal(sum(1 << 14)), None);
    assert!(refusal(sum((1 << 14) + 1)).is_some());
    let scan = RawBatchScanRequest { ranges: ranges((1 << 14) + 1), ..Default::default() };
    assert!(refusal(scan).is_some());
}

#[test]
fn read_that_passes_over_the_same_rows_again_and_again_is_refused() {
    let mut region = Region::new();
    region.prewritten(with_secondaries(100));
    let value = Bytes::from(vec![0; 4000]);
    region.call(RawPutRequest { key: b("r"), value, ttl: 1, ..Default::default() });
    (region.now_ms, region.budget_bytes) = (2000, 10_000);
    for (count, is_refused) in [(2, false), (100, true)] {
        let ranges = vec![KeyRange::default(); count];
        let requests: [KvRequest; 4] = [
            BatchGetRequest { keys: vec![b("a"); count], version: 5, ..Default::default() }.into(),
            RawBatchGetRequest { keys: vec![b("r"); count], ..Default::default() }.into(),
            RawChecksumRequest { ranges: ranges.clone(), ..Default::default() }.into(),
            RawBatchScanRequest { ranges, each_limit: 1, ..Default::default() }.into(),
        ];
        for request in requests {
            let response = format!("{:?}", region.send(request));
            assert_eq!(response.contains("reads more than"), is_refused, "{response}");
        }
    }
}

#[test]
fn large_response_is_withheld_until_memory_is_reserved() {
    let mut region = Region::new();
    let large = "v".repeat(64 << 10);
    region.write(put("a", &large), 1, 2);
    region.call(RawPutRequest { key: b("r"), value: b(&large), ..Default::default() });
    let swap = |previous| RawCasRequest {
        key: b("r"),
        previous_value: b(previous),
        ..RawCasRequest::default()
    };
    let locking = PessimisticLockRequest { return_values: true, ..lock("a", 5, 5) };
    for (request, is_withheld) in [
        (KvRequest::from(locking), true),
        (swap("other").into(), true),
        (swap(&large).into(), false),
    ] {
        let (mut command, _) = region.start(request).unwrap();
        let mut reply = region.apply(&command);
        reply.withhold_if_large(&command);
        assert_eq!(reply.withheld_bytes.is_some(), is_withheld);
        if is_withheld {
            assert!(reply.response.encoded_len() < 100);
            command.reserve_reply();
            reply = region.apply(&command);
            reply.withhold_if_large(&command);
        }
        assert!(reply.response.encoded_len() > large.len());
    }
}

#[test]
fn deletion_with_missing_or_reversed_bounds_is_refused() {
    for (start, end, expected) in [
        ("a", "b", [false, false, false]),
        ("a", "a", [false, false, false]),
        ("b", "a", [true, true, true]),
        ("a", "", [true, false, false]),
        ("", "a", [true, false, false]),
        ("", "", [true, true, false]),
    ] {
        let start_key = || b(start);
        let end_key = || b(end);
        let refusals = [
            refusal(UnsafeDestroyRangeRequest {
                context: None,
                start_key: start_key(),
                end_key: end_key(),
            }),
            refusal(DeleteRangeRequest {
                start_key: start_key(),
                end_key: end_key(),
                ..Default::default()
            }),
            refusal(RawDeleteRangeRequest {
                start_key: start_key(),
                end_key: end_key(),
                ..Default::default()
            }),
        ];
        assert_eq!(refusals.map(|it| it.is_some()), expected, "{start:?} to {end:?}");
    }
}

#[test]
fn largest_pair_can_be_written_as_a_restore_writes_it() {
    let values = Bytes::from(vec![0; COMMAND_BYTES_MAX]);
    let context = Some(Context { api_version: ApiVersion::V2.into(), ..Default::default() });
    for (less, fits) in [(1, true), (0, false)] {
        let value = values.slice(KEY_BYTES_MAX + less..);
        let key = |mode| Bytes::from(vec![mode; KEY_BYTES_MAX]);
        let mutation = Mutation { key: key(b'x'), value: value.clone(), ..Default::default() };
        let txn = one_phase(prewrite(u64::MAX - 1, vec![mutation]));
        let raw = RawBatchPutRequest {
            context: context.clone(),
            pairs: vec![KvPair { key: key(b'r'), value, ..Default::default() }],
            ttls: vec![u64::MAX],
            cf: "default".into(),
            ..Default::default()
        };
        assert_eq!(refusal(PrewriteRequest { context: context.clone(), ..txn }).is_none(), fits);
        assert_eq!(refusal(raw).is_none(), fits);
    }
}
