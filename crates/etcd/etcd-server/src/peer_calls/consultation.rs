//! Answers a member that has paused, after a read barrier.
//!
//! That member checks its callers by its own users and roles, so it is told nothing unless those
//! are still the cluster's.

use std::time::Duration;

use prost::Message as _;
use quorate_etcd_disk::backup::Export;
use quorate_etcd_kv::Reader;
use quorate_host::nanoseconds;

use crate::members;
use crate::messages::{Answer, Consultation, Consulted, SNAPSHOT_PAGE_BYTES};
use crate::shared::{Shared, redirect::RelayedSnapshot};

/// The most snapshots that are open for other members. Each holds an old state.
const RELAYED_SNAPSHOTS_MAX: usize = 2;
/// One of them is dropped if nobody asks for its next page in this time.
const RELAYED_SNAPSHOT_IDLE: Duration = Duration::from_secs(30);
/// The most chunks that are read for one page. They are empty while the snapshot is measured.
const PAGE_CHUNKS_MAX: usize = 16;

/// May wait for the disk.
pub(super) fn answer(shared: &Shared, asked: Consultation) -> Answer {
    if !shared.readiness.serves() {
        return Answer::TryAgain;
    }
    let reader = shared.state.reader.copy();
    let found = if !asked.has(reader.auth()) {
        Err("users or roles have changed since its pause".to_owned())
    } else if let Some(number) = asked.snapshot {
        page(shared, reader, number, asked.page)
    } else {
        let members = members::list(shared);
        let alarms = reader.alarms().map_err(|error| error.to_string());
        alarms.map(|alarms| Consulted { members, alarms, ..Consulted::default() })
    };
    found.map_or_else(Answer::Failed, |found| Answer::Inspected(found.encode_to_vec().into()))
}

/// Reads a page of the snapshot `number`. The first one opens it.
fn page(shared: &Shared, reader: Reader, number: u64, page: u64) -> Result<Consulted, String> {
    let open = &shared.redirect.relayed_snapshots;
    let known = open.lock().remove(&number).filter(|it| it.next_page == page);
    let mut export = match known {
        Some(known) => known.export,
        None if page > 0 => return Err("its peer has dropped the snapshot".to_owned()),
        None if open.lock().len() >= RELAYED_SNAPSHOTS_MAX => {
            return Err(format!("its peer sends {RELAYED_SNAPSHOTS_MAX} snapshots already"));
        }
        None if shared.is_loading(&reader) => return Err("its standby is loading".to_owned()),
        None => Export::new(reader, members::provenance(shared)),
    };
    let mut bytes = Vec::new();
    let mut is_last = false;
    for _ in 0..PAGE_CHUNKS_MAX {
        match export.next() {
            Some(chunk) => bytes.extend_from_slice(&chunk.map_err(|error| error.to_string())?),
            None => is_last = true,
        }
        if is_last || bytes.len() >= SNAPSHOT_PAGE_BYTES {
            break;
        }
    }
    let size_bytes = export.size_bytes();
    if !is_last {
        let read_at = shared.host.clock.now();
        open.lock().insert(number, RelayedSnapshot { export, next_page: page + 1, read_at });
    }
    Ok(Consulted { page: bytes.into(), size_bytes, is_last, ..Consulted::default() })
}

/// Drops the snapshots whose clients have left. To be called at each tick.
pub(crate) fn tick(shared: &Shared) {
    let mut open = shared.redirect.relayed_snapshots.lock();
    if !open.is_empty() {
        shared.host.idleness.note_work();
        let now = shared.host.clock.now();
        open.retain(|_, it| now.since(it.read_at) < nanoseconds(RELAYED_SNAPSHOT_IDLE));
    }
}
