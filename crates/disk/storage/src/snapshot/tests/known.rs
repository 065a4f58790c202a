//! Snapshots for receivers that have an older state.

use quorate_test_support::cases;

use super::{
    super::{Base, Known, Pieces},
    *,
};

const PIECE_BYTES: u32 = 64;

/// The chunks of `new` for a receiver that has `base` and reports its pieces after the first chunk.
fn chunks_over(new: &Arc<dyn View>, base: &Base, chunk_bytes: usize) -> Vec<Chunk> {
    let mut writer = writer(new, chunk_bytes);
    let mut chunks: Vec<Chunk> = writer.next_chunk().unwrap().into_iter().collect();
    let mut known = Known::default();
    let mut pieces = Pieces::new(base.clone(), SALT, PIECE_BYTES);
    loop {
        let (names, is_last) = pieces.next_part().unwrap();
        assert!(known.add(&names));
        if is_last {
            break;
        }
    }
    writer.leave_out(known, PIECE_BYTES);
    while let Some(chunk) = writer.next_chunk().unwrap() {
        chunks.push(chunk);
    }
    chunks
}

/// Receives a delta snapshot.
fn receive(dir: &StateDir, chunks: &[Chunk]) -> Result<IncomingSnapshot, SnapshotError> {
    let mut incoming = dir.receive()?;
    incoming.allow_lacks();
    chunks.iter().try_for_each(|chunk| incoming.accept(&chunk.bytes).map(drop))?;
    Ok(incoming)
}

/// A snapshot of fewer tables.
#[test]
fn tables_that_a_snapshot_does_not_name_are_empty() {
    let vfs = MemoryVfs::new();
    let (dir, mut engine) = open(&vfs);
    engine.commit(fill(20), Durability::Durable).unwrap();
    let base = base(&engine);
    let mut writer = SnapshotWriter::new(base.view.clone(), vec![U], head(), 1_000, SALT);
    let mut chunks = Vec::new();
    while let Some(chunk) = writer.next_chunk().unwrap() {
        chunks.push(chunk);
    }
    let incoming = receive(&dir, &chunks).unwrap();
    assert!(dir.patch(&incoming, &base, (&mut engine, 1 << 20)).unwrap());
    let left = content(&*engine.view().unwrap());
    assert_eq!(left.keys().map(|(table, _)| *table).collect::<Vec<_>>(), [U.0]);
}

fn base(engine: &dyn Engine) -> Base {
    Base { view: engine.view().unwrap(), tables: vec![T, U] }
}

/// An engine in memory with these pairs.
fn view_of(content: &Content) -> Arc<dyn View> {
    let mut engine = MemoryEngine::new();
    engine.commit(batch(content), Durability::Relaxed).unwrap();
    engine.view().unwrap()
}

fn batch(content: &Content) -> Batch {
    let mut batch = Batch::new();
    for ((table, key), value) in content {
        batch.put(if *table == T.0 { T } else { U }, key.clone(), value.clone());
    }
    batch
}

fn sent_bytes(chunks: &[Chunk]) -> usize {
    chunks.iter().map(|chunk| chunk.bytes.len()).sum()
}

/// Some 4,000 pairs of 100 bytes, of which the `changed`th of each hundred has another value.
fn many(changed: Option<u32>) -> Content {
    let pair = |number: u32| {
        let is_changed = changed.is_some_and(|changed| number % 100 == changed);
        let value = vec![u8::from(is_changed); 96];
        ((T.0, Bytes::from(number.to_be_bytes().to_vec())), Bytes::from(value))
    };
    (0..4_000).map(pair).collect()
}

#[test]
fn what_is_sent_follows_the_change() {
    let vfs = MemoryVfs::new();
    let (dir, mut engine) = open(&vfs);
    engine.commit(batch(&many(None)), Durability::Durable).unwrap();
    let base = base(&engine);
    let new = view_of(&many(Some(7)));
    let whole = chunks(&new, 1_000);
    let change = chunks_over(&new, &base, 1_000);
    let whole_bytes = sent_bytes(&whole);
    let change_bytes = sent_bytes(&change);
    assert!(change_bytes * 10 < whole_bytes, "{change_bytes} of {whole_bytes}");
    let incoming = receive(&dir, &change).unwrap();
    let before = engine.view().unwrap();
    assert!(!dir.patch(&incoming, &base, (&mut engine, 1_000)).unwrap(), "too much at once");
    assert_eq!(before.version(), engine.view().unwrap().version());
    assert!(dir.patch(&incoming, &base, (&mut engine, 1 << 20)).unwrap());
    assert_eq!(content(&*engine.view().unwrap()), many(Some(7)));
    assert_ne!(before.version(), engine.view().unwrap().version());
    assert_eq!(content(&*before), many(None), "who reads the old state goes on");
    assert_eq!(engine.installed_snapshot().unwrap(), Some(head()));
    assert_eq!(engine.size_bytes().unwrap().in_use, 4_000 * 100);
}

/// Without its base, a delta snapshot is an incomplete state. It must be refused on receipt: at
/// installation the error would end the process.
#[test]
fn what_was_left_out_has_to_be_here() {
    let vfs = MemoryVfs::new();
    let (dir, mut engine) = open(&vfs);
    engine.commit(batch(&many(None)), Durability::Durable).unwrap();
    let change = chunks_over(&view_of(&many(Some(7))), &base(&engine), 1_000);
    let error = super::receive(&dir, &change).unwrap_err();
    assert!(
        error.to_string().contains("the snapshot omits data, but no delta was requested"),
        "{error}"
    );
    let error = dir.install(receive(&dir, &change).unwrap(), None).unwrap_err();
    assert!(
        error.to_string().contains("the snapshot omits data that this member does not have"),
        "{error}"
    );
}

#[test]
fn a_crash_at_any_call_leaves_the_old_state_or_the_changed_one() {
    let made = MemoryVfs::new();
    let (dir, mut engine) = open(&made);
    engine.commit(batch(&many(None)), Durability::Durable).unwrap();
    drop((dir, engine));
    let old = many(None);
    let new = many(Some(99));
    let sender = view_of(&new);
    let attempt = |vfs: &MemoryVfs| {
        let opened = StateDir::open(Arc::new(vfs.clone()), Path::new(DIR), SMALL);
        let (dir, mut engine) = opened.map_err(SnapshotError::Engine)?;
        let base = base(&engine);
        let incoming = receive(&dir, &chunks_over(&sender, &base, 2_000))?;
        dir.patch(&incoming, &base, (&mut engine, 1 << 20)).map(|is_done| assert!(is_done))
    };
    let vfs = made.crashed_copy(CrashStyle::KeepAll, 0);
    attempt(&vfs).unwrap();
    let mut found = [0, 0];
    let stride = cases(19, 1);
    for call in (0..vfs.counts().total).rev().take(60).step_by(stride) {
        let vfs = made.crashed_copy(CrashStyle::KeepAll, 0);
        vfs.set_faults(Faults { power_off_at_call: Some(call), ..Faults::default() });
        let is_done = attempt(&vfs).is_ok();
        for style in CrashStyle::ALL {
            let (_, engine) = open(&vfs.crashed_copy(style, call));
            let state = content(&*engine.view().unwrap());
            let is_new = state == new;
            assert!(is_new || (state == old && !is_done), "call {call}, {style:?}");
            assert_eq!(engine.installed_snapshot().unwrap().is_some(), is_new);
            found[usize::from(is_new)] += 1;
        }
    }
    assert!(found[0] > 10 / stride && found[1] > 4 / stride, "{found:?}");
}

fn contents() -> impl Strategy<Value = Content> {
    let key = (any::<bool>(), proptest::collection::vec(0..4_u8, 0..4));
    let value = proptest::collection::vec(0..2_u8, 0..40);
    proptest::collection::btree_map(key, value, 0..120).prop_map(|pairs| {
        let named = |((is_first, key), value): ((bool, Vec<u8>), Vec<u8>)| {
            ((if is_first { T.0 } else { U.0 }, Bytes::from(key)), Bytes::from(value))
        };
        pairs.into_iter().map(named).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, cases: cases(12, 200), ..ProptestConfig::default() })]

    /// By a patch or by a new file: any state turns into any other.
    #[test]
    fn any_state_turns_into_any_other(
        old in contents(),
        changes in contents(),
        is_near in any::<bool>(),
        chunk_bytes in 1..700_usize,
    ) {
        let new = if is_near { near(&old, changes) } else { changes };
        let sender = view_of(&new);
        let vfs = MemoryVfs::new();
        let (dir, mut engine) = open(&vfs);
        engine.commit(batch(&old), Durability::Relaxed).unwrap();
        let base = base(&engine);
        let sent = chunks_over(&sender, &base, chunk_bytes);
        let built = dir.install(receive(&dir, &sent).unwrap(), Some(&base)).unwrap();
        prop_assert_eq!(&content(&*built.view().unwrap()), &new);
        let incoming = receive(&dir, &sent).unwrap();
        prop_assert!(dir.patch(&incoming, &base, (&mut engine, 1 << 20)).unwrap());
        prop_assert_eq!(&content(&*engine.view().unwrap()), &new);
    }
}

/// `old` without its first pairs, and with a few others.
fn near(old: &Content, others: Content) -> Content {
    let pair = |(key, value): (&(&'static str, Bytes), &Bytes)| (key.clone(), value.clone());
    old.iter().skip(3).map(pair).chain(others.into_iter().take(5)).collect()
}
