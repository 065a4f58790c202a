//! Commands in several parts: where a part ends, and the states between two parts.

use super::*;

#[test]
fn expiry_of_large_values_takes_several_parts() {
    for (has_small_parts, parts) in [(false, 1), (true, 3)] {
        let mut region = Region::new();
        for name in ["a", "b", "c", "d", "e"] {
            let value = vec![7; 3 << 20].into();
            region.call(RawPutRequest { key: b(name), value, ttl: 1, ..Default::default() });
        }
        (region.now_ms, region.entries) = (5_000, 0);
        let mut command = region.garbage().commands.remove(0);
        if has_small_parts {
            command.use_small_parts();
        }
        assert!(TxnCommand::is_encoded_gc(&command.encode()));
        region.finish((command, None));
        assert_eq!((region.entries, region.dump().len()), (parts, 0));
    }
}

#[test]
fn resolving_large_locks_takes_several_parts() {
    let mut region = Region::new();
    for (start_ts, name) in (10..).zip(["a", "b", "c"]) {
        let secondaries = vec![vec![7; 4 << 10].into(); 768];
        let request = asynchronous(prewrite(start_ts, vec![put(name, "v")]));
        region.prewritten(PrewriteRequest { secondaries, ..request });
    }
    let (mut command, _) = region.start(resolve(12, 0)).unwrap();
    command.use_small_parts();
    assert!(!TxnCommand::is_encoded_gc(&command.encode()));
    region.entries = 0;
    assert_eq!(region.finish((command, None)).released, [b("c")]);
    assert_eq!(region.entries, 2);
}

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// Random versions of every kind up to timestamp 200, locks, and raw keys with TTLs.
fn with_history(seed: u64, bugs: Injection) -> Region {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut region = Region::with(bugs);
    for ts in (10..200).step_by(5) {
        let name = NAMES[rng.usize(..NAMES.len())];
        match rng.u8(..7) {
            0 => drop(region.call(rollback(name, ts))),
            1 => region.write(mutation(Op::Lock, name), ts, ts + 1),
            2 | 3 => region.write(mutation(Op::Del, name), ts, ts + 1),
            4 => region.write(put(name, &format!("{ts:300}")), ts, ts + 1),
            _ => region.write(put(name, &ts.to_string()), ts, ts + 1),
        }
    }
    for name in NAMES {
        region.call(RawPutRequest {
            key: b(name),
            value: b("v"),
            ttl: rng.u64(..4),
            ..Default::default()
        });
        if rng.bool() {
            region.prewritten(prewrite(300, vec![put(name, &"v".repeat(300))]));
        }
    }
    region
}

/// The same region with the shipped size of a part, and with a tiny one. Its first and last keys
/// belong to its neighbours.
fn twins(seed: u8) -> [Region; 2] {
    [Injection::default(), Injection::default().with_part_rows(2 + seed % 3)].map(|bugs| Region {
        range: KeySpan::encoded(b"b", b"f"),
        ..with_history(seed.into(), bugs)
    })
}

/// Applies all parts of a command. No part may change what `observe` returns for all regions.
fn apply_unnoticed<T: PartialEq + std::fmt::Debug>(
    region: &mut Region,
    command: TxnCommand,
    observe: impl Fn(&mut Region) -> T,
) {
    let observe = |region: &mut Region| {
        let range = std::mem::take(&mut region.range);
        let seen = observe(region);
        region.range = range;
        seen
    };
    let before = observe(region);
    let mut next = Some(command);
    while let Some(command) = next {
        next = region.apply(&command).next;
        assert_eq!(observe(region), before);
        assert!(region.entries < 1_000, "the parts do not end");
    }
}

#[test]
fn collection_in_tiny_parts_changes_no_read_and_ends_alike() {
    for seed in 0..20 {
        let [mut whole, mut parted] = twins(seed);
        for safe_point in [100 + u64::from(seed), 250] {
            whole.now_ms += 1_000;
            whole.collect(safe_point);
            parted.now_ms = whole.now_ms;
            parted.safe_point = safe_point;
            for command in parted.garbage().commands {
                apply_unnoticed(&mut parted, command, |region| {
                    let reads =
                        NAMES.map(|name| [0, 20, 45].map(|age| region.get(name, safe_point + age)));
                    (reads, region.records("a"), region.records("f"))
                });
            }
            assert_eq!(parted.dump(), whole.dump(), "seed {seed}");
        }
        assert!(parted.entries > whole.entries);
    }
}

#[test]
fn range_deletion_in_tiny_parts_spares_other_keys_and_revives_no_version() {
    for seed in 0..20 {
        let [mut whole, mut parted] = twins(seed);
        let request =
            UnsafeDestroyRangeRequest { context: None, start_key: b("a"), end_key: b("e") };
        whole.send(request.clone());
        let doomed = ["b", "c", "d"].map(|name| (name, parted.get(name, 250)));
        let (command, _) = parted.start(request).unwrap();
        apply_unnoticed(&mut parted, command, |region| {
            for (name, newest) in &doomed {
                assert!([newest.as_str(), "-"].contains(&region.get(name, 250).as_str()));
            }
            ["a", "e", "f"].map(|name| region.records(name))
        });
        assert_eq!(parted.dump(), whole.dump(), "seed {seed}");
        assert!(doomed.iter().all(|(name, _)| parted.records(name).is_empty()));
    }
}

#[test]
fn notice_of_a_range_deletion_deletes_nothing() {
    let mut region = with_history(0, Injection::default());
    let before = region.dump();
    region.send(DeleteRangeRequest {
        start_key: b("a"),
        end_key: b("z"),
        notify_only: true,
        ..Default::default()
    });
    assert_eq!(region.dump(), before);
}
