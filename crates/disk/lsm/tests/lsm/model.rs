//! The engine against a naive model.

use std::sync::Arc;

use quorate_engine::{Batch, Durability, Engine};
use quorate_test_support::cases;
use quorate_vfs::MemoryVfs;

use crate::workload::{
    DATA, Workload, compact_until_idle, contains, content, has_base, number, open, probe,
    table_bytes, write,
};

#[test]
fn engine_and_held_views_match_the_model() {
    let mut deepest_tree = 0;
    for seed in 0..cases(1, 8) {
        let vfs = MemoryVfs::new();
        let mut load = Workload::new(open(&vfs).unwrap(), seed);
        let mut held = Vec::new();
        for step in 1..=1_500 {
            load.step().unwrap();
            if step % 250 == 100 {
                load.commit_in_parts().unwrap();
            }
            if step % 5 == 0 {
                probe(&*load.engine.view().unwrap(), &load.model, &mut load.rng).unwrap();
            }
            if step % 50 == 0 {
                check_estimates(&mut load);
                held.push((load.engine.view().unwrap(), load.model.clone()));
                let levels = load.engine.levels();
                let of_data = levels.iter().filter(|level| level.table.0 == "data");
                deepest_tree = deepest_tree.max(of_data.count());
            }
            if held.len() > 2 {
                let (view, model) = held.swap_remove(load.rng.usize(..3));
                assert!(content(&*view).unwrap() == model, "seed {seed}, step {step}");
            }
            if step % 600 == 0 {
                held.clear();
                load = load.reopen(Arc::new(vfs.clone()));
            }
            assert!(load.engine.open_files() <= 4 && load.engine.cached_bytes() <= 16 << 10);
        }
        held.clear();
        load.jobs.drain(..).for_each(|job| job());
        // The files of a replacement count only from its flush on.
        load.engine.commit(Batch::new(), Durability::Durable).unwrap();
        compact_until_idle(&mut load.engine);
        assert!(content(&*load.engine.view().unwrap()).unwrap() == load.model, "seed {seed}");
        assert_eq!(load.engine.damaged(), []);
        let on_disk = table_bytes(&vfs);
        assert_eq!(on_disk, load.engine.size_bytes().unwrap().total, "unused files are removed");
    }
    assert!(deepest_tree >= 3, "{deepest_tree}");
}

#[test]
fn the_largest_keys_and_values_match_the_model_in_format_2() {
    let vfs = MemoryVfs::new();
    let mut load = Workload::new(open(&vfs).unwrap(), 1);
    load.upgrade_at = 1;
    for step in 1..=60 {
        load.has_largest = step % 40 < 14;
        load.step().unwrap();
        if step % 10 == 0 {
            probe(&*load.engine.view().unwrap(), &load.model, &mut load.rng).unwrap();
            check_estimates(&mut load);
        }
        if step % 40 == 15 {
            load = load.reopen(Arc::new(vfs.clone()));
            assert!(content(&*load.engine.view().unwrap()).unwrap() == load.model, "{step}");
        }
    }
    let longest = |bytes: fn((&Vec<u8>, &Vec<u8>)) -> usize| {
        load.model.iter().map(|((_, key), value)| bytes((key, value))).max()
    };
    assert!(longest(|it| it.0.len()) > Some(1 << 20) && longest(|it| it.1.len()) > Some(1 << 20));
    assert!(has_base(&vfs) && load.engine.is_format_upgraded());
    assert_eq!(content(&*load.engine.view().unwrap()).unwrap(), load.model);
}

/// Zeroes also reach the highest ratio of compression, which a reader checks.
#[test]
fn a_pair_at_the_engines_limit_is_compressed_and_read_back() {
    const VALUE_BYTES: usize = (128 << 20) - 1;
    let vfs = MemoryVfs::new();
    let mut engine = open(&vfs).unwrap();
    let mut batch = Batch::new();
    engine.upgrade_format();
    batch.put(DATA, "k", vec![0; VALUE_BYTES]);
    engine.commit(batch, Durability::Durable).unwrap();
    drop(engine);
    assert!(table_bytes(&vfs) < 1 << 20);
    let found = open(&vfs).unwrap().view().unwrap().get(DATA, b"k").unwrap().unwrap();
    assert!(found == vec![0; VALUE_BYTES]);
}

fn check_estimates(load: &mut Workload) {
    let range = load.range();
    let live = load.model.iter().filter(|((table, key), _)| contains(&range, *table, key));
    let live: Vec<_> = live.map(|((_, key), value)| (key.len() + value.len()) as u64).collect();
    let size = load.engine.estimate(&range).unwrap();
    assert!(size.keys >= live.len() as u64 && size.bytes >= live.iter().sum(), "{size:?}");
    match load.engine.split_key(&range).unwrap() {
        Some(key) => assert!(key > range.start && contains(&range, range.table, &key)),
        None => assert!(live.len() <= 2, "{range:?}"),
    }
}

#[test]
fn the_same_seed_writes_the_same_files() {
    let files = |seed| {
        let vfs = MemoryVfs::new();
        let mut load = Workload::new(open(&vfs).unwrap(), seed);
        (0..600).for_each(|_| load.step().unwrap());
        let files = vfs.files().into_iter().map(|(path, _)| (vfs.content(&path), path));
        (files.collect::<Vec<_>>(), vfs.counts())
    };
    let first = files(1);
    assert!(first == files(1) && first != files(2));
}

#[test]
fn sorted_lookup_spans_several_batches() {
    let mut engine = open(&MemoryVfs::new()).unwrap();
    write(&mut engine, (0..700).step_by(3), Some(b"value"));
    let keys: Vec<_> = (0..700).map(number).collect();
    let keys: Vec<_> = keys.iter().map(Vec::as_slice).collect();
    let found = engine.view().unwrap().get_sorted(DATA, &keys).unwrap();
    let present = (0..700_usize).filter(|nth| found[*nth].is_some());
    assert!(present.eq((0..700_usize).step_by(3)));
}
