//! The cache of newest versions, which a store shares with readers of older states.

use std::sync::{
    Mutex,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use quorate_engine::Engine;
use quorate_etcd_kv::{Error, Reader, StoreLimits};

use crate::world::{World, get, list};

/// Reads often enough for the last answer to come from the cache.
fn value(reader: &Reader, key: &str) -> Option<String> {
    let [first, second, third] = [(); 3].map(|()| reader.range(&get(key)).unwrap().kvs.pop());
    assert_eq!([&first, &second], [&third; 2]);
    third.map(|kv| String::from_utf8(kv.value.to_vec()).unwrap())
}

#[test]
fn each_reader_keeps_its_version() {
    let mut world = World::new();
    let mut readers = Vec::new();
    for number in 0..4 {
        world.put("k", &number.to_string());
        readers.push(world.reader());
        for (number, reader) in readers.iter().enumerate().rev() {
            assert_eq!(value(reader, "k"), Some(number.to_string()));
        }
    }
}

#[test]
fn older_reader_neither_revives_nor_loses_a_key_that_was_deleted_and_purged() {
    for is_old_first in [false, true] {
        let limits = StoreLimits { listed_deletions_max: 0, ..StoreLimits::default() };
        let mut world = World::with_limits(limits);
        world.put("k", "old");
        let old = world.reader();
        world.delete("a", "z");
        let revision = world.put("other", "");
        world.compact(revision).unwrap();
        world.purge_all();
        for is_old in [is_old_first, !is_old_first, is_old_first] {
            let reader = if is_old { old.clone() } else { world.reader() };
            assert_eq!(value(&reader, "k").is_some(), is_old);
        }
        world.put("k", "new");
        assert_eq!(world.get("k").unwrap().version, 1);
    }
}

#[test]
fn snapshot_replaces_the_cache() {
    let mut world = World::new();
    let mut other = World::new();
    world.put("k", "mine");
    other.put("k", "other");
    let old = world.reader();
    assert_eq!(value(&old, "k").unwrap(), "mine");
    let install = |_| Ok::<Box<dyn Engine>, Error>(other.store.into_engine());
    world.store.restore(install).unwrap();
    assert_eq!(value(&world.reader(), "k").unwrap(), "other");
    assert_eq!(value(&old, "k").unwrap(), "mine");
}

/// Each read is checked against the reader's view by a debug assertion too.
#[test]
fn readers_on_other_threads_race_with_writes_and_evictions() {
    let limits = StoreLimits {
        key_cache_bytes_max: 24 << 10,
        listed_deletions_max: 2,
        ..StoreLimits::default()
    };
    let mut world = World::with_limits(limits);
    let newest = Mutex::new(world.reader());
    let is_done = AtomicBool::new(false);
    let read = || {
        while !is_done.load(Relaxed) {
            let reader = newest.lock().unwrap().clone();
            for key in (0..100).map(|number| format!("k{number}")) {
                let listed = reader.range(&list(&key, &format!("{key}\0")));
                assert_eq!(reader.range(&get(&key)).unwrap(), listed.unwrap());
            }
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(read);
        let writer = scope.spawn(|| {
            for number in 0..600 {
                world.put(&format!("k{}", number * 7 % 100), &number.to_string());
                if number % 150 == 0 {
                    world.delete("k2", "k4");
                }
                *newest.lock().unwrap() = world.reader();
            }
        });
        let written = writer.join();
        is_done.store(true, Relaxed);
        written.unwrap();
    });
}
