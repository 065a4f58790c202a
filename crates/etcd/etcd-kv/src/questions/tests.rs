use bytes::BytesMut;
use quorate_engine::{Durability, MemoryEngine};
use quorate_etcd_proto::{
    etcdserverpb as pb,
    inspect::{HistoryCursor, HistoryRequest, HistoryResponse, UsageRequest, UsageResponse},
};

use super::*;
use crate::{Command, Committed, KeyRange, Requester, Store};

struct Keys(Store);

impl Keys {
    fn new() -> Self {
        Self(Store::open(Box::new(MemoryEngine::new())).unwrap())
    }

    /// With a time of 0 the command has no author.
    fn apply(&mut self, command: &Command, time_ms: u64) {
        let mut bytes = BytesMut::from(command.encode());
        if time_ms > 0 {
            let user = &format!("u{time_ms}");
            let author = Requester { time_ms, user, ..<_>::default() };
            bytes.extend_from_slice(author.encode(&mut [0; crate::AUTHOR_FIELD_BYTES_MAX]));
        }
        let index = self.0.applied().index + 1;
        let entry = Committed { index, term: 1, command: Some(&bytes), reply_bytes_max: 0 };
        self.0.apply(&[entry], Durability::Relaxed).unwrap().replies.remove(0).unwrap();
    }

    fn put(&mut self, key: &str, bytes: usize, time_ms: u64) {
        let key = key.to_owned().into();
        let value = vec![7; bytes].into();
        self.apply(&Command::Put(pb::PutRequest { key, value, ..<_>::default() }), time_ms);
    }

    fn delete(&mut self, prefix: &str, time_ms: u64) {
        let (key, range_end) = KeyRange::of_prefix(prefix.as_bytes());
        let request = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
        self.apply(&Command::DeleteRange(request), time_ms);
    }

    fn compact(&mut self, revision: i64) {
        self.apply(&Command::Compaction(pb::CompactionRequest { revision, physical: false }), 0);
    }

    fn page(&self, request: &HistoryRequest) -> HistoryResponse {
        let mut work = self.0.reader().long_history(request).unwrap();
        std::iter::repeat_with(|| work.advance(&mut Budget::new(1)).unwrap())
            .flatten()
            .next()
            .unwrap()
    }

    /// All pages of two changes, as `key@revision user`, with a minus for a deletion.
    fn history(&self, prefix: &str) -> Vec<String> {
        let (key, range_end) = KeyRange::of_prefix(prefix.as_bytes());
        let mut request = HistoryRequest { key, range_end, limit: 2, ..<_>::default() };
        let mut lines = Vec::new();
        loop {
            let page = self.page(&request);
            lines.extend(page.changes.into_iter().map(|it| {
                let user = it.author.map_or("?".to_owned(), |it| it.user);
                let sign = if it.is_deletion { "-" } else { "" };
                format!("{sign}{}@{} {user}", it.key.escape_ascii(), it.revision)
            }));
            request.from = page.next;
            if request.from.is_none() {
                return lines;
            }
        }
    }

    fn usage(&self, request: &UsageRequest) -> UsageResponse {
        let mut work = self.0.reader().long_usage(request);
        std::iter::repeat_with(|| work.advance(&mut Budget::new(3)).unwrap())
            .flatten()
            .next()
            .unwrap()
    }
}

/// Revisions 2 to 7.
fn changed() -> Keys {
    let mut keys = Keys::new();
    keys.put("a", 1, 0);
    keys.put("a", 1, 30);
    keys.put("b", 1, 40);
    keys.put("c", 1, 50);
    keys.delete("b", 60);
    keys.put("a", 1, 70);
    keys
}

#[test]
fn history_names_the_author_of_each_change() {
    let all = ["a@7 u70", "a@3 u30", "a@2 ?", "-b@6 u60", "b@4 u40", "c@5 u50"];
    assert_eq!(changed().history(""), all);
    assert_eq!(changed().history("b"), all[3..5]);
}

#[test]
fn revocation_names_the_author_of_each_deletion() {
    let mut keys = Keys::new();
    keys.apply(&Command::LeaseGrant(pb::LeaseGrantRequest { id: 1, ttl: 9 }), 0);
    keys.apply(&Command::Put(pb::PutRequest { key: "a".into(), lease: 1, ..<_>::default() }), 5);
    keys.apply(&Command::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 }), 6);
    assert_eq!(keys.history(""), ["-a@3 u6", "a@2 u5"]);
}

#[test]
fn history_is_the_same_before_and_after_the_purge() {
    let mut keys = changed();
    for (revision, left) in
        [(6, &["a@7 u70", "a@3 u30", "-b@6 u60", "c@5 u50"][..]), (7, &["a@7 u70", "c@5 u50"])]
    {
        keys.compact(revision);
        assert_eq!(keys.history(""), left);
        while keys.0.purge(100).unwrap() {}
        assert_eq!(keys.history(""), left);
    }
}

#[test]
fn cursor_does_not_lead_out_of_the_range() {
    for (key, revisions) in [("a", vec![6, 4]), ("c", vec![])] {
        let from = Some(HistoryCursor { key: key.into(), revision: -1 });
        let page = changed().page(&HistoryRequest { key: "b".into(), from, ..<_>::default() });
        assert_eq!(page.changes.iter().map(|it| it.revision).collect::<Vec<_>>(), revisions);
    }
}

#[test]
fn page_of_history_is_limited() {
    let mut keys = Keys::new();
    (0..4).for_each(|_| keys.put("large", 600_000, 1));
    (0..1_001).for_each(|_| keys.put("small", 1, 1));
    for (key, changes) in [("large", 2), ("small", 1_000)] {
        let request =
            HistoryRequest { key: key.into(), with_values: true, limit: 5_000, ..<_>::default() };
        let page = keys.page(&request);
        assert_eq!((page.changes.len(), page.next.is_some()), (changes, true));
    }
}

#[test]
fn authors_change_no_hash() {
    let hash = |time_ms| {
        let mut keys = Keys::new();
        keys.put("a", 1, time_ms);
        keys.delete("a", time_ms);
        keys.0.reader().hash_kv(0).unwrap()
    };
    assert_eq!(hash(0), hash(5));
}

#[test]
fn time_gives_its_revision_or_says_why_not() {
    let mut keys = changed();
    let at = |keys: &Keys, time_ms| keys.0.reader().revision_at(time_ms).unwrap();
    assert_eq!(at(&keys, 29), Dated::Unknown { revision: 2 });
    for (time_ms, revision) in [(30, 3), (39, 3), (40, 4), (69, 6), (u64::MAX, 7)] {
        let made_ms = u64::try_from(revision).unwrap() * 10;
        assert_eq!(at(&keys, time_ms), Dated::Known { revision, time_ms: made_ms });
    }
    keys.compact(6);
    while keys.0.purge(100).unwrap() {}
    assert_eq!(at(&keys, 59), Dated::Compacted { oldest_ms: Some(60) });
    assert_eq!(at(&keys, 60), Dated::Known { revision: 6, time_ms: 60 });

    let mut keys = Keys::new();
    keys.put("a", 1, 10);
    assert_eq!(at(&keys, 9), Dated::Known { revision: 1, time_ms: 0 });
    // A revision without a time may be from before or after.
    keys.put("a", 1, 0);
    keys.put("a", 1, 30);
    assert_eq!(at(&keys, 20), Dated::Unknown { revision: 3 });
}

#[test]
fn usage_adds_up_by_prefix() {
    let mut keys = Keys::new();
    for (key, bytes) in [("/a/x/1", 100), ("/a/y/1", 9_000), ("/a/z", 1), ("/b/\0/1", 1), ("c", 1)]
    {
        keys.put(key, bytes, 1);
    }
    (2..5).for_each(|time_ms| keys.put("/a/x/1", 100, time_ms));
    keys.delete("/b", 9);
    let usage = keys.usage(&UsageRequest::default());
    let counts = |it: Option<quorate_etcd_proto::inspect::Usage>| {
        (it.unwrap().live_keys, it.unwrap().old_versions)
    };
    let tree = usage.prefixes.iter().map(|it| (&it.prefix[..], it.depth, counts(it.usage)));
    assert_eq!(
        tree.collect::<Vec<_>>(),
        [
            (&b"/a/"[..], 1, (3, 3)),
            (b"/a/x/", 2, (1, 3)),
            (b"/a/y/", 2, (1, 0)),
            (b"/b/", 1, (0, 2)),
            (b"/b/\0/", 2, (0, 2))
        ]
    );
    assert_eq!((counts(usage.total), &usage.largest[0].key[..]), ((4, 5), &b"/a/y/1"[..]));
    let rewritten = &usage.most_rewritten[0];
    assert_eq!(
        (&rewritten.key[..], &*rewritten.author.clone().unwrap().user),
        (&b"/a/x/1"[..], "u4")
    );

    let mut stored = 0;
    for table in [IDX, REV] {
        let all = (Bound::Unbounded, Bound::Unbounded);
        let mut count = |key: &[u8], value: &[u8]| {
            stored += (key.len() + value.len()) as u64;
            ControlFlow::Continue(())
        };
        keys.0.reader().view().scan(table, all, Direction::Forward, &mut count).unwrap();
    }
    let total = usage.total.unwrap();
    // The deleted key has an escaped byte.
    assert_eq!(total.live_bytes + total.old_bytes, stored + 1);

    let below = keys.usage(&UsageRequest { prefix: "/a".into(), ..<_>::default() });
    assert_eq!((counts(below.total), below.prefixes.len()), ((3, 3), 2));
}

#[test]
fn usage_keeps_the_largest_prefixes_with_their_parents() {
    let mut keys = Keys::new();
    (0..2_100).for_each(|n| keys.put(&format!("{n:04}/x/k"), n, 1));
    keys.put(&"/long".repeat(1_000), 5_000, 1);
    let most = UsageRequest { prefixes_max: 9_999, keys_max: 999, depth: 99, ..<_>::default() };
    let usage = keys.usage(&most);
    assert_eq!((usage.prefixes.len(), usage.prefixes_omitted), (2_000, 2_216));
    assert_eq!((usage.largest.len(), usage.largest[0].key.len()), (100, 1_024));
    let usage = keys.usage(&UsageRequest { prefixes_max: 5, ..<_>::default() });
    let listed: Vec<_> = usage.prefixes.iter().map(|it| &it.prefix[..]).collect();
    assert_eq!(listed, [&b"/long/"[..], b"/long/long/", b"2098/", b"2099/", b"2099/x/"]);
}
