//! Power cuts and failing disks.

use quorate_engine::{Batch, Durability, Engine, Error};
use quorate_test_support::sweep;
use quorate_vfs::{CrashStyle, Faults, MemoryVfs};

use crate::workload::{
    Model, TABLES, Workload, compact_until_idle, content, dir, has_base, open, table_bytes,
};

type Script = fn(&mut Workload) -> Result<(), Error>;

fn mixed(load: &mut Workload) -> Result<(), Error> {
    (1..=75).try_for_each(|step| match step % 30 {
        0 => load.replace(),
        8 => load.replace_as(Durability::Relaxed),
        15 => load.commit(Durability::Durable),
        _ => load.step(),
    })
}

fn in_parts(load: &mut Workload) -> Result<(), Error> {
    (0..4).try_for_each(|_| load.commit(Durability::Durable))?;
    load.commit(Durability::Relaxed)?;
    load.commit_in_parts()?;
    load.commit(Durability::Durable)
}

fn largest(load: &mut Workload) -> Result<(), Error> {
    (load.has_largest, load.upgrade_at) = (true, 0);
    load.commit(Durability::Relaxed)?;
    load.commit(Durability::Durable)
}

/// Runs the same workload until it ends or fails. Gives the model after each commit that was begun,
/// and how many of those the engine called durable.
fn run(vfs: &MemoryVfs, script: Script, faults: Faults) -> (Vec<Model>, u64, Result<(), Error>) {
    vfs.set_faults(faults);
    let mut load = match open(vfs) {
        Ok(engine) => Workload::new(engine, 3),
        Err(error) => return (vec![Model::new()], 0, Err(error)),
    };
    load.history = Some(vec![Model::new()]);
    let outcome = script(&mut load);
    let outcome = outcome.and_then(|()| {
        load.jobs.drain(..).for_each(|job| job());
        while let Some(job) = load.engine.next_compaction()? {
            job();
        }
        Ok(())
    });
    (load.history.unwrap(), load.durable, outcome)
}

fn assert_a_prefix_survives(vfs: &MemoryVfs, history: &[Model], durable: u64, case: &str) {
    let mut engine = open(vfs).unwrap_or_else(|error| panic!("{case}: {error}"));
    let found = content(&*engine.view().unwrap()).unwrap_or_else(|error| panic!("{case}: {error}"));
    let commits = found.get(&(TABLES[2], b"commits".to_vec()));
    let commits = commits.map_or(0, |bytes| u64::from_be_bytes(bytes[..].try_into().unwrap()));
    assert!(commits >= durable, "{case}: {commits} of {durable} durable commits");
    assert!(found == history[usize::try_from(commits).unwrap()], "{case}");
    assert_eq!(table_bytes(vfs), engine.size_bytes().unwrap().total, "{case}: orphans");
    let bases = vfs.files().into_iter().filter(|it| it.0.extension() == Some("manifest".as_ref()));
    assert!(bases.count() <= 1, "{case}: orphans");
    if commits.is_multiple_of(8) {
        compact_until_idle(&mut engine);
    }
}

#[test]
fn a_power_cut_at_any_call_keeps_a_prefix_of_the_commits() {
    let vfs = cut_everywhere(mixed);
    assert!(vfs.counts().dir_syncs > 25 && has_base(&vfs), "{:?}", vfs.counts());
}

#[test]
fn a_power_cut_keeps_all_parts_of_a_change_or_none() {
    cut_everywhere(in_parts);
}

#[test]
fn a_power_cut_keeps_a_prefix_with_the_largest_keys_and_values() {
    let vfs = cut_everywhere(largest);
    assert!(has_base(&vfs) && table_bytes(&vfs) < 1 << 20, "{:?}", vfs.files());
}

#[test]
fn parts_leave_memory_and_their_replaced_files_go_with_the_next_flush() {
    let vfs = MemoryVfs::new();
    let mut load = Workload::new(open(&vfs).unwrap(), 3);
    (0..4).for_each(|_| load.commit(Durability::Durable).unwrap());
    let manifest = dir().join("manifest");
    let before = load.engine.written_bytes();
    let durable = vfs.content(&manifest);
    (0..3).for_each(|_| {
        assert!(load.engine.begin_part());
        load.commit(Durability::Relaxed).unwrap();
        load.engine.begin_flush().unwrap()();
        compact_until_idle(&mut load.engine);
    });
    assert!(load.engine.written_bytes() > before && vfs.content(&manifest) == durable);
    assert!(table_bytes(&vfs) > load.engine.size_bytes().unwrap().total);

    load.engine.commit(Batch::new(), Durability::Durable).unwrap();
    compact_until_idle(&mut load.engine);
    assert_eq!(table_bytes(&vfs), load.engine.size_bytes().unwrap().total);
    let crashed = vfs.crashed_copy(CrashStyle::Scatter, 1);
    assert_eq!(content(&*open(&crashed).unwrap().view().unwrap()).unwrap(), load.model);
}

/// Cuts the power at each call of `script` in turn. Returns the disk of a run without a cut.
fn cut_everywhere(script: Script) -> MemoryVfs {
    let whole = MemoryVfs::new();
    run(&whole, script, Faults::default()).2.unwrap();
    let mut last_writes = None;
    let calls = whole.counts().total;
    for call in sweep(0..calls, usize::try_from(calls / 5).unwrap() + 1) {
        let vfs = MemoryVfs::new();
        let (history, durable, _) =
            run(&vfs, script, Faults { power_off_at_call: Some(call), ..Faults::default() });
        // A cut at a read leaves the same disk as a cut at the call before it.
        let writes = Some(vfs.counts().total - vfs.counts().reads);
        if std::mem::replace(&mut last_writes, writes) == writes {
            continue;
        }
        for style in CrashStyle::ALL {
            let case = format!("call {call}, {style:?}");
            assert_a_prefix_survives(&vfs.crashed_copy(style, call), &history, durable, &case);
        }
    }
    whole
}

#[test]
fn a_failed_write_or_sync_is_reported_and_loses_nothing_durable() {
    let vfs = MemoryVfs::new();
    run(&vfs, mixed, Faults::default()).2.unwrap();
    let writes = (0..vfs.counts().writes).map(|n| Faults { fail_write: Some(n), ..<_>::default() });
    let syncs = (0..vfs.counts().syncs).map(|n| Faults { fail_sync: Some(n), ..<_>::default() });
    for faults in sweep(writes.chain(syncs), 7) {
        let vfs = MemoryVfs::new();
        let (history, durable, outcome) = run(&vfs, mixed, faults);
        assert!(matches!(outcome, Err(Error::Io { .. })), "{faults:?}: {outcome:?}");
        vfs.crash(CrashStyle::Scatter, durable);
        assert_a_prefix_survives(&vfs, &history, durable, &format!("{faults:?}"));
    }
}

#[test]
fn a_failed_flush_is_final_and_its_writes_stay_readable() {
    let vfs = MemoryVfs::new();
    let mut load = Workload::new(open(&vfs).unwrap(), 1);
    load.commit(Durability::Relaxed).unwrap();
    vfs.set_faults(Faults { fail_sync: Some(0), ..Faults::default() });
    load.engine.begin_flush().unwrap()();
    assert!(matches!(load.engine.end_flush(), Err(Error::Io { .. })));
    assert!(load.engine.commit(Batch::new(), Durability::Relaxed).is_err());
    assert!(load.engine.next_compaction().is_err());
    assert_eq!(content(&*load.engine.view().unwrap()).unwrap(), load.model);
}

#[test]
fn what_outlives_an_engine_leaves_the_directory_alone() {
    let vfs = MemoryVfs::new();
    let mut load = Workload::new(open(&vfs).unwrap(), 1);
    (0..3).for_each(|_| load.commit(Durability::Durable).unwrap());
    load.commit(Durability::Relaxed).unwrap();
    let jobs =
        [load.engine.begin_flush().unwrap(), load.engine.next_compaction().unwrap().unwrap()];
    let view = load.engine.view().unwrap();
    let mut writer = load.engine.ingest_writer();
    writer.put(TABLES[0], b"a", b"1").unwrap();
    assert!(open(&vfs).is_err(), "the directory is locked");
    drop(load.engine);

    let mut next = Workload::new(open(&vfs).unwrap(), 2);
    next.commit(Durability::Durable).unwrap();
    let files = vfs.files();
    for job in jobs {
        job();
    }
    assert!(writer.finish().is_err());
    drop(view);
    assert_eq!(vfs.files(), files);
}
