//! A seeded workload that drives an engine and a naive model side by side.

use std::{
    collections::BTreeMap,
    ops::{Bound, ControlFlow, RangeBounds},
    path::Path,
    sync::Arc,
};

use fastrand::Rng;
use quorate_engine::{
    ALL_KEYS, Advance, Batch, Direction, Durability, Engine, Error, Flush, KeyBounds, Table,
    VERSION_BYTES, View,
};
use quorate_lsm::{IngestFiles, Lsm, LsmConfig, LsmMonitor, TableRange};
use quorate_vfs::{MemoryVfs, Vfs};

pub(crate) const TABLES: [Table; 3] = [Table("data"), Table("history"), Table("meta")];
pub(crate) const DATA: Table = TABLES[0];

pub(crate) type Model = BTreeMap<(Table, Vec<u8>), Vec<u8>>;

pub(crate) fn dir() -> &'static Path {
    Path::new("/lsm")
}

pub(crate) fn open(vfs: &MemoryVfs) -> Result<Lsm, Error> {
    Lsm::open(Arc::new(vfs.clone()), dir(), LsmConfig::tiny())
}

pub(crate) fn monitored(vfs: &MemoryVfs) -> (Lsm, LsmMonitor) {
    let config = LsmConfig::tiny();
    (Lsm::open(Arc::new(vfs.clone()), dir(), config.clone()).unwrap(), config.monitor)
}

/// Runs compaction until none is due.
pub(crate) fn compact_until_idle(engine: &mut Lsm) {
    for _ in 0..10_000 {
        let Some(job) = engine.next_compaction().unwrap() else { return };
        job();
    }
    panic!("compaction does not end: {:?}", engine.levels());
}

pub(crate) fn content(view: &dyn View) -> Result<Model, Error> {
    let mut found = Model::new();
    for table in TABLES {
        view.scan(table, ALL_KEYS, Direction::Forward, &mut |key, value| {
            assert!(found.insert((table, key.to_vec()), value.to_vec()).is_none());
            ControlFlow::Continue(())
        })?;
    }
    Ok(found)
}

pub(crate) fn contains(range: &TableRange, table: Table, key: &[u8]) -> bool {
    range.table == table && *range.start <= *key && range.end.as_deref().is_none_or(|end| key < end)
}

/// Short keys that are prefixes of each other, and long ones that differ late.
pub(crate) fn key(rng: &mut Rng) -> Vec<u8> {
    let prefix: &[u8] = if rng.u8(..10) == 0 {
        // Around and above the length at which bounds are shortened.
        [&[1; 30][..], &[b'a'; 150], &[0xff; 31]][rng.usize(..3)]
    } else {
        [&b""[..], b"\x01", b"/registry/pods/default/"][rng.usize(..3)]
    };
    let tail = (0..rng.usize(..6)).map(|_| [0, 1, b'a', 0xff][rng.usize(..4)]);
    prefix.iter().copied().chain(tail).collect()
}

fn value(rng: &mut Rng) -> Vec<u8> {
    let bytes = if rng.u8(..40) == 0 { rng.usize(..700) } else { rng.usize(..30) };
    if rng.bool() { vec![rng.u8(..); bytes] } else { noise(rng, bytes) }
}

/// The size of etcd's largest request.
const LARGEST_BYTES: usize = 3 << 19;

/// A write with a key or a value of the largest size. The keys repeat, and some differ only at
/// their end. The values compress, do not, or both in turn.
fn largest_write(rng: &mut Rng, nth: u64) -> (Vec<u8>, Option<Vec<u8>>) {
    let long = vec![0; LARGEST_BYTES];
    let tag = [rng.u8(..2)];
    match nth % 6 {
        0 | 3 => ([b"a", &long[..], &tag].concat(), Some(value(rng))),
        1 => (tag.into(), Some(long)),
        2 => ([&tag, &long[..]].concat(), Some([noise(rng, 70_000), long].concat())),
        4 => (tag.into(), Some(noise(rng, LARGEST_BYTES))),
        _ => ([b"a", &long[..], &tag].concat(), None),
    }
}

/// Bytes that do not compress.
pub(crate) fn noise(rng: &mut Rng, bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    rng.fill(&mut noise);
    noise
}

/// Compares some gets and scans with `model`.
pub(crate) fn probe(view: &dyn View, model: &Model, rng: &mut Rng) -> Result<(), Error> {
    let table = TABLES[rng.usize(..2)];
    let pairs = || model.iter().filter(|it| it.0.0 == table).map(|((_, key), value)| (key, value));
    let stored: Vec<_> = pairs().map(|(key, _)| key).collect();
    let some_key = |rng: &mut Rng| match rng.choice(&stored) {
        Some(stored) if rng.bool() => (*stored).clone(),
        Some(_) | None => key(rng),
    };
    for _ in 0..4 {
        let key = some_key(rng);
        let found = view.get(table, &key)?;
        assert_eq!(found.as_deref(), model.get(&(table, key)).map(Vec::as_slice));
    }
    let mut apart = rng.clone();
    let neighbours = stored.iter().skip(apart.usize(..=stored.len())).take(12);
    let mut keys: Vec<_> = neighbours.map(|key| (*key).clone()).collect();
    keys.extend((0..6).map(|_| some_key(&mut apart)));
    keys.sort();
    view.prefetch(table, &mut keys.iter().cloned());
    let found = view.get_sorted(table, &keys.iter().map(Vec::as_slice).collect::<Vec<_>>())?;
    let expected = keys.into_iter().map(|key| model.get(&(table, key)).map(Vec::as_slice));
    assert!(found.iter().map(Option::as_deref).eq(expected));
    let mut low = some_key(rng);
    let mut high = some_key(rng);
    if low > high && rng.u8(..8) > 0 {
        std::mem::swap(&mut low, &mut high);
    }
    let [low, high] = [&low[..], &high[..]]
        .map(|key| [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded][rng.usize(..3)]);
    let within = pairs().filter(|(key, _)| RangeBounds::<[u8]>::contains(&(low, high), &key[..]));
    let mut expected: Vec<_> = within.collect();
    probe_seeks(view, table, (low, high), &expected, &mut apart)?;
    let mut once = expected.iter().map(|it| (&it.0[..], &it.1[..]));
    view.scan_once(table, (low, high), &mut |key, value| {
        assert_eq!(Some((key, value)), once.next());
        ControlFlow::Continue(())
    })?;
    assert_eq!(once.next(), None);
    let direction = if rng.bool() { Direction::Forward } else { Direction::Reverse };
    if direction == Direction::Reverse {
        expected.reverse();
    }
    let limit = rng.usize(1..100);
    let mut seen = 0;
    view.scan(table, (low, high), direction, &mut |key, value| {
        assert_eq!(Some((key, value)), expected.get(seen).map(|it| (&it.0[..], &it.1[..])));
        seen += 1;
        if seen == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    assert_eq!(seen, expected.len().min(limit));
    Ok(())
}

/// Compares a scan that seeks near and far, to stored keys and between them, with `expected`.
fn probe_seeks(
    view: &dyn View,
    table: Table,
    range: KeyBounds<'_>,
    mut expected: &[(&Vec<u8>, &Vec<u8>)],
    rng: &mut Rng,
) -> Result<(), Error> {
    let mut least = Vec::new();
    // The keys that the scan may leave out begin with this.
    let mut stem = None::<Vec<u8>>;
    let pass_stem =
        |expected: &mut &[(&Vec<u8>, &Vec<u8>)], stem: Option<&[u8]>, next: Option<&[u8]>| {
            let is_left_out = |key: &[u8]| {
                stem.is_some_and(|stem| key.starts_with(stem)) && next.is_none_or(|next| key < next)
            };
            *expected = &expected[expected.iter().take_while(|it| is_left_out(it.0)).count()..];
        };
    view.scan_seeking(table, range, &mut |key, value, target| {
        assert!(key >= least.as_slice(), "a removal below the target was visited");
        pass_stem(&mut expected, stem.take().as_deref(), Some(key));
        if let Some(value) = value {
            let next = expected.split_off_first().map(|it| (&it.0[..], &it.1[..]));
            assert_eq!(Some((key, value)), next);
        }
        if rng.u8(..if key.len() > VERSION_BYTES { 3 } else { 40 }) == 0 {
            stem = Some(key[..key.len().saturating_sub(VERSION_BYTES)].to_vec());
            return Advance::NextStem;
        }
        let distance = [2, 10, 60][rng.usize(..3)];
        *target = match expected.get(rng.usize(..distance)) {
            _ if rng.u8(..3) == 0 => return Advance::Next,
            Some((stored, _)) => [stored, &[0, 1][..rng.usize(..3)]].concat(),
            None => [key, &[0xff]].concat(),
        };
        expected = &expected[expected.partition_point(|it| it.0 < &*target)..];
        least.clone_from(target);
        Advance::Seek
    })?;
    pass_stem(&mut expected, stem.as_deref(), None);
    assert!(expected.is_empty());
    Ok(())
}

pub(crate) struct Workload {
    pub(crate) rng: Rng,
    pub(crate) engine: Lsm,
    pub(crate) model: Model,
    /// Jobs that are handed out and have not run.
    pub(crate) jobs: Vec<Flush>,
    /// The number of commits and replacements begun; the table `meta` stores it.
    pub(crate) commits: u64,
    /// The number of them that the engine has reported as durable.
    pub(crate) durable: u64,
    /// The number that the last flush covers.
    flushing: u64,
    /// The model after each of them, if that is wanted.
    pub(crate) history: Option<Vec<Model>>,
    /// The commit with which format 2 begins.
    pub(crate) upgrade_at: u64,
    /// Whether each batch has a key or a value of the largest size.
    pub(crate) has_largest: bool,
    /// The live keys of the table `history`, which is a queue.
    queue: std::ops::Range<u32>,
}

impl Workload {
    pub(crate) fn new(engine: Lsm, seed: u64) -> Self {
        Self {
            rng: Rng::with_seed(seed),
            engine,
            model: Model::new(),
            jobs: Vec::new(),
            commits: 0,
            durable: 0,
            flushing: 0,
            history: None,
            upgrade_at: if seed % 2 == 1 { 4 * seed } else { 100 * seed },
            has_largest: false,
            queue: 0..0,
        }
    }

    pub(crate) fn step(&mut self) -> Result<(), Error> {
        match self.rng.u8(..100) {
            0..4 => self.replace_as(Durability::Relaxed)?,
            4..15 => {
                let batch = self.batch();
                self.engine.commit_nowait(batch)?;
            }
            15..45 => self.commit(Durability::Relaxed)?,
            45..48 => self.commit(Durability::Durable)?,
            48 => self.replace()?,
            49..60 if self.engine.wants_flush() || self.rng.u8(..4) == 0 => {
                self.jobs.push(self.engine.begin_flush()?);
                self.flushing = self.commits;
            }
            49..78 => self.jobs.extend(self.engine.next_compaction()?),
            _ if self.jobs.is_empty() => {}
            _ => self.jobs.swap_remove(self.rng.usize(..self.jobs.len()))(),
        }
        if self.rng.bool() && self.engine.end_flush()? {
            self.durable = self.durable.max(self.flushing);
        }
        Ok(())
    }

    pub(crate) fn commit(&mut self, durability: Durability) -> Result<(), Error> {
        let batch = self.batch();
        self.engine.commit(batch, durability)?;
        if durability == Durability::Durable {
            self.durable = self.commits;
        }
        Ok(())
    }

    /// One change of several memtables, with compactions between its parts.
    pub(crate) fn commit_in_parts(&mut self) -> Result<(), Error> {
        for _ in 0..24 {
            assert!(self.engine.begin_part());
            let outcome = self.commit(Durability::Relaxed);
            // No crash may leave this content.
            self.history.iter_mut().filter_map(|all| all.last_mut()).for_each(Model::clear);
            outcome?;
            self.engine.next_compaction()?.into_iter().for_each(|job| job());
        }
        self.commit(Durability::Relaxed)
    }

    pub(crate) fn replace(&mut self) -> Result<(), Error> {
        self.replace_as(Durability::Durable)
    }

    pub(crate) fn replace_as(&mut self, durability: Durability) -> Result<(), Error> {
        let clear: Vec<_> = (0..self.rng.usize(..4)).map(|_| self.range()).collect();
        let is_cleared = |table, key: &[u8]| clear.iter().any(|range| contains(range, table, key));
        let mut pairs = Model::new();
        for _ in 0..self.rng.usize(..300) {
            let key = key(&mut self.rng);
            if is_cleared(DATA, &key) {
                pairs.insert((DATA, key), value(&mut self.rng));
            }
        }
        let mut writer = self.engine.ingest_writer();
        for ((table, key), value) in &pairs {
            writer.put(*table, key, value)?;
        }
        let files = if pairs.is_empty() { IngestFiles::default() } else { writer.finish()? };
        self.model.retain(|(table, key), _| !is_cleared(*table, key));
        self.model.append(&mut pairs);
        let batch = self.batch();
        if durability == Durability::Relaxed {
            return self.engine.replace_nowait(&clear, files, batch);
        }
        self.engine.replace(&clear, files, batch)?;
        self.durable = self.commits;
        Ok(())
    }

    pub(crate) fn range(&mut self) -> TableRange {
        let rng = &mut self.rng;
        if rng.u8(..4) == 0 {
            let start = rng.u32(..=self.queue.end);
            let [start, end] = [start, start + rng.u32(..60)].map(|it| it.to_be_bytes().to_vec());
            return TableRange { table: TABLES[1], start, end: Some(end) };
        }
        let start = key(rng);
        let near = [&start[..start.len().saturating_sub(rng.usize(..3))], b"b"].concat();
        let end = (rng.u8(..12) > 0).then(|| if rng.u8(..4) == 0 { key(rng) } else { near });
        TableRange { table: DATA, start, end }
    }

    /// The next batch, which the model already has.
    fn batch(&mut self) -> Batch {
        let rng = &mut self.rng;
        let mut writes = Vec::new();
        for _ in 0..rng.usize(..14) {
            writes.push((DATA, key(rng), (rng.u8(..6) > 0).then(|| value(rng))));
        }
        for _ in 0..rng.usize(..6) {
            writes.push((TABLES[1], self.queue.end.to_be_bytes().to_vec(), Some(value(rng))));
            self.queue.end += 1;
        }
        if rng.u8(..30) == 0 {
            let gone = self.queue.by_ref().take(rng.usize(..100));
            writes.extend(gone.map(|number| (TABLES[1], number.to_be_bytes().to_vec(), None)));
        }
        if self.has_largest {
            let (key, value) = largest_write(rng, self.commits);
            writes.push((DATA, key, value));
        }
        if self.commits == self.upgrade_at {
            self.engine.upgrade_format();
        }
        self.commits += 1;
        writes.push((TABLES[2], b"commits".to_vec(), Some(self.commits.to_be_bytes().to_vec())));
        let mut batch = Batch::new();
        for (table, key, value) in writes {
            if let Some(value) = value {
                batch.put(table, &key, &value);
                self.model.insert((table, key), value);
            } else {
                batch.delete(table, &key);
                self.model.remove(&(table, key));
            }
        }
        if let Some(history) = &mut self.history {
            history.push(self.model.clone());
        }
        batch
    }

    /// Closes the engine and opens it again. The old engine's jobs stay around.
    pub(crate) fn reopen(mut self, vfs: Arc<dyn Vfs>) -> Self {
        self.commit(Durability::Durable).unwrap();
        drop(self.engine);
        self.engine = Lsm::open(vfs, dir(), LsmConfig::tiny()).unwrap();
        self
    }
}

pub(crate) fn number(number: u32) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

pub(crate) fn numbers(start: u32, end: u32) -> TableRange {
    TableRange { table: DATA, start: number(start), end: Some(number(end)) }
}

/// Puts or deletes these keys of the table `data` in small batches, and runs jobs as they are due.
pub(crate) fn write(engine: &mut Lsm, keys: impl IntoIterator<Item = u32>, value: Option<&[u8]>) {
    for keys in keys.into_iter().collect::<Vec<_>>().chunks(10) {
        let mut batch = Batch::new();
        for &key in keys {
            match value {
                Some(value) => batch.put(DATA, number(key), value),
                None => batch.delete(DATA, number(key)),
            }
        }
        engine.commit(batch, Durability::Relaxed).unwrap();
        if engine.wants_flush() {
            engine.begin_flush().unwrap()();
            compact_until_idle(engine);
        }
    }
    engine.commit(Batch::new(), Durability::Durable).unwrap();
    compact_until_idle(engine);
}

/// The numbers below `count` in a seeded order.
pub(crate) fn shuffled(count: u32) -> Vec<u32> {
    let mut keys: Vec<_> = (0..count).collect();
    Rng::with_seed(count.into()).shuffle(&mut keys);
    keys
}

/// The table files and their sizes.
pub(crate) fn table_files(vfs: &MemoryVfs) -> Vec<(std::path::PathBuf, u64)> {
    let mut files = vfs.files();
    files.retain(|(path, _)| path.extension().is_some_and(|extension| extension == "table"));
    files
}

pub(crate) fn table_bytes(vfs: &MemoryVfs) -> u64 {
    table_files(vfs).iter().map(|(_, bytes)| bytes).sum()
}

/// Whether the manifest has a base file.
pub(crate) fn has_base(vfs: &MemoryVfs) -> bool {
    vfs.files().iter().any(|(path, _)| path.extension() == Some("manifest".as_ref()))
}
