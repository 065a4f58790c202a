//! After an erasure no file holds a dropped entry, and no crash during it loses another.

use super::*;
use quorate_vfs::{CrashStyle, Faults};

const SECRET: u8 = 0xa5;

fn holds_secret(vfs: &MemoryVfs) -> bool {
    let has = |content: Vec<u8>| content.windows(16).any(|bytes| bytes == [SECRET; 16]);
    vfs.files().iter().any(|(path, _)| has(vfs.content(path).unwrap()))
}

/// A log with dropped secrets in spare files, in closed segments that an idle group pins, and in a
/// record that also has a live entry. Returns its content too.
fn with_secrets(vfs: &MemoryVfs) -> (Wal, Groups) {
    let (mut wal, _) = open(vfs).unwrap();
    let mut model = MemoryLogStore::new();
    let mut steps = Vec::new();
    for index in 1..=20 {
        steps.push(save(0, index, vec![entry(1, SECRET, 1_000)]));
        if index > 12 {
            steps.push(save(1, index - 12, vec![entry(1, 7, 600)]));
        }
    }
    steps.push(save(0, 21, vec![entry(1, SECRET, 100), entry(1, 8, 100)]));
    steps.push(Step::Compacted { group: 0, base: base(21, 1) });
    for step in steps.chunks(1) {
        append(&mut wal, step).unwrap();
        append(&mut model, step).unwrap();
    }
    wal.sync().unwrap();
    assert!(wal.stats().spare_segments == 2 && wal.stats().segments > 2, "{:?}", wal.stats());
    (wal, all_of(&model, 2))
}

fn erase(wal: &mut Wal) -> Result<(), LogError> {
    wal.begin_erasure()?;
    for _ in 0..100 {
        if wal.continue_erasure()? {
            return Ok(());
        }
    }
    panic!("the erasure does not end");
}

#[test]
fn a_crash_at_any_call_of_an_erasure_loses_nothing_and_a_finished_one_lasts() {
    for cut in 0.. {
        let vfs = MemoryVfs::new();
        let (mut wal, expected) = with_secrets(&vfs);
        assert!(holds_secret(&vfs));
        vfs.set_faults(Faults { power_off_at_call: Some(cut), ..Faults::default() });
        let is_finished = erase(&mut wal).is_ok();
        for style in CrashStyle::ALL {
            let disk = vfs.crashed_copy(style, cut);
            assert!(!(is_finished && holds_secret(&disk)), "{style:?}");
            let (mut wal, groups) = open(&disk).unwrap();
            assert_eq!(groups, expected, "cut at call {cut}, {style:?}");
            erase(&mut wal).unwrap();
            assert!(!holds_secret(&disk), "cut at call {cut}, {style:?}");
        }
        if is_finished {
            assert!(cut > 20, "{cut}");
            return;
        }
    }
}

#[test]
fn an_erasure_without_room_fails_and_leaves_the_log_usable() {
    let capacity_bytes = Some(2 * SEGMENT_BYTES_MIN - 1);
    let no_bytes = Faults { capacity_bytes, ..Faults::default() };
    for faults in [no_bytes, Faults { no_new_files: true, ..Faults::default() }] {
        let vfs = MemoryVfs::new();
        let (mut wal, _) = open(&vfs).unwrap();
        append(&mut wal, &[save(0, 1, vec![entry(1, SECRET, 100)])]).unwrap();
        append(&mut wal, &[Step::Compacted { group: 0, base: base(1, 1) }]).unwrap();
        vfs.set_faults(faults);
        assert!(matches!(erase(&mut wal), Err(LogError::Full { .. })));
        append(&mut wal, &[save(0, 2, vec![entry(1, 1, 100)])]).unwrap();
        vfs.set_faults(Faults::default());
        erase(&mut wal).unwrap();
        assert!(!holds_secret(&vfs));
    }
}

#[test]
fn a_crash_after_an_erasure_has_begun_keeps_the_batch_that_was_unsynced() {
    let vfs = MemoryVfs::new();
    let (mut wal, _) = open(&vfs).unwrap();
    let entries = vec![entry(1, 7, 100)];
    append(&mut wal, &[save(0, 1, entries.clone())]).unwrap();
    wal.begin_erasure().unwrap();
    let (_, groups) = open(&vfs.crashed_copy(CrashStyle::LoseAll, 0)).unwrap();
    assert_eq!(groups[&GroupId(0)].entries, entries);
}

#[test]
fn an_erasure_does_not_revive_a_log_whose_write_has_failed() {
    let vfs = MemoryVfs::new();
    let (mut wal, _) = with_secrets(&vfs);
    wal.begin_erasure().unwrap();
    vfs.set_faults(Faults { fail_write: Some(0), ..Faults::default() });
    append(&mut wal, &[save(2, 1, vec![entry(1, 7, 100)])]).unwrap_err();
    vfs.set_faults(Faults::default());
    let calls = vfs.counts().total;
    assert!(wal.continue_erasure().is_err() && wal.begin_erasure().is_err());
    assert_eq!(vfs.counts().total, calls);
}

#[test]
fn an_erasure_that_ran_out_of_room_copies_the_rest_later() {
    let vfs = MemoryVfs::new();
    let (mut wal, expected) = with_secrets(&vfs);
    wal.begin_erasure().unwrap();
    let failure = (0..100).find_map(|_| {
        let used_bytes: u64 = vfs.files().iter().map(|(_, bytes)| bytes).sum();
        // The file of marks may grow, but no segment fits.
        let capacity_bytes = Some(used_bytes + SEGMENT_BYTES_MIN / 2);
        vfs.set_faults(Faults { capacity_bytes, ..Faults::default() });
        wal.continue_erasure().err()
    });
    assert!(matches!(failure, Some(LogError::Full { .. })), "{failure:?}");
    vfs.set_faults(Faults::default());
    assert!((0..100).any(|_| wal.continue_erasure().unwrap()), "the erasure does not end");
    assert!(!holds_secret(&vfs));
    read_back(&mut wal, &expected).unwrap();
}
