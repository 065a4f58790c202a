//! Compares the usage that a member reports for each quota with a recount of its prefix.
//!
//! The member counts in its index, and then adds each change. The recount shares none of that: it
//! reads pairs and events, as a client would.

use std::collections::BTreeMap;

use quorate_etcd_kv::{KeyRange, ReadError, Reader};
use quorate_etcd_proto::{
    etcdserverpb::RangeRequest,
    inspect::QuotaUsage,
    mvccpb::{KeyValue, event::EventType},
};
use quorate_host::StateMachine;

use super::{judge::Look, member::Member};
use crate::core::world::{Judge, Violation, hold};

/// What each version counts beyond its key and its value.
const OVERHEAD_BYTES: u64 = 64;

/// A member's visible state, if it has quotas. Usage is that of the newest state, so there is none
/// while a later one waits to become visible.
pub(super) fn newest_with_quotas(member: &Member) -> Option<Reader> {
    let reader = member.reader().filter(|it| it.auth().tenants().has_limits())?;
    let newest = member.running.as_ref()?.apply().machine().applied().index.0;
    (reader.applied().index == newest).then_some(reader)
}

/// Checks that a member at rest has counted all its quotas.
pub(super) fn check_counted(member: &Member) -> Result<(), Violation> {
    let is_counted = |state: Reader| state.auth().tenants().quotas().all(|it| it.is_counted);
    hold(member.reader().is_none_or(is_counted), Judge::Liveness, || {
        format!("member {} has not counted all its quotas", member.number)
    })
}

/// Compares all quotas in the newest state of a member. Returns `false` while it counts one.
///
/// # Errors
/// A usage differs from its recount; the state cannot be read.
pub(super) fn compare(member: usize, state: &Reader) -> Result<bool, Look> {
    let quotas: Vec<_> = state.auth().tenants().quotas().collect();
    if !quotas.iter().all(|usage| usage.is_counted) {
        return Ok(false);
    }
    let versions = readable_versions(state)?;
    for QuotaUsage { quota, keys, live_bytes, history_bytes, .. } in quotas {
        let prefix = quota.unwrap_or_default().prefix;
        let live = pairs(state, &prefix, 0)?;
        let of_prefix = versions.iter().filter(|((key, _), _)| key.starts_with(&prefix));
        let all_bytes: u64 = of_prefix.map(|(_, bytes)| bytes).sum();
        let of_live: u64 = live.iter().map(version_bytes).sum();
        let recount = [live.len() as u64, of_live, all_bytes.wrapping_sub(of_live)];
        let reported = [keys, live_bytes, history_bytes];
        hold(reported == recount, Judge::StateMachineSafety, || {
            format!(
                "after {} member {member} has {reported:?} keys, live bytes and bytes of history \
                 in {prefix:?}, and a recount {recount:?}",
                state.applied().index
            )
        })?;
    }
    Ok(true)
}

/// The bytes of each version that some revision still shows, by its key and its revision.
fn readable_versions(state: &Reader) -> Result<BTreeMap<(bytes::Bytes, i64), u64>, ReadError> {
    let oldest = state.compact_revision().max(1);
    let revisions = state.events(oldest + 1, usize::MAX, usize::MAX)?;
    let events = revisions.iter().flat_map(|revision| &revision.events);
    let puts = events.filter(|it| it.r#type() == EventType::Put).filter_map(|it| it.kv.as_ref());
    let counted = |pair: &KeyValue| ((pair.key.clone(), pair.mod_revision), version_bytes(pair));
    Ok(pairs(state, b"", oldest)?.iter().map(counted).chain(puts.map(counted)).collect())
}

fn pairs(state: &Reader, prefix: &[u8], revision: i64) -> Result<Vec<KeyValue>, ReadError> {
    let (key, range_end) = KeyRange::of_prefix(prefix);
    Ok(state.range(&RangeRequest { key, range_end, revision, ..RangeRequest::default() })?.kvs)
}

fn version_bytes(pair: &KeyValue) -> u64 {
    (pair.key.len() + pair.value.len()) as u64 + OVERHEAD_BYTES
}
