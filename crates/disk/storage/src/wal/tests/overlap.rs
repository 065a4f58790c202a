//! Overlapped syncs end in any order: no batch is reported before it is durable, and recovery
//! still tells a torn tail from damage.

use quorate_test_support::cases;
use quorate_vfs::{CrashStyle, Faults, Open};

use super::*;

const PAGE: usize = 4096;

fn config() -> WalConfig {
    WalConfig { segment_bytes: 32 << 10, ..WalConfig::default() }
}

fn first_segment() -> std::path::PathBuf {
    dir().join(segments::file_name(1))
}

/// Appends entry `index` of group 0 as a batch of its own.
fn begin(wal: &mut Wal, index: u8) -> PendingSync {
    let steps = [save(0, index.into(), vec![entry(1, index, 700)])];
    wal.append_overlapped(&records(&steps)).unwrap().unwrap()
}

/// A log with the syncs of its batches 2, 3 and 4, which hold the entries 1, 2 and 3.
fn three_running() -> (MemoryVfs, Wal, [PendingSync; 3]) {
    let vfs = MemoryVfs::new();
    let (mut wal, _) = open_with(&vfs, config()).unwrap();
    let syncs = [1, 2, 3].map(|index| begin(&mut wal, index));
    assert_eq!(syncs.each_ref().map(PendingSync::batch), [2, 3, 4]);
    (vfs, wal, syncs)
}

fn entries_after(vfs: &MemoryVfs, style: CrashStyle) -> Result<usize, LogError> {
    let (_, groups) = open_with(&vfs.crashed_copy(style, 0), config())?;
    Ok(groups.get(&GroupId(0)).map_or(0, |log| log.entries.len()))
}

/// A copy of the disk in which the pages of these entries are lost.
fn without_entries(vfs: &MemoryVfs, lost: impl IntoIterator<Item = usize>) -> MemoryVfs {
    let copy = vfs.crashed_copy(CrashStyle::KeepAll, 0);
    let mut image = copy.content(&first_segment()).unwrap();
    for index in lost {
        // The first entry shares its page with the batch of the opening.
        let start = index * PAGE + if index == 1 { 72 } else { 0 };
        image[start..(index + 1) * PAGE].fill(0);
    }
    copy.put(&first_segment(), &image);
    copy
}

fn fail_next_sync(vfs: &MemoryVfs) {
    vfs.set_faults(Faults { fail_sync: Some(0), ..Faults::default() });
}

#[test]
fn batches_are_reported_in_order_and_none_by_an_earlier_sync() {
    let (vfs, wal, [first, second, third]) = three_running();
    assert_eq!(first.finish().unwrap(), 2);
    assert_eq!(entries_after(&vfs, CrashStyle::LoseAll).unwrap(), 1);
    assert_eq!(third.finish().unwrap(), 2);
    assert_eq!(second.finish().unwrap(), 4);
    assert_eq!(entries_after(&vfs, CrashStyle::LoseAll).unwrap(), 3);
    assert_eq!(wal.stats().syncs, 4);
}

#[test]
fn failed_sync_is_never_passed() {
    let (vfs, mut wal, [first, second, third]) = three_running();
    fail_next_sync(&vfs);
    assert!(second.finish().is_err());
    assert!(first.finish().is_err() && third.finish().is_err());
    assert!(wal.append_overlapped(&[]).is_err() && append(&mut wal, &[]).is_err());
    assert!(wal.sync().is_err());
    assert_eq!(entries_after(&vfs, CrashStyle::LoseAll).unwrap(), 0);
}

/// The second handle is younger than the failure, which the first one has yet to report.
#[test]
fn success_of_a_later_sync_does_not_hide_a_lost_batch() {
    let vfs = MemoryVfs::new();
    let (mut wal, _) = open_with(&vfs, config()).unwrap();
    let first = begin(&mut wal, 1);
    fail_next_sync(&vfs);
    vfs.open(&first_segment(), Open::Existing).unwrap().sync_data().unwrap_err();
    assert_eq!(begin(&mut wal, 2).finish().unwrap(), 1);
    assert!(first.finish().is_err());
    assert_eq!(entries_after(&vfs, CrashStyle::LoseAll).unwrap(), 0);
}

#[test]
fn failed_mark_is_final() {
    let (vfs, mut wal, [first, second, _]) = three_running();
    vfs.set_faults(Faults { fail_write: Some(0), ..Faults::default() });
    assert!(first.finish().is_err());
    assert!(second.finish().is_err() && wal.sync().is_err());
}

#[test]
fn failed_overlapped_write_is_final() {
    let (vfs, mut wal, _syncs) = three_running();
    vfs.set_faults(Faults { fail_write: Some(0), ..Faults::default() });
    assert!(wal.append_overlapped(&[]).is_err());
    assert!(wal.append_overlapped(&[]).is_err());
}

#[test]
fn own_sync_overtakes_running_ones_and_is_not_taken_back() {
    let (_, mut wal, syncs) = three_running();
    wal.sync().unwrap();
    assert_eq!(syncs.map(|sync| sync.finish().unwrap()), [4; 3]);
    assert!(wal.ledger.take_handle(1).is_none());
}

#[test]
fn unsynced_batches_that_are_torn_in_any_order_are_a_tail() {
    let (vfs, _wal, _syncs) = three_running();
    for set in 0..8 {
        let lost = || (1..=3).filter(move |index| set >> (index - 1) & 1 == 1);
        let copy = without_entries(&vfs, lost());
        let kept = lost().next().map_or(3, |first| first - 1);
        // The second start finds the stale batches behind those of the first.
        for _ in 0..2 {
            let (_, groups) = open_with(&copy, config()).unwrap();
            assert_eq!(groups.values().map(|log| log.entries.len()).sum::<usize>(), kept);
        }
    }
}

#[test]
fn loss_of_a_reported_batch_is_damage_by_its_mark_or_by_a_later_header() {
    let (vfs, mut wal, [first, _second, _third]) = three_running();
    let marks = dir().join(marks::FILE_NAME);
    let old_marks = vfs.content(&marks).unwrap();
    first.finish().unwrap();
    let is_damage = |vfs: &MemoryVfs| matches!(open(vfs), Err(LogError::Corrupt { .. }));
    assert!(is_damage(&without_entries(&vfs, [1])));
    assert!(!is_damage(&without_entries(&vfs, [2])));
    let _fourth = begin(&mut wal, 4);
    for (lost, expected) in [(1, true), (2, false)] {
        let copy = without_entries(&vfs, [lost]);
        copy.put(&marks, &old_marks);
        assert_eq!(is_damage(&copy), expected);
    }
}

#[test]
fn padding_ends_a_page_and_spares_every_group() {
    let vfs = MemoryVfs::new();
    let (mut wal, _) = open(&vfs).unwrap();
    let mut model = Vec::new();
    for (index, bytes) in (1..).zip((3700..4100).step_by(7)) {
        model.push(entry(1, 9, bytes));
        let steps = [save(u64::MAX, index, vec![entry(1, 9, bytes)])];
        wal.append_overlapped(&records(&steps)).unwrap().unwrap().finish().unwrap();
        let size_bytes = wal.segments.get(wal.next.segment).unwrap().size_bytes;
        assert!(wal.end.is_multiple_of(4096) && wal.end <= size_bytes, "{bytes}");
    }
    drop(wal);
    let (_, groups) = open(&vfs).unwrap();
    let found: Vec<_> = groups.into_iter().map(|(group, log)| (group, log.entries)).collect();
    assert_eq!(found, [(GroupId(u64::MAX), model)]);
}

#[test]
fn padding_has_its_documented_bytes() {
    let (vfs, _wal, _syncs) = three_running();
    let image = vfs.content(&first_segment()).unwrap();
    let padding = &image[2 * PAGE + 56 + 752..3 * PAGE - 16];
    let (save, removed) = padding.split_at(padding.len() - 24);
    let head = |body: u32, kind: u32, count: u32| {
        [body, kind, count, u32::MAX, u32::MAX].map(u32::to_le_bytes).concat()
    };
    assert_eq!(save[4..24], head(3224, 1, 1));
    assert_eq!(save[24..52], [1, 0, 1, 0, 3196, 3196, 0].map(u32::to_le_bytes).concat());
    assert_eq!(save[52..], [0; 3196]);
    assert_eq!(removed[4..], head(0, 6, 0));
}

#[test]
fn directory_stays_locked_until_the_last_sync_ends() {
    let (vfs, wal, syncs) = three_running();
    drop(wal);
    assert!(open(&vfs).is_err());
    drop(syncs);
    open(&vfs).unwrap();
}

/// Up to four syncs run through rotations and retirements, and the power goes after each step.
#[test]
fn power_cut_between_overlapped_syncs_loses_nothing_reported() {
    for seed in 0..cases(3, 40) {
        let vfs = MemoryVfs::with_seed(seed);
        let (mut wal, _) = open_with(&vfs, config()).unwrap();
        let mut model = MemoryLogStore::new();
        // The state after each batch, from the opening's on.
        let mut states = vec![Groups::new()];
        let mut durable = 1;
        let mut running = Vec::new();
        for steps in lively_rounds(60).iter().filter(|steps| !steps.is_empty()) {
            append(&mut model, steps).unwrap();
            states.push(all_of(&model, 3));
            if let Some(sync) = wal.append_overlapped(&records(steps)).unwrap() {
                running.push(sync);
            } else {
                wal.sync().unwrap();
                durable = states.len();
            }
            let draw = || usize::try_from(vfs.random().unwrap() % 1000).unwrap();
            while running.len() > draw() % 5 {
                let reported = running.swap_remove(draw() % running.len()).finish().unwrap();
                durable = durable.max(usize::try_from(reported).unwrap());
            }
            for style in CrashStyle::ALL {
                let copy = vfs.crashed_copy(style, vfs.random().unwrap());
                let groups = without_empty(open_with(&copy, config()).unwrap().1);
                assert!(states[durable - 1..].contains(&groups), "seed {seed}, {style:?}");
            }
        }
        assert!(wal.segments.oldest() > Some(1), "a segment was retired");
    }
}

#[test]
fn rotation_syncs_the_running_batches_and_leaves_their_handles_behind() {
    let (vfs, mut wal, [first, second, _third]) = three_running();
    let steps = [save(0, 4, vec![entry(1, 4, 20_000)])];
    first.finish().unwrap();
    second.finish().unwrap();
    let fourth = wal.append_overlapped(&records(&steps)).unwrap().unwrap();
    assert_eq!(wal.next.segment, 2);
    assert_eq!(entries_after(&vfs, CrashStyle::LoseAll).unwrap(), 3);
    assert_eq!(fourth.finish().unwrap(), 4, "the third sync has not ended");
    assert_eq!(entries_after(&vfs, CrashStyle::LoseAll).unwrap(), 4);
}

#[test]
fn batch_that_frees_a_segment_is_left_to_the_own_sync() {
    let (_, mut wal, _syncs) = three_running();
    append(&mut wal, &[save(0, 4, vec![entry(1, 4, 20_000)])]).unwrap();
    let steps = [Step::Compacted { group: 0, base: base(3, 1) }];
    assert!(wal.append_overlapped(&records(&steps)).unwrap().is_none());
    assert_eq!(wal.segments.oldest(), Some(1));
    wal.sync().unwrap();
    assert_eq!(wal.segments.oldest(), Some(2));
}
