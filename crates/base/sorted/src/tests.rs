//! Random operations give what the standard collections and sorts give.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    ops::Bound,
};

use quorate_random::SplitMix64;

use crate::{Entry, SharedSort, SortedMap, SortedSet, chunks::CHUNK_MAX};

fn bound(random: &mut SplitMix64, key: u64) -> Bound<u64> {
    [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded][random.index(3)]
}

/// Takes items from both ends.
fn from_both_ends<T>(mut items: impl DoubleEndedIterator<Item = T>, mut ends: u64) -> Vec<T> {
    let next = || {
        ends = ends.rotate_left(1);
        if ends & 1 == 0 { items.next() } else { items.next_back() }
    };
    std::iter::from_fn(next).collect()
}

fn assert_same(ours: &SortedMap<u64, u64>, model: &BTreeMap<u64, u64>) {
    assert!(ours.iter().eq(model));
    assert_eq!((ours.len(), ours.iter().skip(1).len()), (model.len(), model.iter().skip(1).len()));
    assert_eq!(ours.is_empty(), model.is_empty());
    assert_eq!(ours.first_key_value(), model.first_key_value());
    assert_eq!(ours.last_key_value(), model.last_key_value());
    for chunk in &ours.0.chunks {
        assert!((1..=CHUNK_MAX).contains(&chunk.len()));
        assert!(chunk.capacity() < 8 * chunk.len());
    }
}

#[test]
fn map_behaves_as_a_b_tree() {
    for seed in 0..12 {
        let mut random = SplitMix64::new(seed);
        let keys = [8, 300, 2000][random.index(3)];
        let mut ours = SortedMap::new();
        let mut model = BTreeMap::new();
        for step in 0..3000 {
            let key = random.below(keys);
            match random.below(400) {
                0..240 => assert_eq!(ours.insert(key, step), model.insert(key, step)),
                240..300 => assert_eq!(ours.remove(&key), model.remove(&key)),
                300..320 => assert_eq!(
                    ours.entry(key).and_modify(|it| *it += 1).or_insert(step),
                    model.entry(key).and_modify(|it| *it += 1).or_insert(step)
                ),
                320..330 => assert_eq!(ours.pop_first(), model.pop_first()),
                330..340 => assert_eq!(ours.pop_last(), model.pop_last()),
                340..350 => match ours.entry(key) {
                    Entry::Occupied(mut entry) => {
                        assert_eq!((entry.key(), entry.get()), (&key, &model[&key]));
                        assert_eq!(Some(entry.insert(step)), model.remove(&key));
                        assert_eq!(entry.remove(), step);
                    }
                    Entry::Vacant(_) => assert!(!model.contains_key(&key)),
                },
                350 => {
                    ours.retain(|key, _| key % 16 == step % 16);
                    model.retain(|key, _| key % 16 == step % 16);
                }
                351..353 => {
                    let range = key..key + keys / 8;
                    let step = 1 + step % 3;
                    let taken = ours.extract_if(range.clone(), |key, _| key % step == 0);
                    assert!(model.extract_if(range, |key, _| key % step == 0).eq(taken));
                }
                353..360 => {
                    let mut upper = ours.split_off(&key);
                    let mut expected = model.split_off(&key);
                    assert_same(&ours, &model);
                    assert_same(&upper, &expected);
                    ours.append(&mut upper);
                    model.append(&mut expected);
                    assert!(upper.is_empty());
                }
                _ => {
                    let end = key + 1 + random.below(keys / 2);
                    let range = (bound(&mut random, key), bound(&mut random, end));
                    let ends = random.draw();
                    assert_eq!(
                        from_both_ends(ours.range(range), ends),
                        from_both_ends(model.range(range), ends)
                    );
                }
            }
            assert_eq!(ours.get_mut(&key), model.get_mut(&key));
            assert_eq!(ours.get(&(key + 1)), model.get(&(key + 1)));
            if step % 16 == 0 {
                assert_same(&ours, &model);
            }
        }
        ours.values_mut().chain(model.values_mut()).for_each(|value| *value += 1);
        assert!(ours.keys().eq(model.keys()) && ours.values().eq(model.values()));
        assert_eq!(from_both_ends(ours.into_iter(), seed), from_both_ends(model.into_iter(), seed));
    }
}

#[test]
fn reversed_range_is_empty() {
    let map: SortedMap<u64, ()> = (0..200).map(|key| (key, ())).collect();
    for (start, end) in [(5, 3), (150, 3), (300, 3), (300, 250)] {
        assert_eq!(map.range(start..end).count(), 0);
    }
}

#[test]
fn set_behaves_as_a_b_tree() {
    let mut random = SplitMix64::new(1);
    for _ in 0..300 {
        let mut draw = || (0..random.below(6)).map(|_| random.below(6)).collect::<Vec<_>>();
        let members = [draw(), draw()];
        let [mut one, other] = members.clone().map(SortedSet::from_iter);
        let [mut model, other_model] = members.map(BTreeSet::from_iter);
        assert!(one.difference(&other).eq(model.difference(&other_model)));
        assert!(one.intersection(&other).eq(model.intersection(&other_model)));
        assert_eq!(one.is_subset(&other), model.is_subset(&other_model));
        assert_eq!(one.is_disjoint(&other), model.is_disjoint(&other_model));
        assert_eq!(
            (one == other, one.cmp(&other)),
            (model == other_model, model.cmp(&other_model))
        );
        assert_eq!((one.first(), one.last()), (model.first(), model.last()));
        assert!(one.range(2..4).eq(model.range(2..4)));
        assert_eq!((one.insert(3), one.remove(&2)), (model.insert(3), model.remove(&2)));
        assert!(one.split_off(&4).into_iter().eq(model.split_off(&4)));
        assert_eq!((one.pop_first(), one.pop_last()), (model.pop_first(), model.pop_last()));
    }
}

#[test]
fn order_of_insertion_changes_neither_equality_nor_hash() {
    let up: SortedSet<u64> = (0..500).collect();
    let down: SortedSet<u64> = (0..500).rev().collect();
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    assert_eq!(up, down);
    assert_eq!(hasher.hash_one(&up), hasher.hash_one(&down));
    assert_ne!(hasher.hash_one(&up), hasher.hash_one((1..501).collect::<SortedSet<u64>>()));
}

#[test]
fn serialized_and_printed_forms_are_those_of_b_trees() {
    type Ours = SortedMap<String, SortedSet<u64>>;
    let pairs = || (0..100).map(|key: u64| (key.to_string(), 0..key));
    let ours: Ours = pairs().map(|(key, set)| (key, set.collect())).collect();
    let model: BTreeMap<_, BTreeSet<_>> = pairs().map(|(key, set)| (key, set.collect())).collect();
    let bytes = postcard::to_allocvec(&model).unwrap();
    assert_eq!(postcard::to_allocvec(&ours).unwrap(), bytes);
    assert_eq!(postcard::from_bytes::<Ours>(&bytes).unwrap(), ours);
    let text = serde_json::to_string(&model).unwrap();
    assert_eq!(serde_json::to_string(&ours).unwrap(), text);
    assert_eq!(serde_json::from_str::<Ours>(&text).unwrap(), ours);
    assert_eq!(format!("{ours:?}"), format!("{model:?}"));
}

#[test]
fn sort_is_stable() {
    let mut random = SplitMix64::new(1);
    for len in 0..200 {
        let mut ours: Vec<(u64, u64)> = (0..len).map(|at| (random.below(20), len - at)).collect();
        let mut model = ours.clone();
        ours.shared_sort_by_key(|pair| pair.0);
        model.sort_by_key(|pair| pair.0);
        assert_eq!(ours, model);
        ours.shared_sort();
        model.sort_unstable();
        assert_eq!(ours, model);
    }
}
