//! The changes that the archive reads.

use quorate_tikv_proto::changes::{ChangeScope, ChangesResponse, SPACES};

use super::*;
use crate::changes::{CHANGES_PAGE_BYTES, CHANGES_PAGE_KEYS};

fn everything() -> ChangeScope {
    ChangeScope { end_space: SPACES, ..ChangeScope::default() }
}

/// A page between the timestamps 10 and 100. `changed` lists the transactional keys to look at.
fn page(region: &Region, scope: &ChangeScope, changed: Option<&[&str]>) -> ChangesResponse {
    let changed = |table, span: &KeySpan, _| {
        let keys = changed?.iter().map(|key| Bytes::from(memcomparable::encode(key.as_bytes())));
        Some(keys.filter(|key| table == tables::WRITE && span.contains(key)).collect())
    };
    let view = &*region.engine.view().unwrap();
    let range = &region.range;
    let reader = ChangeReader {
        view,
        range,
        changed: &changed,
        from_ts: 10,
        to_ts: 100,
        context: &Context { resolved_locks: vec![7], ..Context::default() },
    };
    reader.page(scope).unwrap()
}

/// All pages' changes as `key@timestamp=value`, and the number of pages.
fn changes(region: &Region, changed: Option<&[&str]>) -> (Vec<String>, usize) {
    let mut scopes = vec![everything()];
    let mut found = Vec::new();
    let mut pages = 0;
    while let Some(scope) = scopes.pop() {
        let response = page(region, &scope, changed);
        for change in response.sections.iter().flat_map(|section| &section.changes) {
            let key = memcomparable::decode(&change.key).unwrap_or(change.key.to_vec());
            let value = change.value.as_deref().map_or("-".into(), text);
            found.push(format!("{}@{}={value:.4}", text(&key), change.commit_ts));
        }
        scopes.extend(response.rest);
        pages += 1;
    }
    (found, pages)
}

#[test]
fn changes_are_the_versions_between_two_timestamps() {
    let mut region = Region::new();
    region.write(put("a", "old"), 9, 10);
    region.write(put("a", "1"), 11, 12);
    region.call(rollback("a", 13));
    region.write(mutation(Op::Del, "a"), 14, 15);
    region.write(put("a", "2"), 99, 100);
    region.write(put("a", "late"), 101, 102);
    region.write(put("b", "same"), 1, 2);
    region.write(put("c", "gone"), 3, 4);
    region.send(DeleteRangeRequest { start_key: b("c"), end_key: b("d"), ..Default::default() });
    region.call(RawPutRequest { key: b("raw"), value: b("r"), ..Default::default() });
    let listed = changes(&region, Some(&["a", "b", "c"])).0;
    assert_eq!(listed.join(" "), "a@12=1 a@15=- a@100=2 c@0=-");
    assert_eq!(changes(&region, None).0.join(" "), "a@12=1 a@15=- a@100=2 b@0=same raw@0=r");
    let whole = page(&region, &everything(), None).sections;
    assert_eq!(whole.iter().filter(|section| section.replaced.is_some()).count(), 5);
    assert_eq!(page(&region, &everything(), Some(&[])), ChangesResponse::default());
}

#[test]
fn lock_of_an_unlisted_key_blocks_changes_unless_it_commits_later() {
    let mut region = Region::new();
    for (key, start_ts) in [("a", 5), ("b", 7), ("c", 101)] {
        region.prewritten(prewrite(start_ts, vec![put(key, "1")]));
    }
    let locks = page(&region, &everything(), Some(&[])).locks;
    assert_eq!(locks.iter().map(|lock| lock.lock_version).collect::<Vec<_>>(), [5]);
}

#[test]
fn list_of_locks_names_the_key_at_which_it_ends() {
    let mut region = Region::new();
    region.prewritten(prewrite(5, vec![put("b", "1")]));
    assert_eq!(page(&region, &everything(), None).locks_end, Some(Bytes::new()));
    let secondaries = vec![Bytes::from(vec![7; KEY_BYTES_MAX]); CHANGES_PAGE_BYTES / KEY_BYTES_MAX];
    let large = PrewriteRequest { secondaries, ..prewrite(6, vec![put("a", "1")]) };
    region.prewritten(asynchronous(large));
    let ChangesResponse { locks, locks_end, .. } = page(&region, &everything(), None);
    assert_eq!((locks.len(), locks_end), (1, Some(memcomparable::encode(b"b").into())));
}

#[test]
fn scope_of_changes_continues_behind_its_region() {
    let mut region = Region::new();
    region.range.end = memcomparable::encode(b"m").into();
    let rest = page(&region, &everything(), Some(&[])).rest;
    assert_eq!(rest, [ChangeScope { start: region.range.end.clone(), ..everything() }]);
}

#[test]
fn pages_of_changes_end_by_keys_and_inside_a_keys_versions() {
    let mut region = Region::new();
    let value = "v".repeat(CHANGES_PAGE_BYTES / 2);
    for commit_ts in [12, 14, 16, 18, 20] {
        region.write(put("a", &value), commit_ts - 1, commit_ts);
    }
    let keys: Vec<_> = (0..=CHANGES_PAGE_KEYS).map(|nth| format!("k{nth:04}")).collect();
    let pair = |key: &String| KvPair { key: b(key), value: b("1"), ..KvPair::default() };
    region
        .call(RawBatchPutRequest { pairs: keys.iter().map(pair).collect(), ..Default::default() });
    let versions = [12, 14, 16, 18, 20].map(|commit_ts| format!("a@{commit_ts}=vvvv"));
    assert_eq!(changes(&region, Some(&["a"])), (versions.to_vec(), 4));
    let all = versions.into_iter().chain(keys.iter().map(|key| format!("{key}@0=1")));
    assert_eq!(changes(&region, None), (all.collect(), 6));
}
