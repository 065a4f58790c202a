//! Replicas of different ages, with damage, and with gaps between them.

use quorate_engine::{Batch, Durability, Engine, KeyBounds, MemoryEngine, Visitor};
use quorate_raft::{Index, Term};

use super::*;

/// A replica's raw keys `a` to `f` with one value. A scan fails at the key `bad`.
#[derive(Debug)]
struct Rows {
    view: Arc<dyn View>,
    bad: &'static str,
}

impl View for Rows {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.view.get(table, key)
    }

    fn scan(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        let mut is_bad = false;
        self.view.scan(table, range, direction, &mut |key, value| {
            is_bad = key == self.bad.as_bytes();
            if is_bad { ControlFlow::Break(()) } else { visit(key, value) }
        })?;
        let damage = Error::Corrupt { location: "file".into(), offset: 0, what: "bad".into() };
        if is_bad { Err(damage) } else { Ok(()) }
    }
}

/// Store, range, version, applied index (also the value), and the damaged key.
type Replica = (u32, [&'static str; 2], u64, u8, &'static str);

/// The pairs, and the reports without placement's.
fn assemble(replicas: &[Replica]) -> (String, Vec<String>) {
    let bootstrapped = RegionDescriptor::bootstrap(&[1, 2, 3].map(StoreId).into(), &[]).remove(1);
    let parts = |(_, [start, end], version, applied, bad): &Replica| {
        let mut region =
            RegionDescriptor { start: (*start).into(), end: (*end).into(), ..bootstrapped.clone() };
        region.epoch.version = *version;
        let mut engine = MemoryEngine::new();
        let mut batch = Batch::new();
        for key in b'a'..=b'f' {
            batch.put(Table("raw1_default"), [key], [0, b'0' + applied]);
        }
        engine.commit(batch, Durability::Relaxed).unwrap();
        (region, Arc::new(Rows { view: engine.view().unwrap(), bad }) as Arc<dyn View>)
    };
    let parts: Vec<_> = replicas.iter().map(parts).collect();
    let candidates = replicas.iter().zip(&parts).map(|(replica, (region, view))| Candidate {
        store: StoreId(replica.0),
        has_log: true,
        region,
        applied: EntryId { term: Term(1), index: Index(replica.3.into()) },
        view: Some(view),
    });
    let regions = StoppedRegions::of(candidates.collect());
    let mut pairs = Vec::new();
    let read = regions.read(|state| {
        state.visit_raw(false, "", &mut |key, value, _| {
            pairs.extend([&key[..], &value].concat());
            Ok::<_, Error>(())
        })
    });
    read.unwrap();
    let reports = regions.reports.iter().filter(|report| report.span.is_some());
    (String::from_utf8(pairs).unwrap(), reports.map(ToString::to_string).collect())
}

#[test]
fn higher_version_and_then_later_entry_wins() {
    let (pairs, reports) = assemble(&[
        (1, ["", ""], 1, 8, ""),
        (2, ["", "c"], 2, 1, ""),
        (2, ["c", ""], 2, 9, ""),
        (3, ["", "c"], 2, 2, ""),
    ]);
    assert_eq!((pairs.as_str(), reports), ("a2b2c9d9e9f9", vec![]));
}

#[test]
fn replicas_that_are_damaged_in_different_places_make_a_whole_one() {
    let (pairs, reports) = assemble(&[(1, ["", ""], 1, 5, "b"), (2, ["", ""], 1, 5, "e")]);
    assert_eq!((pairs.as_str(), reports), ("a5b5c5d5e5f5", vec![]));
}

#[test]
fn missing_damaged_outdated_and_unconfirmed_ranges_are_named() {
    let (pairs, reports) = assemble(&[
        (1, ["b", "c"], 1, 5, "b"),
        (2, ["b", "c"], 1, 5, "b"),
        (1, ["c", "d"], 1, 5, "c"),
        (2, ["c", "d"], 1, 4, ""),
        (1, ["d", "e"], 1, 5, ""),
        (1, ["e", ""], 1, 5, ""),
    ]);
    assert_eq!(pairs, "c4d5e5f5");
    let expected = [
        "the start to \"b\" is missing",
        "\"b\" to \"c\" is damaged",
        "\"c\" to \"d\" lacks its latest writes",
        "\"d\" to the end may lack its latest writes: also give store 2 or 3",
    ];
    assert_eq!(reports.len(), expected.len(), "{reports:?}");
    assert!(
        reports.iter().zip(expected).all(|(report, part)| report.contains(part)),
        "{reports:?}"
    );
}

#[test]
fn keyspaces_with_keys_keep_their_ids_without_placement() {
    let region = RegionDescriptor::bootstrap(&[StoreId(1)].into(), &[]).remove(1);
    let mut rows = quorate_engine::Staged::new(MemoryEngine::new().view().unwrap());
    rows.put(Table("raw2_default"), quorate_tikv_txn::memcomparable::encode(b"r\0\0\x02k"), [0]);
    let view: Arc<dyn View> = Arc::new(rows);
    let regions = StoppedRegions::of(vec![Candidate {
        store: StoreId(1),
        has_log: true,
        region: &region,
        applied: EntryId { term: Term(1), index: Index(1) },
        view: Some(&view),
    }]);
    let keyspaces = regions.keyspaces(regions.highest_used().unwrap()).unwrap();
    let names: Vec<_> = keyspaces.iter().map(|it| (it.id, it.name.as_str())).collect();
    assert_eq!(names, [(1, "recovered-1"), (2, "recovered-2")]);
}
