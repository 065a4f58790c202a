use super::*;

fn put_at(main: i64) -> KeyMeta {
    KeyMeta { rev: Rev { main, sub: 0 }, tombstone: false, ..KeyMeta::ABSENT }
}

fn cache_of(keys: usize, values: usize) -> KeyCache {
    KeyCache::new(1, CacheBounds { keys, values })
}

fn held_bytes(cache: &KeyCache) -> usize {
    cache.shards.iter().map(|shard| lock(shard).bytes).sum()
}

fn value_bytes(cache: &KeyCache) -> usize {
    cache.shards.iter().map(|shard| lock(shard).value_bytes).sum()
}

/// Readers at older revisions offer what they see, while the writer changes and evicts keys.
#[test]
fn cache_stays_within_its_bytes_and_never_has_a_stale_version() {
    const BYTES_MAX: usize = 256 << 10;
    let cache = cache_of(BYTES_MAX, BYTES_MAX / 8);
    let mut history = vec![vec![1]; 1_500];
    let draw = |seed: i64| usize::try_from(hash(&seed.to_be_bytes()) % 1_500).unwrap();
    let key = |number: usize| format!("{number:0width$}", width = 4 + number % 100).into_bytes();
    let mut metas = 0;
    let mut values = 0;
    let mut previous = 0;
    for main in 2..20_000 {
        let number = draw(main);
        let old = *history[number].last().unwrap();
        assert!(cache.newest(&key(number)).is_none_or(|meta| meta == put_at(old)));
        cache.set(&key(number), put_at(main), Some(put_at(old).rev));
        history[number].push(main);
        if main == 10_000 {
            for changes in &mut history {
                changes.push(main);
            }
            cache.forget_all(main);
        }
        for lag in [0, 0, 3, 2_000] {
            let number = draw(-main - lag) % 700;
            let revision = (main - lag).max(1);
            let seen = *history[number].iter().rfind(|change| **change <= revision).unwrap();
            match cache.at(&key(number), revision, true) {
                Cached::Newest { meta, value, .. } => {
                    assert_eq!(meta, put_at(seen));
                    values += usize::from(value.is_some());
                    assert!(value.is_none_or(|value| value == seen.to_be_bytes()[..]));
                    metas += 1;
                }
                Cached::Previous(rev) => {
                    assert_eq!(rev.main, seen);
                    previous += 1;
                }
                Cached::Unknown => cache.offer(&key(number), put_at(seen), revision),
            }
            cache.offer_value(&key(number), put_at(seen).rev, &seen.to_be_bytes());
        }
        assert!(main % 64 != 0 || held_bytes(&cache) <= BYTES_MAX);
        assert!(main % 64 != 0 || value_bytes(&cache) <= BYTES_MAX / 8);
    }
    assert!(metas > 20_000 && values > 5_000 && previous > 500, "{metas} {values} {previous}");
    assert!(held_bytes(&cache) > BYTES_MAX * 3 / 4);
}

#[test]
fn forgotten_key_leaves_the_others_and_is_not_revived_by_an_older_reader() {
    let cache = cache_of(1 << 20, 0);
    let keys = || (0..500_u16).map(u16::to_be_bytes);
    keys().for_each(|key| cache.set(&key, put_at(2), None));
    keys().skip(250).for_each(|key| cache.forget(&key, 3));
    keys().for_each(|key| cache.offer(&key, put_at(2), 2));
    assert!(keys().take(250).all(|key| cache.newest(&key) == Some(put_at(2))));
    assert!(keys().skip(250).all(|key| cache.newest(&key).is_none()));
}

#[test]
fn keys_with_one_hash_evict_each_other() {
    let mut shard = Shard::new(1);
    for main in 2..100_i64 {
        shard.set(&main.to_be_bytes(), 7, put_at(main), None, usize::MAX);
        assert_eq!(shard.touch(&main.to_be_bytes(), 7).unwrap().meta, put_at(main));
    }
    let kept = (2..100_i64).filter(|main| shard.touch(&main.to_be_bytes(), 7).is_some());
    assert_eq!(kept.count(), 8);
}

#[test]
fn long_keys_and_values_are_not_cached() {
    let cache = cache_of(64 << 20, 64 << 20);
    let meta = put_at(2);
    let long = vec![b'k'; KEY_BYTES_MAX + 1];
    cache.set(&long, meta, None);
    assert_eq!(cache.newest(&long), None);
    cache.set(b"k", meta, None);
    cache.offer_value(b"k", meta.rev, &vec![0; VALUE_BYTES_MAX + 1]);
    for wants_value in [false, true] {
        assert_eq!(cache.at(b"k", 2, true), Cached::Newest { meta, value: None, wants_value });
    }
}

#[test]
fn values_beyond_their_bound_displace_no_key() {
    const VALUE_BYTES: usize = 256 << 10;
    let cache = cache_of(8 << 20, VALUE_BYTES);
    let keys = || (0..2_000_u16).map(u16::to_be_bytes);
    keys().for_each(|key| drop(cache.replace(&key, put_at(2), None, Some(&[0; 500]))));
    assert!((VALUE_BYTES / 2..=VALUE_BYTES).contains(&value_bytes(&cache)));
    // A full set of the index evicts a few in any case.
    assert!(keys().filter(|key| cache.newest(key).is_some()).count() > 1_980);
}

#[test]
fn writer_gets_back_only_the_small_value_that_it_replaces() {
    let cache = cache_of(1 << 20, 1 << 20);
    let replace = |main, previous, bytes| {
        let value = vec![0; bytes];
        let old = cache.replace(b"k", put_at(main), Some(put_at(previous).rev), Some(&value));
        old.map(|it| it.len())
    };
    assert_eq!(replace(2, 1, WRITTEN_VALUE_BYTES_MAX), None);
    assert_eq!(replace(3, 2, WRITTEN_VALUE_BYTES_MAX + 1), Some(WRITTEN_VALUE_BYTES_MAX));
    assert_eq!(replace(4, 3, 1), None);
    assert_eq!(replace(5, 3, 1), None, "the cached value is that of revision 4");
}

#[test]
fn long_key_counts_against_the_bound() {
    let [short, long] = [1, KEY_BYTES_MAX].map(|length| {
        let cache = cache_of(1 << 20, 0);
        cache.set(&vec![b'k'; length], put_at(2), None);
        held_bytes(&cache)
    });
    assert_eq!(long - short, KEY_BYTES_MAX);
    assert!(short > size_of::<shard::Entry>(), "its share of the index counts too");
}

#[test]
fn cache_with_room_takes_every_offer() {
    let cache = cache_of(1 << 20, 0);
    let keys = || (0..500_u16).map(u16::to_be_bytes);
    keys().for_each(|key| cache.offer(&key, put_at(1), 1));
    // A full set of the index evicts a few in any case.
    assert!(keys().filter(|key| cache.newest(key).is_some()).count() > 490);
}

#[test]
fn used_key_outlives_those_that_were_only_written() {
    let mut shard = Shard::new(1);
    let key = u32::to_be_bytes;
    for number in 0..200 {
        shard.set(&key(number), number, put_at(2), None, 4 << 10);
        assert!(shard.touch(&key(0), 0).is_some(), "{number}");
    }
    assert!(shard.touch(&key(1), 1).is_none());
}

#[test]
fn sweep_keeps_used_keys_and_its_share() {
    let cache = cache_of(8 << 20, 8 << 20);
    let key = u32::to_be_bytes;
    for number in 0..2_000 {
        cache.replace(&key(number), put_at(5), None, Some(&[7; 100]));
    }
    let all = held_bytes(&cache);
    cache.sweep(CacheBounds::share_of(100 << 20));
    assert_eq!(cache.held_bytes(), all + 2_000 * 148);
    assert!((0..500).all(|number| cache.newest(&key(number)).is_some()));
    cache.sweep(CacheBounds { keys: 8 << 20, values: 0 });
    assert_eq!((held_bytes(&cache), value_bytes(&cache)), (all, 500 * 148));
    assert!((0..500).all(|number| cache.newest(&key(number)).is_some()));
    cache.sweep(CacheBounds::share_of(0));
    assert_eq!(held_bytes(&cache), all / 4);
    cache.sweep(CacheBounds::share_of(0));
    assert_eq!(cache.held_bytes(), 0);
    // A reader from before the swept change must not bring its older version back.
    cache.offer(&key(0), put_at(3), 4);
    assert_eq!(cache.newest(&key(0)), None);
    cache.offer(&key(0), put_at(5), 5);
    assert_eq!(cache.newest(&key(0)), Some(put_at(5)));
}
