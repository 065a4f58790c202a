//! Flags for the quota, history compaction, defragmentation and durability.

use quorate_cli_common::flags::{
    storage::CompactionMode,
    values::{self, ValueError},
};

use super::{Flag, Modes, OLD_NAME, Protects, switch, text};
use crate::flags::settings::Draft;

pub(super) const FLAGS: &[Flag] = &[
    text(
        "quota-backend-bytes",
        "BYTES",
        "'0'",
        Modes::MEMBERS,
        Protects::Nothing,
        quota,
        "Raise the NOSPACE alarm when keys, values and history exceed this size. 0 means 2 GiB, \
         and a negative value means no limit. `ctl settings` overrides it.",
    ),
    text(
        "disk-reserve-bytes",
        "BYTES",
        "depends on the disk's size",
        Modes::ALL,
        Protects::Nothing,
        |draft, value| values::number(value).map(|bytes| draft.disk_reserve_bytes = Some(bytes)),
        "Refuse writes that add data when less disk space than this is free; 0 disables the \
         reserve.",
    )
    .own(),
    text(
        "auto-compaction-mode",
        "MODE",
        "'periodic'",
        Modes::MEMBERS,
        Protects::Nothing,
        compaction_mode,
        "'periodic' keeps history by age, 'revision' by number of revisions.",
    ),
    text(
        "auto-compaction-retention",
        "VALUE",
        "'0'",
        Modes::MEMBERS,
        Protects::Nothing,
        compaction_retention,
        "History that automatic compaction keeps: hours or a duration in periodic mode, \
         revisions in revision mode. 0 disables it. `ctl settings` overrides it.",
    ),
    switch(
        "protect-retention",
        "'false'",
        Modes::MEMBERS,
        Protects::Nothing,
        |draft, value| values::boolean(value).map(|is_on| draft.protects_retention = is_on),
        "Stop a client's compaction at the history that --auto-compaction-retention keeps.",
    )
    .own(),
    switch(
        "auto-defrag",
        "'true'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        auto_defragment,
        "Defragment automatically, to return free space to the file system.",
    )
    .own(),
    text(
        "bootstrap-defrag-threshold-megabytes",
        "MIB",
        "'0'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        start_defragment,
        "Defragment after startup if this many MiB of the state file are free; 0 disables it.",
    ),
    text(
        "experimental-bootstrap-defrag-threshold-megabytes",
        "MIB",
        "'0'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        start_defragment,
        OLD_NAME,
    ),
    text(
        "memtable-bytes",
        "BYTES",
        "'4194304'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        memtable,
        "Applied writes that are buffered in memory before a flush. Bounds the log replay at \
         startup.",
    )
    .own(),
    text(
        "memory-limit-bytes",
        "BYTES",
        "'0'",
        Modes::ALL,
        Protects::Nothing,
        memory_limit,
        "Memory to fit into, if that is less than the limit of the cgroup and the machine's \
         memory; 0 uses those.",
    )
    .own(),
    text(
        "block-cache-bytes",
        "BYTES",
        "'0'",
        Modes::ALL,
        Protects::Nothing,
        block_cache,
        "Memory for blocks of table files, for etcd's keys and for regions each; 0 lets it grow \
         with the data, up to 384 MiB.",
    )
    .own(),
    text(
        "file-compaction-bytes-per-second",
        "BYTES",
        "'134217728'",
        Modes::ALL,
        Protects::Nothing,
        file_compaction_rate,
        "Write rate of the compaction of table files, unless it falls behind; 0 disables the \
         limit.",
    )
    .own(),
    text(
        "scrub-interval",
        "DURATION",
        "'24h0m0s'",
        Modes::ALL,
        Protects::Nothing,
        scrub_interval,
        "Time in which the checksums of all table files are verified once; 0 disables the \
         scrub.",
    )
    .own(),
    text(
        "wal-dir",
        "DIR",
        "''",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        wal_dir,
        "The location of etcd's WAL, read only to import etcd's data directory. Quorate's own \
         log is always in --data-dir.",
    ),
    switch(
        "unsafe-no-fsync",
        "'false'",
        Modes::STORES.and(Modes::BFT),
        Protects::Nothing,
        no_fsync,
        "Disable fsync. Unsafe: a power failure loses acknowledged writes.",
    ),
];

fn quota(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.quota_backend_bytes = values::number(value)?;
    Ok(())
}

fn compaction_mode(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.compaction_mode = CompactionMode::parse(value)?;
    Ok(())
}

/// The unit depends on the mode, so the value is parsed once both are known.
#[allow(clippy::unnecessary_wraps, reason = "all setters share one signature")]
fn compaction_retention(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    value.clone_into(&mut draft.compaction_retention);
    Ok(())
}

fn auto_defragment(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.upkeep.defragments_unasked = values::boolean(value)?;
    Ok(())
}

fn start_defragment(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.upkeep.start_defragment_bytes = values::number::<u64>(value)?.saturating_mul(1 << 20);
    Ok(())
}

fn memory_limit(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.memory_limit_bytes = Some(zero_or_a_mebibyte(value)?).filter(|bytes| *bytes > 0);
    Ok(())
}

fn block_cache(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.engine.cache_bytes = Some(zero_or_a_mebibyte(value)?).filter(|bytes| *bytes > 0);
    Ok(())
}

fn file_compaction_rate(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.engine.compaction_bytes_per_second = zero_or_a_mebibyte(value)? as u64;
    Ok(())
}

/// Refuses a number that was probably meant in MiB.
fn zero_or_a_mebibyte(value: &str) -> Result<usize, ValueError> {
    let bytes = Some(values::number(value)?).filter(|bytes| *bytes == 0 || *bytes >= 1 << 20);
    bytes.ok_or_else(|| "the unit is bytes: give 0, or at least 1048576".to_owned())
}

fn scrub_interval(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.engine.scrub_interval = values::duration(value)?;
    Ok(())
}

fn memtable(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.memtable_bytes = values::number(value)?;
    Ok(())
}

#[allow(clippy::unnecessary_wraps, reason = "all setters share one signature")]
fn wal_dir(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    if !value.is_empty() {
        draft.warnings.push(
            "--wal-dir is only read to import etcd's data: Quorate's log is in --data-dir"
                .to_owned(),
        );
        draft.upkeep.etcd_wal_dir = Some(value.into());
    }
    Ok(())
}

fn no_fsync(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.unsafe_no_fsync = values::boolean(value)?;
    Ok(())
}
