//! A log that recovery refuses still gives the entries that certainly continue a state.

use quorate_vfs::BadSectorVfs;

use super::*;

/// A log with one batch for each step.
fn written(steps: &[Step]) -> MemoryVfs {
    let vfs = MemoryVfs::new();
    let (mut wal, _) = open_with(&vfs, WalConfig { segment_bytes: 1 << 16, ..small() }).unwrap();
    for step in steps {
        append(&mut wal, std::slice::from_ref(step)).unwrap();
        wal.sync().unwrap();
    }
    vfs
}

/// One entry, whose payload repeats `fill`.
fn one(index: u64, term: u64, fill: u8) -> Step {
    save(0, index, vec![entry(term, fill, 5000)])
}

/// The file and the offset of the payload that repeats `fill`.
fn place(vfs: &MemoryVfs, fill: u8) -> (std::path::PathBuf, u64) {
    let find = |(path, _): (std::path::PathBuf, u64)| {
        let at = vfs.content(&path)?.windows(64).position(|bytes| bytes == [fill; 64])?;
        Some((path, at as u64))
    };
    vfs.files().into_iter().find_map(find).unwrap()
}

fn fills(vfs: &dyn Vfs, index: u64, term: u64) -> Vec<u8> {
    let after = EntryId { term: Term(term), index: Index(index) };
    salvage_entries(vfs, dir(), GroupId(0), after).iter().map(|it| it.payload[0]).collect()
}

/// The fills of the entries after `(index, term)`, once those in `damaged` are spoilt.
fn salvaged(steps: &[Step], damaged: &[u8], (index, term): (u64, u64)) -> Vec<u8> {
    let vfs = written(steps);
    for fill in damaged {
        let (path, at) = place(&vfs, *fill);
        vfs.flip(&path, at, 1);
    }
    assert_eq!(open(&vfs).is_err(), !damaged.is_empty());
    fills(&vfs, index, term)
}

#[test]
fn damage_in_an_applied_entry_costs_nothing() {
    let steps: Vec<_> = (1..=30).map(|it| one(it.into(), 1 + u64::from(it) / 7, it)).collect();
    for damaged in 1..=13 {
        assert_eq!(salvaged(&steps, &[damaged], (13, 2)), (14..=30).collect::<Vec<_>>());
    }
}

#[test]
fn entries_end_before_the_damaged_one() {
    let steps = [one(1, 1, 1), one(2, 1, 2), one(3, 2, 3), one(4, 2, 4), one(5, 2, 5)];
    assert_eq!(salvaged(&steps, &[4], (1, 1)), [2, 3]);
}

#[test]
fn replaced_entries_and_those_of_other_groups_are_left_out() {
    let other = save(1, 3, vec![entry(2, 9, 5000)]);
    let other = [save(1, 1, vec![entry(1, 8, 1); 2]), other];
    let steps = [&[one(1, 1, 1), one(2, 1, 2), one(3, 1, 3), one(2, 2, 4)][..], &other].concat();
    assert_eq!(salvaged(&steps, &[1], (1, 1)), [4]);
    let install = Step::Install { group: 0, hard_state: hard_state(2, None), base: base(9, 2) };
    assert_eq!(salvaged(&[one(1, 1, 1), one(2, 1, 2), install], &[], (1, 1)), [0; 0]);
}

/// The damaged batch has replaced entry 2, so entry 3 does not follow the entry 2 that is readable.
#[test]
fn entries_of_two_terms_are_not_joined_across_damage() {
    let steps = [one(1, 1, 1), one(2, 1, 2), one(2, 2, 3), one(3, 2, 4)];
    assert_eq!(salvaged(&steps, &[3], (1, 1)), [2]);
    let unrelated = save(1, 1, vec![entry(1, 3, 5000)]);
    let steps = [one(1, 1, 1), one(2, 1, 2), unrelated, one(3, 1, 4)];
    assert_eq!(salvaged(&steps, &[3], (1, 1)), [2, 4]);
}

#[test]
fn entries_behind_another_entry_than_the_applied_one_are_left_out() {
    let steps = [one(1, 1, 1), one(2, 3, 2), one(1, 2, 3)];
    assert_eq!(salvaged(&steps, &[3], (1, 2)), [0; 0]);
}

/// Entry 2 may follow another entry 1 than the applied one, and a later hole may have replaced it.
#[test]
fn first_entry_of_a_later_term_counts_only_after_the_last_hole() {
    let other = |index, fill| save(1, index, vec![entry(1, fill, 5000)]);
    let steps = [other(1, 7), one(1, 1, 1), one(2, 2, 2), other(2, 8), other(3, 9)];
    assert_eq!(salvaged(&steps, &[1, 8], (1, 1)), [0; 0]);
    let steps = [one(1, 1, 1), other(1, 7), one(2, 2, 2)];
    assert_eq!(salvaged(&steps, &[7], (1, 1)), [2]);
}

#[test]
fn unreadable_sector_costs_only_its_batch() {
    let vfs = written(&[one(1, 1, 1), one(2, 1, 2), one(3, 1, 3), one(4, 1, 4), one(5, 1, 5)]);
    let (path, at) = place(&vfs, 2);
    assert_eq!(fills(&BadSectorVfs::new(Arc::new(vfs), &path, at), 3, 1), [4, 5]);
}

#[test]
fn intact_log_gives_what_recovery_gives() {
    let vfs = MemoryVfs::new();
    let (mut wal, _) = open(&vfs).unwrap();
    for steps in lively_rounds(150) {
        append(&mut wal, &steps).unwrap();
        wal.sync().unwrap();
    }
    drop(wal);
    for (group, log) in open(&vfs).unwrap().1 {
        assert_eq!(salvage_entries(&vfs, dir(), group, log.base()), log.entries, "group {group}");
    }
}
