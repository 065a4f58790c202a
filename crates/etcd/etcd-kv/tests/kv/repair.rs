//! Damaged ranges that are replaced by the rows of a store at another entry, and with another
//! purge.

use std::{ops::ControlFlow, path::PathBuf, sync::Arc};

use bytes::Bytes;
use quorate_engine::{ALL_KEYS, Direction, Durability, Table};
use quorate_etcd_kv::{
    Applied, Budget, Command, Committed, Error, Reader, Store, StoreLimits, TABLES,
    VERSIONED_TABLES,
    repair::{NoRows, Patched, ROWS_PAGE_BYTES, Row, Rows, RowsRequest},
};
use quorate_etcd_proto::etcdserverpb as pb;
use quorate_lsm::{Lsm, LsmConfig};
use quorate_vfs::{MemoryVfs, Vfs};

/// A store on table files, and the log that it follows.
struct Replica {
    vfs: Arc<MemoryVfs>,
    store: Store,
}

fn engine(vfs: &Arc<MemoryVfs>) -> Box<Lsm> {
    let config = LsmConfig { versioned: &VERSIONED_TABLES, ..LsmConfig::tiny() };
    Box::new(Lsm::open(Arc::clone(vfs) as Arc<dyn Vfs>, "/state".as_ref(), config).unwrap())
}

impl Replica {
    fn at(log: &[Bytes], index: usize) -> Self {
        let vfs = Arc::new(MemoryVfs::new());
        let mut replica = Self { store: Store::open(engine(&vfs)).unwrap(), vfs };
        assert!(replica.apply(log, index));
        replica
    }

    fn applied(&self) -> usize {
        self.store.applied().index.try_into().unwrap()
    }

    /// Applies entries up to `index`. Returns false if damage stalls it before.
    fn apply(&mut self, log: &[Bytes], index: usize) -> bool {
        while self.applied() < index.min(log.len()) {
            let before = self.store.reader();
            let command = Some(&*log[self.applied()]);
            let index = before.applied().index + 1;
            let entry = Committed { index, term: 1, command, reply_bytes_max: 0 };
            if !self.survive(&before, |store| store.apply(&[entry], Durability::Relaxed)) {
                return false;
            }
        }
        true
    }

    fn survive<T>(
        &mut self,
        before: &Reader,
        step: impl FnOnce(&mut Store) -> Result<T, Error>,
    ) -> bool {
        let Err(error) = step(&mut self.store) else { return true };
        assert!(error.is_damage(), "{error:?}");
        self.store.rewind(before);
        false
    }

    /// Returns false if it meets damage.
    fn purge(&mut self, steps: usize) -> bool {
        (0..steps).all(|_| {
            let before = self.store.reader();
            self.survive(&before, |store| store.purge_within(&mut Budget::new(60)))
        })
    }

    fn tables(&self) -> Vec<(PathBuf, u64)> {
        let is_table = |path: &PathBuf| path.extension().is_some_and(|it| it == "table");
        self.vfs.files().into_iter().filter(|(path, _)| is_table(path)).collect()
    }

    /// Restarts after `spoil` has had the files.
    fn restart(mut self, spoil: impl FnOnce(&Self)) -> Self {
        self.store.checkpoint().unwrap();
        spoil(&self);
        let Self { vfs, store } = self;
        drop(store);
        Self { store: Store::open_beside_damage(engine(&vfs), Applied::default()).unwrap(), vfs }
    }

    /// Damages each block that has these bytes, and finds that.
    fn spoil(mut self, bytes: &[u8]) -> Self {
        // With one sorted run, a scan gets as far as that block.
        self.store.checkpoint().unwrap();
        self.store.begin_full_file_compaction();
        while let Some(step) = self.store.next_file_compaction().unwrap() {
            step();
            self.store.end_file_compaction().unwrap();
        }
        let spoilt = self.restart(|replica| {
            for (path, _) in replica.tables() {
                let content = replica.vfs.content(&path).unwrap();
                let at = content.windows(bytes.len()).position(|it| it == bytes);
                if let Some(at) = at {
                    replica.vfs.flip(&path, at as u64, 1);
                }
            }
        });
        assert!(spoilt.has_damage());
        spoilt
    }

    fn rows(&self, table: Table) -> Option<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut rows = Vec::new();
        let scan =
            self.store.reader().view().scan(table, ALL_KEYS, Direction::Forward, &mut |k, v| {
                rows.push((k.to_vec(), v.to_vec()));
                ControlFlow::Continue(())
            });
        scan.ok().map(|()| rows)
    }

    /// Reads all, so that damage is found.
    fn has_damage(&self) -> bool {
        for table in TABLES {
            drop(self.rows(table));
        }
        self.store.reader().damage().is_some()
    }

    fn request(&mut self) -> RowsRequest {
        self.store.request_rows().swap_remove(0)
    }

    /// Takes pages from `source` until it has no more. Returns their number.
    fn fetch(&mut self, source: &Self) -> usize {
        let mut pages = 0;
        let answer = |request| Some((source.store.reader().rows(&request).ok()?, request));
        while let Some((page, request)) = self.store.request_rows().into_iter().find_map(answer) {
            assert!(page.is_page());
            assert_eq!(self.store.patch(&request, &page, 0).unwrap(), Patched::Done);
            pages += 1;
        }
        pages
    }

    fn assert_equals(&mut self, other: &mut Self, case: u64) {
        assert_eq!(
            self.store.reader().hash().unwrap(),
            other.store.reader().hash().unwrap(),
            "{case}"
        );
        for replica in [&mut *self, &mut *other] {
            while replica.store.purge_within(&mut Budget::new(200)).unwrap() {}
        }
        for table in TABLES {
            assert!(self.rows(table) == other.rows(table), "{} differs in case {case}", table.0);
        }
    }
}

fn put(key: &str, value: impl Into<Bytes>) -> Bytes {
    let key = Bytes::copy_from_slice(key.as_bytes());
    Command::Put(pb::PutRequest { key, value: value.into(), ..Default::default() }).encode()
}

fn compact(revision: i64) -> Bytes {
    Command::Compaction(pb::CompactionRequest { revision, physical: false }).encode()
}

/// Few keys with many versions, deletions, leases and compactions.
fn random_log(random: &mut fastrand::Rng) -> Vec<Bytes> {
    let mut model = Store::open(Box::new(quorate_engine::MemoryEngine::new())).unwrap();
    let keys = random.u8(2..30);
    let entry = |index| {
        let key = Bytes::from(vec![b'k', random.u8(0..2), random.u8(0..keys)]);
        let lease = random.i64(1..6);
        let command = match random.u8(0..40) {
            0 => compact(model.revision() - random.i64(0..12)),
            1..4 => Command::LeaseGrant(pb::LeaseGrantRequest { id: lease, ttl: 9 }).encode(),
            4 => Command::LeaseRevoke(pb::LeaseRevokeRequest { id: lease }).encode(),
            5..14 => {
                Command::DeleteRange(pb::DeleteRangeRequest { key, ..Default::default() }).encode()
            }
            kind => {
                let value = vec![kind; random.usize(0..40)].into();
                let lease = if kind < 24 { lease } else { 0 };
                Command::Put(pb::PutRequest { key, value, lease, ..Default::default() }).encode()
            }
        };
        let entry = Committed { index, term: 1, command: Some(&command), reply_bytes_max: 0 };
        model.apply(&[entry], Durability::Relaxed).unwrap();
        command
    };
    (1..=400).map(entry).collect()
}

/// Applies some entries, and purges a little, a lot or not at all.
fn advance(replica: &mut Replica, log: &[Bytes], random: &mut fastrand::Rng, entries_max: usize) {
    if !replica.store.reader().is_incomplete() {
        replica.apply(log, replica.applied() + random.usize(0..=entries_max));
        replica.purge([0, 0, 1, 3, 10, 80][random.usize(0..6)]);
    }
}

/// Repairs while both stores move on at their own pace.
fn repair(own: &mut Replica, peer: &mut Replica, log: &[Bytes], random: &mut fastrand::Rng) {
    let mut failures = 0;
    while own.has_damage() {
        // The peer has left a stalled store behind, where a member would ask for a snapshot.
        if failures > 8 {
            assert!(failures < 40, "no progress");
            *peer = Replica::at(log, own.applied());
        } else {
            advance(peer, log, random, 6);
        }
        let requests = own.store.request_rows();
        let request = &requests[random.usize(0..requests.len())];
        let page = if random.u8(0..8) == 0 {
            own.store.reader().own_rows(request)
        } else {
            peer.store.reader().rows(request)
        };
        advance(own, log, random, 6);
        failures += 1;
        match page.map(|page| own.store.patch(request, &page, 0)) {
            Ok(Ok(Patched::Done)) => failures = 0,
            Ok(Ok(Patched::Refused(why))) => panic!("{why}"),
            Ok(Err(error)) => assert!(error.is_damage()),
            Ok(Ok(_)) | Err(_) => {}
        }
        own.store.complete().unwrap();
    }
}

/// Flips a few bits, but none beside the record of the applied entry, which no rows repair.
fn flip_some(replica: &Replica, random: &mut fastrand::Rng) {
    let has_state = |path| replica.vfs.content(path).unwrap().windows(4).any(|it| it == b"tate");
    let tables = replica.tables();
    let tables: Vec<_> = tables.iter().filter(|(path, _)| !has_state(path)).collect();
    for _ in 0..random.usize(1..5).min(tables.len()) {
        let (path, bytes) = tables[random.usize(0..tables.len())];
        replica.vfs.flip(path, random.u64(0..*bytes), 1 << random.u8(0..8));
    }
}

#[test]
fn repaired_store_equals_one_that_was_never_damaged() {
    for seed in 0..quorate_test_support::cases(60, 2_000) {
        let random = &mut fastrand::Rng::with_seed(seed);
        let log = random_log(random);
        let mut own = Replica::at(&log, 20);
        let mut peer = Replica::at(&log, 0);
        for _ in 0..3 {
            (0..4).for_each(|_| advance(&mut own, &log, random, 40));
            repair(&mut own, &mut peer, &log, random);
            peer.apply(&log, (own.applied() + random.usize(0..10)).saturating_sub(5));
            own = own.restart(|replica| flip_some(replica, random));
            repair(&mut own, &mut peer, &log, random);
        }
        // A scan reads no filter, so only these steps may find a bad one.
        while !(own.apply(&log, log.len()) && own.store.reader().hash().is_ok() && own.purge(500)) {
            repair(&mut own, &mut peer, &log, random);
        }
        own.assert_equals(&mut Replica::at(&log, log.len()), seed);
    }
}

/// Sixty keys, each with a value of its own.
fn plain_log() -> Vec<Bytes> {
    (0..60).map(|nth| put(&format!("key{nth:02}"), format!("<value {nth}> {:40}", ""))).collect()
}

#[test]
fn stalled_store_takes_rows_of_a_later_state_until_that_is_purged() {
    let mut log = plain_log();
    log.extend([put("key30", "new"), put("key30", "newer"), compact(63)]);
    let mut own = Replica::at(&log, 60).spoil(b"30\0\0");
    assert!(!own.apply(&log, 63));
    let mut peer = Replica::at(&log, 63);
    let request = own.request();
    let page = peer.store.reader().rows(&request).unwrap();
    peer.purge(1);
    for table in TABLES {
        let all = RowsRequest { table: table.0.into(), ..RowsRequest::default() };
        let is_refused = peer.store.reader().rows(&all) == Err(NoRows::Purged);
        assert_eq!(is_refused, ["rev", "idx"].contains(&table.0), "{}", table.0);
    }
    assert_eq!(peer.store.reader().rows(&request), Err(NoRows::Purged));
    assert_eq!(own.store.patch(&request, &page, 0).unwrap(), Patched::Done);
    own.fetch(&Replica::at(&log, 62));
    own.assert_equals(&mut Replica::at(&log, 60), 0);
}

#[test]
fn page_is_outdated_once_the_own_purge_has_passed_its_request() {
    let mut log = plain_log();
    log.extend([put("key01", "new"), compact(3)]);
    let mut own = Replica::at(&log, 61).spoil(b"<value 50>");
    let request = own.request();
    let page = Replica::at(&log, 61).store.reader().rows(&request).unwrap();
    assert!(own.apply(&log, 62) && own.purge(1));
    assert_eq!(own.store.patch(&request, &page, 0).unwrap(), Patched::Outdated);
}

#[test]
fn range_comes_from_two_peers_that_each_lack_a_part() {
    let log = plain_log();
    let mut own = Replica::at(&log, 60).restart(|replica| {
        let has_value = |path: &PathBuf| {
            replica.vfs.content(path).unwrap().windows(10).any(|it| it == b"<value 25>")
        };
        let mut tables = replica.tables().into_iter().map(|(path, _)| path);
        replica.vfs.put(&tables.find(has_value).unwrap(), b"");
    });
    assert!(own.has_damage());
    assert!(own.fetch(&Replica::at(&log, 60).spoil(b"<value 25>")) > 0);
    assert!(own.has_damage());
    assert_eq!(own.fetch(&Replica::at(&log, 60).spoil(b"<value 20>")), 1);
    own.assert_equals(&mut Replica::at(&log, 60), 0);
}

#[test]
fn page_that_does_not_fit_changes_nothing() {
    let log = plain_log();
    let mut own = Replica::at(&log, 60).spoil(b"<value 20>");
    let request = own.request();
    let good = Replica::at(&log, 60).store.reader().rows(&request).unwrap();
    let mut other_log = log.clone();
    other_log[20] = put("key20", "another history");
    let foreign = Replica::at(&other_log, 60).store.reader().rows(&request).unwrap();
    other_log[20] = put("another key", "");
    let unknown = Replica::at(&other_log, 60).store.reader().rows(&request).unwrap();
    let twice = [&good.rows[..], &good.rows].concat();
    let outside = vec![Row { key: "\u{7f}".into(), value: Bytes::new() }];
    for page in [
        foreign,
        unknown,
        Rows { start: Vec::new(), ..good.clone() },
        Rows { end: None, ..good.clone() },
        Rows { end: Some(good.start.clone()), rows: Vec::new(), ..good.clone() },
        Rows { rows: twice, ..good.clone() },
        Rows { rows: outside, ..good.clone() },
        Rows { revision: good.revision + 1, ..good.clone() },
        Rows { applied_index: 61, revision: good.revision - 1, ..good.clone() },
        Rows { applied_index: 10, revision: 11, ..good.clone() },
    ] {
        assert!(matches!(own.store.patch(&request, &page, 0).unwrap(), Patched::Refused(_)));
    }
    let standbys = Rows { applied_index: 61, may_rewrite_history: true, ..good.clone() };
    assert_eq!(own.store.patch(&request, &standbys, 0).unwrap(), Patched::Early);
    let earlier = RowsRequest { applied_index: 59, ..request.clone() };
    assert_eq!(own.store.patch(&earlier, &good, 0).unwrap(), Patched::Outdated);
    assert!(own.has_damage());
    assert_eq!(own.store.patch(&request, &good, 0).unwrap(), Patched::Done);
    assert!(!own.has_damage());
}

#[test]
fn page_of_rows_is_bounded() {
    let log: Vec<_> = (0..5).map(|_| put("key", vec![7; ROWS_PAGE_BYTES / 2])).collect();
    let request = RowsRequest { table: "rev".into(), ..RowsRequest::default() };
    let mut page = Replica::at(&log, 5).store.reader().rows(&request).unwrap();
    assert!(page.rows.len() == 2 && page.end.is_some() && page.is_page());
    page.rows.push(Row::default());
    assert!(!page.is_page());
}

/// A store with sixty keys under a lease and a bad block among the last, that deletes in parts.
fn before_large_deletion(deletion: &Command) -> (Replica, Vec<Bytes>) {
    let mut log = vec![Command::LeaseGrant(pb::LeaseGrantRequest { id: 1, ttl: 9 }).encode()];
    log.extend((0..60).map(|nth| {
        let key = format!("key{nth:02}").into();
        Command::Put(pb::PutRequest { key, lease: 1, ..Default::default() }).encode()
    }));
    log.push(deletion.encode());
    let Replica { vfs, store } = Replica::at(&log, 61).spoil(b"50\0\0");
    let limits = StoreLimits { deletion_part_bytes: 200, ..StoreLimits::default() };
    (Replica { vfs, store: store.with_limits(limits) }, log)
}

#[test]
fn large_range_is_read_before_its_first_part_is_deleted() {
    let all = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    let (mut own, log) = before_large_deletion(&Command::DeleteRange(all));
    assert!(!own.apply(&log, 62) && !own.store.needs_snapshot());
    own.fetch(&Replica::at(&log, 62));
    assert!(own.apply(&log, 62));
    own.assert_equals(&mut Replica::at(&log, 62), 0);
}

#[test]
fn revocation_that_fails_between_its_parts_stays_unseen() {
    let revoke = Command::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 });
    let (mut own, log) = before_large_deletion(&revoke);
    let history = own.rows(Table("rev"));
    let request = own.request();
    assert!(!own.apply(&log, 62) && own.store.needs_snapshot());
    own.store.end_file_compaction().unwrap();
    assert_eq!(own.rows(Table("rev")), history);
    let page = Replica::at(&log, 61).store.reader().rows(&request).unwrap();
    assert_eq!(own.store.patch(&request, &page, 0).unwrap(), Patched::Outdated);
}
