//! A file is rewritten while it is written to, and the power fails.

use quorate_test_support::sweep;

use super::*;
use crate::snapshot::SnapshotHead;

fn head() -> SnapshotHead {
    SnapshotHead { index: 7, term: 2, header: "members".into() }
}

/// Rewrites, with changes on both sides of the copy's cursor, and commits once more. Leaves in
/// `may_be` the last state that was durable and those after it.
fn rewrite_under_writes(vfs: &MemoryVfs, may_be: &mut Vec<[Pairs; 2]>) -> Result<(), Error> {
    let mut model = MemoryEngine::new();
    model.commit(filled(&may_be[0]), Durability::Relaxed)?;
    let mut foresee = |batch: &Batch| {
        model.commit(batch.clone(), Durability::Relaxed).unwrap();
        all(&*model.view().unwrap()).unwrap()
    };
    let mut old = open(vfs)?;
    let mut rewrite = old.rewrite(&[T, U])?;
    let mut round = 0;
    while !rewrite.copy(&*old.view()?, 2_000)? {
        round += 1;
        let mut batch = numbered(round..round + 1, 9, 50);
        batch.delete(T, (round * 17 % 30).to_be_bytes());
        batch.put(T, (100 + round).to_be_bytes(), vec![1; 3_000]);
        batch.put(U, "round", round.to_string());
        may_be.push(foresee(&batch));
        rewrite.mirror(&batch);
        old.commit(batch, Durability::Relaxed)?;
    }
    assert!(round >= 3);
    let mut new = rewrite.finish()?;
    may_be.drain(..may_be.len() - 1);
    let live_bytes = filled(&may_be[0]).put_bytes();
    assert_eq!(new.size_bytes()?.in_use, live_bytes as u64);
    drop(old);
    let batch = put(U, &[("after", "it")]);
    may_be.push(foresee(&batch));
    new.commit(batch, Durability::Durable)?;
    may_be.remove(0);
    Ok(())
}

#[test]
fn a_crash_at_every_call_of_a_rewrite_loses_nothing_durable() {
    let made = MemoryVfs::new();
    let mut engine = open(&made).unwrap();
    engine.note_installed(&head());
    engine.commit(numbered(0..30, 1, 300), Durability::Durable).unwrap();
    let first = all(&*engine.view().unwrap()).unwrap();
    drop(engine);
    for call in sweep(0.., 29) {
        let vfs = made.crashed_copy(CrashStyle::KeepAll, 0);
        let mut may_be = vec![first.clone()];
        vfs.set_faults(Faults { power_off_at_call: Some(call), ..Faults::default() });
        let outcome = rewrite_under_writes(&vfs, &mut may_be);
        for style in CrashStyle::ALL {
            let after = vfs.crashed_copy(style, call);
            let engine = open(&after).unwrap_or_else(|error| panic!("{call} {style:?}: {error}"));
            assert!(may_be.contains(&all(&*engine.view().unwrap()).unwrap()), "{call} {style:?}");
            assert_eq!(engine.installed_snapshot().unwrap(), Some(head()));
            assert!(!has_copy(&after));
        }
        if outcome.is_ok() {
            return assert!(call > 50, "it does enough to be interrupted: {call}");
        }
        assert!(call < 2_000, "it never ends: {outcome:?}");
    }
}

fn has_copy(vfs: &MemoryVfs) -> bool {
    vfs.files().iter().any(|(path, _)| path.ends_with("state.rewritten"))
}

#[test]
fn a_rewrite_that_is_given_up_leaves_nothing() {
    let vfs = MemoryVfs::new();
    let mut engine = open(&vfs).unwrap();
    let rewrite = engine.rewrite(&[T]).unwrap();
    assert!(has_copy(&vfs));
    drop(rewrite);
    assert!(!has_copy(&vfs));
    engine.commit(numbered(0..3, 1, 1), Durability::Durable).unwrap();
}
