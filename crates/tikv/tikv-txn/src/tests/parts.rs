//! The bytes that one part of a command reads.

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
