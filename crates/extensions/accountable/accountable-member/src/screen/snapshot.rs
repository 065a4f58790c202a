//! Reads a received snapshot as an install would, and changes nothing.

use std::{
    hash::RandomState,
    ops::{Bound, ControlFlow},
    path::Path,
};

use anyhow::{Context, ensure};
use bytes::Bytes;
use quorate_accountable::{ChainHead, KeyRegistry};
use quorate_engine::Direction;
use quorate_etcd_kv::{AccountRecords, Reader, StateCheck, TABLES};
use quorate_raft::EntryId;
use quorate_storage::snapshot::{Base, Record, SnapshotReader};
use quorate_vfs::Vfs;

use super::commands::{self, ALARM_ROWS_MAX, MEMBER_ROWS_MAX};

/// The most bytes of a snapshot's users, roles, members, alarms and counters.
pub(crate) const SNAPSHOT_RECORDS_BYTES_MAX: usize = 64 << 20;

/// Checks the order and the content of all rows. Returns the state without keys and leases.
pub(crate) fn read(vfs: &dyn Vfs, file: &Path, base: Option<&Base>) -> anyhow::Result<Reader> {
    let mut reader = SnapshotReader::open(vfs, file)?;
    let mut check = StateCheck::new(RandomState::new());
    let mut tables = TABLES.into_iter();
    let mut table = None;
    let mut behind = Bytes::new();
    while let Some(record) = reader.next_record()? {
        if let Record::Table(name) = &record {
            let known = tables.find(|table| table.0 == name);
            table = Some(known.with_context(|| format!("table {name:?} is out of place"))?);
            behind = Bytes::new();
        }
        let Some(table) = table else { continue };
        let mut row = |key: &[u8], value: &[u8]| {
            ensure!(table.0 != "site", "it has records of sites");
            check.row(table, key, value)?;
            let fits = check.held_bytes() <= SNAPSHOT_RECORDS_BYTES_MAX;
            ensure!(fits, "table {} is too large", table.0);
            Ok(())
        };
        if let Record::Pair(key, value) = &record {
            ensure!(behind < key, "the keys of {} do not ascend", table.0);
            row(key, value)?;
            behind = key.clone();
        } else if let Record::Kept(first, last) = &record {
            ensure!(behind < first && first <= last, "the keys of {} do not ascend", table.0);
            let base = base.context("it leaves out data that this member does not have")?;
            let range = (Bound::Included(&**first), Bound::Included(&**last));
            let mut done = Ok(());
            base.view.scan(table, range, Direction::Forward, &mut |key, value| {
                done = row(key, value);
                if done.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
            done?;
            behind = last.clone();
        }
    }
    Ok(check.finish()?)
}

/// Checks that the `offered` state ends at `last`, and can follow the `own` one.
pub(crate) fn check(offered: &Reader, own: &Reader, last: EntryId) -> anyhow::Result<()> {
    let applied = offered.applied();
    ensure!(
        (applied.term, applied.index) == (last.term.0, last.index.0),
        "it is of entry {last}, and holds the state at {}/{}",
        applied.term,
        applied.index
    );
    ensure!(offered.compact_revision() <= offered.revision(), "it is compacted beyond its end");
    // A snapshot that the log has overtaken is not installed, and one's own state may be damaged.
    let is_ahead = applied.index > own.applied().index;
    let level = own.feature_level().unwrap_or_default();
    let has_chain = own.account_records().is_ok_and(|it| it.chain.is_some());
    let AccountRecords { chain, keys } = offered.account_records()?;
    let follows = offered.feature_level()? >= level
        && offered.revision() >= own.revision()
        && applied.term >= own.applied().term
        && (chain.is_some() || !has_chain);
    ensure!(follows || !is_ahead, "its term, revision, level or mode is behind this member's");
    if let Some(chain) = chain {
        ensure!(ChainHead::decode(&chain)?.last.index == applied.index, "its chain ends elsewhere");
        KeyRegistry::decode(&keys.context("it has no key registry")?)?;
    }
    let members = offered.member_infos()?;
    let fits = members.len() <= MEMBER_ROWS_MAX
        && members.iter().all(|info| commands::fits(info, 2))
        && offered.alarms()?.len() <= ALARM_ROWS_MAX;
    ensure!(fits, "its records of members or alarms are over their limits");
    Ok(())
}
