//! The final state of a stopped cluster.

use super::*;

/// The pairs as `key=value`, and the locks' outcomes, if the range of the key `missing` is lost.
fn latest(region: &Region, missing: &str) -> (String, [u64; 3]) {
    let view = region.engine.view().unwrap();
    let missing = memcomparable::encode(missing.as_bytes());
    let state = FinalState { view: &*view, covers: &|key| key != missing };
    let mut pairs = Vec::new();
    let outcomes = state.visit_transactional(&mut |key, value, _| {
        pairs.push(format!("{}={}", text(&key), text(&value)));
        Ok::<_, quorate_engine::Error>(())
    });
    let LockOutcomes { committed, rolled_back, undecided } = outcomes.unwrap();
    (pairs.join(" "), [committed, rolled_back, undecided])
}

#[test]
fn primary_decides_the_locks_of_a_stopped_cluster() {
    let mut region = Region::new();
    region.write(put("b", "old"), 1, 2);
    region.write(put("c", "old"), 3, 4);
    region.prewritten(prewrite(10, vec![put("a", "1"), put("b", "2"), mutation(Op::Del, "c")]));
    assert_eq!(latest(&region, ""), ("b=old c=old".into(), [0, 3, 0]));
    region.call(commit("a", 10, 11));
    assert_eq!(latest(&region, ""), ("a=1 b=2".into(), [2, 0, 0]));
    assert_eq!(latest(&region, "a"), ("a=1 b=old c=old".into(), [0, 0, 2]));
}

#[test]
fn async_commit_of_a_stopped_cluster_counts_once_all_its_locks_exist() {
    let mut region = Region::new();
    let whole = PrewriteRequest {
        secondaries: vec![b("b")],
        ..asynchronous(prewrite(10, vec![put("a", "1")]))
    };
    region.prewritten(whole.clone());
    assert_eq!(latest(&region, ""), (String::new(), [0, 1, 0]));
    region.prewritten(PrewriteRequest {
        mutations: vec![put("b", "2")],
        secondaries: vec![],
        ..whole
    });
    assert_eq!(latest(&region, ""), ("a=1 b=2".into(), [2, 0, 0]));
    assert_eq!(latest(&region, "b").1, [0, 0, 2]);
}

#[test]
fn final_state_has_every_key_once_across_pages() {
    let mut region = Region::new();
    for nth in 0..1100 {
        region.write(
            put(&format!("{:04}", nth % 1050), &nth.to_string()),
            2 * nth + 1,
            2 * nth + 2,
        );
    }
    let expected =
        (0..1050).map(|nth| format!("{nth:04}={}", if nth < 50 { nth + 1050 } else { nth }));
    assert_eq!(latest(&region, "").0, expected.collect::<Vec<_>>().join(" "));
}

#[test]
fn stopped_cluster_shows_the_last_flush_and_passes_shared_locks() {
    let mut region = Region::new();
    region.write(put("s", "kept"), 1, 2);
    region.call(share("s", 5, 5));
    region.call(flush(10, 1, vec![put("a", "1"), put("b", "1")]));
    region.call(flush(10, 2, vec![put("a", "2"), put("b", "2")]));
    assert_eq!(latest(&region, "").0, "s=kept");
    region.call(commit("a", 10, 11));
    assert_eq!(latest(&region, "").0, "a=2 b=2 s=kept");
}
