//! The values of a sorted lookup: slices of their buffer if they fill much of it, else copies.

use std::{ops::ControlFlow, sync::Arc};

use bytes::Bytes;
use fastrand::Rng;
use quorate_engine::{ALL_KEYS, Batch, Durability, Engine};
use quorate_lsm::{Lsm, LsmConfig};
use quorate_vfs::MemoryVfs;

use crate::workload::{DATA, dir, number};

const KEYS: u32 = 60;

fn value(key: u32, bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    Rng::with_seed(key.into()).fill(&mut noise);
    noise
}

fn filled(value_bytes: usize, config: LsmConfig) -> Lsm {
    let mut engine = Lsm::open(Arc::new(MemoryVfs::new()), dir(), config).unwrap();
    let mut batch = Batch::new();
    (0..KEYS).for_each(|key| batch.put(DATA, number(key), value(key, value_bytes)));
    engine.commit(batch, Durability::Relaxed).unwrap();
    engine
}

fn look_up(engine: &Lsm, step: usize) -> Vec<Bytes> {
    let keys: Vec<_> = (0..KEYS).step_by(step).map(number).collect();
    let keys: Vec<_> = keys.iter().map(Vec::as_slice).collect();
    let found = engine.view().unwrap().get_sorted(DATA, &keys).unwrap();
    let found: Vec<_> = found.into_iter().map(Option::unwrap).collect();
    assert!((0..KEYS).step_by(step).zip(&found).all(|(key, it)| *it == value(key, it.len())));
    found
}

/// The number of copies, which lie alone or side by side. In a block, keys lie between the values.
fn copies(values: &[Bytes]) -> usize {
    let touches = |one: &Bytes, other: &Bytes| one.as_ptr_range().end == other.as_ptr();
    let is_copy = |value: &&Bytes| {
        value.is_unique() || values.iter().any(|it| touches(it, value) || touches(value, it))
    };
    values.iter().filter(is_copy).count()
}

#[test]
fn dense_values_in_memory_are_not_copied() {
    let engine = filled(3000, LsmConfig::default());
    assert_eq!(copies(&look_up(&engine, 1)), 0);
    assert_eq!(copies(&look_up(&engine, 4)), 15);
}

#[test]
fn dense_values_in_files_are_not_copied() {
    for cache_bytes in [0, 1 << 20] {
        for (value_bytes, sparse_copies) in [(3000, 0), (500, 15)] {
            let mut engine = filled(value_bytes, LsmConfig { cache_bytes, ..LsmConfig::default() });
            engine.begin_flush().unwrap()();
            engine.commit(Batch::new(), Durability::Durable).unwrap();
            // With a cache, the second round reads from there.
            for _ in 0..2 {
                assert_eq!(copies(&look_up(&engine, 1)), 0);
                let sparse = look_up(&engine, 4);
                if sparse_copies > 0 || cache_bytes > 0 {
                    assert!(copies(&sparse).abs_diff(sparse_copies) <= 2, "{}", copies(&sparse));
                }
            }
        }
    }
}

#[test]
fn one_pass_leaves_the_cache_alone() {
    let mut engine = filled(3000, LsmConfig::default());
    engine.commit(Batch::new(), Durability::Durable).unwrap();
    let mut visited = 0;
    let scanned = engine.view().unwrap().scan_once(DATA, ALL_KEYS, &mut |_, _| {
        visited += 1;
        if visited < 40 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    scanned.unwrap();
    assert_eq!(visited, 40);
    assert!(engine.cached_bytes() < 10_000, "{}", engine.cached_bytes());
}

#[test]
fn cache_does_not_keep_the_buffer_of_a_joined_read() {
    let mut engine = filled(3000, LsmConfig::default());
    engine.begin_flush().unwrap()();
    engine.commit(Batch::new(), Durability::Durable).unwrap();
    let mut values = look_up(&engine, 1);
    values.truncate(1);
    assert_eq!(copies(&values), 1, "only the value holds the buffer");
}

#[test]
fn cache_grows_for_repeated_lists_within_its_limit_and_shrinks_again() {
    let cache_bytes = 32 << 10;
    let data_bytes = KEYS as usize * 3000;
    for grown_cache_bytes in [cache_bytes, 100 << 10, 1 << 20] {
        let config = LsmConfig { cache_bytes, grown_cache_bytes, ..LsmConfig::default() };
        let mut engine = filled(3000, config);
        engine.commit(Batch::new(), Durability::Durable).unwrap();
        let after_three_lists = || {
            for _ in 0..3 {
                look_up(&engine, 1);
            }
            engine.cached_bytes()
        };
        assert!(after_three_lists() <= cache_bytes);
        let least = data_bytes.min(grown_cache_bytes * 3 / 4);
        assert!((least..=grown_cache_bytes).contains(&after_three_lists()));
        for key in KEYS..KEYS + 40 {
            let mut batch = Batch::new();
            batch.put(DATA, number(key), value(key, 1));
            engine.commit(batch, Durability::Durable).unwrap();
        }
        assert!(engine.cached_bytes() < cache_bytes * 9 / 8);
    }
}

#[test]
fn earlier_lists_are_forgotten_gradually() {
    let cache_bytes = 32 << 10;
    for (flushes, grows) in [(1, true), (40, false)] {
        let config = LsmConfig { cache_bytes, grown_cache_bytes: 1 << 20, ..LsmConfig::default() };
        let mut engine = filled(3000, config);
        for flushes in [1, flushes] {
            for key in KEYS..KEYS + flushes {
                let mut batch = Batch::new();
                batch.put(DATA, number(key), value(key, 1));
                engine.commit(batch, Durability::Durable).unwrap();
            }
            (0..3).for_each(|_| drop(look_up(&engine, 1)));
        }
        assert_eq!(engine.cached_bytes() > 2 * cache_bytes, grows);
    }
}

#[test]
fn cache_grows_for_repeated_lists_with_one_key_in_each_block() {
    let cache_bytes = 32 << 10;
    let config = LsmConfig { cache_bytes, grown_cache_bytes: 1 << 20, ..LsmConfig::default() };
    let mut engine = filled(3000, config);
    engine.commit(Batch::new(), Durability::Durable).unwrap();
    (0..40).for_each(|_| drop(look_up(&engine, 4)));
    assert!(engine.cached_bytes() > 15 * 3000, "{}", engine.cached_bytes());
}

#[test]
fn lone_value_in_memory_keeps_no_chunk_of_others_alive() {
    let engine = filled(20_000, LsmConfig::default());
    assert_eq!(copies(&look_up(&engine, 60)), 1);
}
