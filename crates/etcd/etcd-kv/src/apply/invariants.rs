//! The invariants of apply, asserted in builds with debug assertions.
//!
//! They speak of what a command has changed. The state before it may come from a damaged file or
//! from another program, which must not cause a panic.

use prost::Message;
use quorate_engine::View;
use quorate_etcd_proto::mvccpb::KeyValue;

use super::run::Run;
use crate::{
    Applied, ApplyOutput, Committed, Error, LeaseChange, RequestError, lease,
    schema::{self, IDX, KeyMeta, LEASE_KEY, REV, State},
};

/// Counters of a run, of which every change moves at least one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Progress {
    state: State,
    written_bytes: usize,
    revisions: usize,
    lease_changes: usize,
}

impl Progress {
    pub(crate) fn of(run: &Run<'_>) -> Self {
        Self {
            state: run.state,
            written_bytes: run.staged.bytes(),
            revisions: run.output.revisions.len(),
            lease_changes: run.output.leases.len(),
        }
    }
}

/// After any command, whichever layer has taken it.
pub(crate) fn check_entry(run: &Run<'_>, before: Progress, refusal: Option<&RequestError>) {
    if let Some(refusal) = refusal {
        debug_assert_eq!(Progress::of(run), before, "a refused command has written: {refusal}");
    }
    let State { applied, revision, compact_revision, .. } = run.state;
    debug_assert_eq!(applied, before.state.applied, "a command has moved the applied index");
    debug_assert!(revision >= before.state.revision, "the revision went back");
    if compact_revision != before.state.compact_revision {
        debug_assert!(compact_revision > before.state.compact_revision, "compaction went back");
        debug_assert!(compact_revision <= revision, "a future revision is compacted");
    }
}

/// After a command of the plain key space. It reads rows, so only debug builds call it.
#[inline(never)] // bench/instructions.py leaves it out by its name.
pub(crate) fn check_command(run: &Run<'_>, before: Progress) -> Result<(), Error> {
    let made = run.output.revisions.get(before.revisions..).unwrap_or_default();
    debug_assert!(made.len() <= 1, "a command has made several revisions");
    debug_assert_eq!(run.state.revision, before.state.revision + i64::from(!made.is_empty()));
    for revision in made {
        debug_assert_eq!(revision.revision, run.state.revision);
        let mut last_sub = None;
        for pair in revision.events.iter().filter_map(|event| event.kv.as_ref()) {
            debug_assert_eq!(pair.mod_revision, revision.revision);
            let sub = check_pair(&run.staged, pair)?;
            // Two changes of one key would share an index entry.
            debug_assert!(sub > last_sub, "{:?} is not indexed, or has changed twice", pair.key);
            last_sub = sub;
        }
    }
    for change in run.output.leases.iter().skip(before.lease_changes) {
        if let LeaseChange::Revoked { id } = *change {
            let key = lease::first_key_from(&run.staged, id, &[])?;
            debug_assert_eq!(key, None, "a key has outlived lease {id}");
        }
    }
    Ok(())
}

/// An event agrees with the index, the history and the leases. Returns its indexed sub revision.
fn check_pair(view: &dyn View, pair: &KeyValue) -> Result<Option<u32>, Error> {
    let index_key = schema::index_key(schema::index_prefix(&pair.key), pair.mod_revision);
    let meta = view.get(IDX, &index_key)?.and_then(|it| KeyMeta::decode(pair.mod_revision, &it));
    let Some(meta) = meta else { return Ok(None) };
    debug_assert_eq!(
        (meta.create_revision, meta.version, meta.lease),
        (pair.create_revision, pair.version, pair.lease),
        "an event differs from its index entry"
    );
    if !meta.tombstone {
        // The lengths of responses and the size of the state are computed from `pair_bytes`.
        let stored_bytes = view.get(REV, &meta.rev_key())?.map(|row| row.len());
        debug_assert_eq!(stored_bytes, Some(meta.pair_bytes));
        debug_assert_eq!(pair.encoded_len(), meta.pair_bytes);
    }
    // An older key may have kept a lease that its imported database lacked.
    if pair.lease != 0 && pair.create_revision == pair.mod_revision {
        let attachment = view.get(LEASE_KEY, &schema::attachment_key(pair.lease, &pair.key))?;
        let lease = lease::get(view, pair.lease)?;
        debug_assert!(attachment.is_some() && lease.is_some(), "{:?} lacks its lease", pair.key);
    }
    Ok(Some(meta.rev.sub))
}

/// Before the commit of a run: it has applied a prefix of `entries`, with one result per command.
pub(crate) fn check_run(entries: &[Committed<'_>], state: &State, output: &ApplyOutput) {
    let applied = || entries.iter().take_while(|entry| entry.index <= state.applied.index);
    debug_assert_eq!(
        applied().last().map(|entry| Applied { index: entry.index, term: entry.term }),
        entries.first().map(|_| state.applied)
    );
    debug_assert_eq!(
        [output.replies.len(), output.kinds.len(), output.reached.len()],
        [applied().filter(|entry| entry.command.is_some()).count(); 3]
    );
    debug_assert!(output.revisions.is_sorted_by(|one, next| one.revision < next.revision));
}

/// After a step of the purge, which is local to a member: only its own position has moved.
pub(crate) fn check_purge(before: &State, after: &State) {
    let State { purge_target, purge_next, .. } = *after;
    debug_assert_eq!(State { purge_target, purge_next, ..*before }, *after);
    debug_assert!(
        purge_target == before.purge_target || purge_target == after.compact_revision,
        "the purge aims at a revision that is not the compacted one"
    );
}

#[cfg(test)]
#[cfg(debug_assertions)]
mod tests {
    use quorate_engine::MemoryEngine;
    use quorate_etcd_proto::etcdserverpb::{self as pb, request_op::Request};

    use super::*;
    use crate::{
        Command, EntrySource, ReadError, Reply, StoreLimits,
        store::{known::Known, writer::Writer},
    };

    /// Applies a transaction of equal puts through one faulty layer.
    fn apply(puts: usize, layer: fn(&mut Run<'_>, Command) -> Result<Reply, ReadError>) {
        let put = Request::RequestPut(pb::PutRequest { key: "k".into(), ..Default::default() });
        let success = vec![pb::RequestOp { request: Some(put) }; puts];
        let command = Command::Txn(pb::TxnRequest { success, ..Default::default() }).encode();
        let entry = Committed { index: 1, term: 1, command: Some(&command), reply_bytes_max: 0 };
        let mut writer = Writer::open(Box::new(MemoryEngine::new())).unwrap();
        let mut known = Known::new(1, StoreLimits::default(), &<_>::default());
        Run::new(&mut writer, &mut known, State::default())
            .entry(&entry, EntrySource::default(), layer)
            .unwrap();
    }

    #[test]
    #[should_panic(expected = "a refused command has written")]
    fn refusal_after_a_write_is_detected() {
        apply(1, |run, command| run.execute(command).and(Err(RequestError::NoSpace.into())));
    }

    #[test]
    #[should_panic(expected = "differs from its index entry")]
    #[allow(clippy::redundant_closure_for_method_calls, reason = "the method binds a lifetime")]
    fn missing_validation_is_detected() {
        apply(2, |run, command| run.execute(command));
    }
}
