//! The passes of a scan over records and long values.

use prost::Message;

use super::*;
use crate::mvcc::records::{PutRow, SHORT_VALUE_BYTES, WriteRecord};

#[test]
fn peek_reads_every_plain_put_and_nothing_else() {
    for length in 0..=SHORT_VALUE_BYTES + 1 {
        let short_value = (length <= SHORT_VALUE_BYTES).then(|| Bytes::from(vec![1; length]));
        let start_ts = 7;
        let commit_ts = 1 << 60;
        let is_listed = length % 2 == 0;
        let record =
            WriteRecord { start_ts, commit_ts, short_value, is_listed, ..Default::default() };
        let expected = PutRow { start_ts, commit_ts, short_value: record.short_value.as_deref() };
        assert_eq!(PutRow::peek(&record.encode_to_vec()), Some(expected));
        assert_eq!(
            PutRow::peek(&WriteRecord { kind: Op::Del.into(), ..record }.encode_to_vec()),
            None
        );
    }
}

#[test]
fn scan_finds_long_values_among_their_old_versions() {
    let mut region = Region::new();
    let mut ts = 10;
    let names = ["a", "b", "c", "d", "e"];
    for (name, versions) in names.into_iter().zip([1, 40, 2, 3, 20]) {
        for _ in 0..versions {
            ts += 2;
            let length = if name == "c" { 1 } else { 200 };
            region.write(put(name, &ts.to_string().repeat(length)), ts, ts + 1);
        }
    }
    region.prewritten(prewrite(900, vec![put("d", &"later".repeat(99))]));
    for version in [50, 120, 500] {
        let keys = names.map(b).into();
        let mut pairs = region.call(BatchGetRequest { keys, version, ..Default::default() }).pairs;
        assert_eq!(region.call(scan("a", "z", version, 9)).pairs, pairs);
        pairs.reverse();
        assert_eq!(
            region.call(ScanRequest { reverse: true, ..scan("z", "a", version, 9) }).pairs,
            pairs
        );
    }
}
