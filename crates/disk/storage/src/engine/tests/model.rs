//! Random commits, reads, crashes and restarts give what an engine in memory gives.

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Step {
    Commit { writes: Vec<(bool, u8, Option<u16>)>, durable: bool },
    Range { table: bool, low: Bound<u8>, high: Bound<u8>, reverse: bool },
    Crash { style: usize, seed: u64 },
    Reopen,
}

fn bound() -> impl Strategy<Value = Bound<u8>> {
    prop_oneof![Just(Unbounded), any::<u8>().prop_map(Included), any::<u8>().prop_map(Excluded),]
}

fn step() -> impl Strategy<Value = Step> {
    let write = (any::<bool>(), any::<u8>(), proptest::option::weighted(0.7, 0..6000_u16));
    prop_oneof![
        6 => (proptest::collection::vec(write, 0..40), proptest::bool::weighted(0.2))
            .prop_map(|(writes, durable)| Step::Commit { writes, durable }),
        3 => (any::<bool>(), bound(), bound(), any::<bool>())
            .prop_map(|(table, low, high, reverse)| Step::Range { table, low, high, reverse }),
        1 => (0..4_usize, any::<u64>()).prop_map(|(style, seed)| Step::Crash { style, seed }),
        1 => Just(Step::Reopen),
    ]
}

fn pick(table: bool) -> Table {
    if table { T } else { U }
}

/// The engine beside a model, and the model as it was at the last durable commit.
struct Pair {
    vfs: MemoryVfs,
    engine: Option<RedbEngine>,
    model: MemoryEngine,
    durable: MemoryEngine,
    views: Vec<(Arc<dyn View>, [Pairs; 2])>,
}

impl Pair {
    fn new() -> Self {
        let vfs = MemoryVfs::new();
        let engine = Some(open(&vfs).unwrap());
        let model = MemoryEngine::new();
        let durable = MemoryEngine::new();
        Self { vfs, engine, model, durable, views: Vec::new() }
    }

    fn engine(&mut self) -> &mut RedbEngine {
        self.engine.as_mut().unwrap()
    }

    fn step(&mut self, step: Step) {
        let is_flushed = !matches!(step, Step::Commit { durable: false, .. } | Step::Range { .. });
        match step {
            Step::Commit { writes, durable } => self.commit(&writes, durable),
            Step::Range { table, low, high, reverse } => self.range(table, low, high, reverse),
            Step::Crash { style, seed } => {
                self.views.clear();
                self.vfs.crash(CrashStyle::ALL[style], seed);
                self.engine = None;
                self.engine = Some(open(&self.vfs).unwrap());
                self.model = self.durable.clone();
            }
            Step::Reopen => {
                self.views.clear();
                self.engine = None;
                self.engine = Some(open(&self.vfs).unwrap());
                self.durable = self.model.clone();
            }
        }
        let view = self.engine().view().unwrap();
        let found = all(&*view).unwrap();
        assert_eq!(found, all(&*self.model.view().unwrap()).unwrap());
        let live: usize = found.iter().flatten().map(|(key, value)| key.len() + value.len()).sum();
        let in_use = self.engine().size_bytes().unwrap().in_use;
        assert!(in_use == live as u64 || (!is_flushed && in_use > live as u64), "{in_use} {live}");
        for (view, then) in &self.views {
            assert_eq!(&all(&**view).unwrap(), then, "a view changed");
        }
        self.views.push((view, found));
        self.views.drain(..self.views.len().saturating_sub(3));
    }

    fn commit(&mut self, writes: &[(bool, u8, Option<u16>)], durable: bool) {
        let mut batch = Batch::new();
        for (number, (table, key, value)) in writes.iter().enumerate() {
            match value {
                Some(bytes) => {
                    let value = vec![u8::try_from(number).unwrap(); usize::from(*bytes)];
                    batch.put(pick(*table), vec![*key], value);
                }
                None => batch.delete(pick(*table), vec![*key]),
            }
        }
        let durability = if durable { Durability::Durable } else { Durability::Relaxed };
        self.model.commit(batch.clone(), durability).unwrap();
        self.engine().commit(batch, durability).unwrap();
        if durable {
            self.durable = self.model.clone();
        }
    }

    fn range(&mut self, table: bool, low: Bound<u8>, high: Bound<u8>, reverse: bool) {
        let low = low.map(|key| [key]);
        let high = high.map(|key| [key]);
        let range = (low.as_ref().map(<[u8; 1]>::as_slice), high.as_ref().map(<[u8; 1]>::as_slice));
        let order = if reverse { Direction::Reverse } else { Direction::Forward };
        let expected = collect(&*self.model.view().unwrap(), pick(table), range, order).unwrap();
        let view = self.engine().view().unwrap();
        assert_eq!(collect(&*view, pick(table), range, order).unwrap(), expected);
        let right: BTreeMap<_, _> = expected.into_iter().collect();
        for (key, value) in &right {
            assert_eq!(view.get(pick(table), key).unwrap().as_ref(), Some(value));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, cases: cases(3, 24), ..ProptestConfig::default() })]

    #[test]
    fn any_history_equals_the_model(steps in proptest::collection::vec(step(), 1..30)) {
        let mut pair = Pair::new();
        for step in steps {
            pair.step(step);
        }
    }
}
