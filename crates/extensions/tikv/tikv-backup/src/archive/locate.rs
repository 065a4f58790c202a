//! Finds the regions that an increment must read, so that idle ones cost nothing.
//!
//! A write is certain to be known only to the store that acknowledged it. So a region is left out
//! only if every store has answered from its cursor in the last increment, and none has named it.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_tikv_proto::changes::{
    ChangeScope, JournalCursor, LOCATE_PATH, LocateRequest, LocateResponse,
};
use tokio::time::timeout;

use crate::{ClusterClient, DataSpace, error::Result};

/// The time that a store has to answer a call about its journal.
pub(super) const STORE_TIMEOUT: Duration = Duration::from_secs(1);

/// A cursor for each store, by its id.
pub(super) type Cursors = BTreeMap<u64, JournalCursor>;

/// Disjoint scopes with all keys that may have changed between the two timestamps. `older` has the
/// last increment's cursors, and `marked` this one's.
pub(super) async fn changed_scopes(
    cluster: &ClusterClient,
    older: &Cursors,
    marked: &Cursors,
    timestamps: Range<u64>,
) -> Result<Vec<ChangeScope>> {
    // Listed after the timestamp was taken: a store that joins later commits above it.
    let stores: Vec<_> = cluster.stores().await?.iter().map(|store| store.id).collect();
    let ask = async |store_id, cursor| {
        let request = LocateRequest { cursor, from_ts: timestamps.start, to_ts: timestamps.end };
        let call = cluster.router(DataSpace::RawV1).call_store(store_id, LOCATE_PATH, &request);
        timeout(STORE_TIMEOUT, call).await.ok()?.ok()
    };
    Ok(locate(&stores, older, marked, ask).await)
}

/// `ask` gives a store's answer, or `None` if it fails or has a release without this call.
async fn locate(
    stores: &[u64],
    older: &Cursors,
    marked: &Cursors,
    ask: impl AsyncFn(u64, Option<JournalCursor>) -> Option<LocateResponse>,
) -> Vec<ChangeScope> {
    // A store that has missed the mark is not waited for again.
    let is_up = |store: &u64| marked.get(store).is_some_and(|new| older.get(store) != Some(new));
    let has_all = stores.len() == older.len()
        && stores.iter().all(|store| is_up(store) && older.contains_key(store));
    // Without a cursor a store names all its regions, which can then be read side by side.
    let cursor = |store| older.get(store).copied().filter(|_| has_all);
    let answers = stores.iter().filter(|it| is_up(it)).map(|store| ask(*store, cursor(store)));
    let answers = join_all(answers).await;
    let mut scopes = Vec::new();
    if !has_all || answers.contains(&None) {
        scopes.push(ChangeScope::of_range(Bytes::new(), Bytes::new()));
    }
    scopes.extend(answers.into_iter().flatten().flat_map(|answer| answer.scopes));
    disjoint(scopes)
}

/// Divides the keys of `scopes` at each of their bounds.
fn disjoint(scopes: Vec<ChangeScope>) -> Vec<ChangeScope> {
    // For each bound, the scopes that begin there less those that end there.
    let mut steps = BTreeMap::<Bytes, i64>::new();
    for ChangeScope { start, end, .. } in scopes {
        *steps.entry(start).or_default() += 1;
        if !end.is_empty() {
            *steps.entry(end).or_default() -= 1;
        }
    }
    let mut open = 0;
    let mut pieces = Vec::new();
    let mut steps = steps.into_iter().peekable();
    while let Some((start, step)) = steps.next() {
        open += step;
        if open > 0 {
            let end = steps.peek().map_or_default(|(end, _)| end.clone());
            pieces.push(ChangeScope::of_range(start, end));
        }
    }
    pieces
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn cursors(stores: &[u64], generation: u64) -> Cursors {
        let cursor = |store_id| JournalCursor { store_id, run: 7, generation };
        stores.iter().map(|store| (*store, cursor(*store))).collect()
    }

    /// Store 1 has changes in `c-f`, store 2 in `d-m` and `x-`, and store 3 none. Store 4 fails.
    fn located(stores: &[u64], older: &Cursors, marked: &Cursors) -> String {
        let ask = async |store, cursor: Option<JournalCursor>| {
            assert!(cursor.is_none_or(|it| Some(&it) == older.get(&store)));
            assert_ne!(older.get(&store), marked.get(&store), "it has missed the mark");
            let ranges: &[_] = match (store, cursor) {
                (4, _) => return None,
                (_, None) => &[("", "k"), ("k", "")],
                (1, _) => &[("c", "f")],
                (2, _) => &[("d", "m"), ("x", "")],
                _ => &[],
            };
            let scope = |&(start, end)| ChangeScope::of_range(Bytes::from(start), Bytes::from(end));
            Some(LocateResponse { scopes: ranges.iter().map(scope).collect() })
        };
        let scopes = locate(stores, older, marked, ask).now_or_never().unwrap();
        let scopes: Vec<_> = scopes.iter().map(|it| [&it.start[..], &it.end].join(&b'-')).collect();
        String::from_utf8(scopes.join(&b' ')).unwrap()
    }

    #[test]
    fn only_keys_that_some_store_names_are_read_and_each_once() {
        let steady = |stores| located(stores, &cursors(stores, 1), &cursors(stores, 2));
        assert_eq!(steady(&[3]), "");
        assert_eq!(steady(&[1, 2, 3]), "c-d d-f f-m x-");
        assert_eq!(steady(&[1, 4]), "-c c-f f-");
    }

    #[test]
    fn all_keys_are_read_unless_every_store_answers_from_its_cursor() {
        let both = cursors(&[1, 3], 1);
        let mut one_missed = both.clone();
        one_missed.insert(1, JournalCursor { store_id: 1, run: 7, generation: 2 });
        assert_eq!(located(&[1, 3], &both, &one_missed), "-k k-");
        assert_eq!(located(&[1, 3], &both, &both), "-");
        // A store has left, has joined before or after the marks, or has replaced another.
        assert_eq!(located(&[1], &both, &cursors(&[1], 2)), "-k k-");
        assert_eq!(located(&[1, 2, 3], &both, &cursors(&[1, 2, 3], 2)), "-k k-");
        assert_eq!(located(&[1, 2, 3], &both, &cursors(&[1, 3], 2)), "-k k-");
        assert_eq!(located(&[1, 2], &both, &cursors(&[1, 2], 2)), "-k k-");
    }
}
