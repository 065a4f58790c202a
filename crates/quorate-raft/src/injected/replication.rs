//! Injected bugs in log replication, the commit rule and snapshots.

use super::{has, send_early};
use crate::election::Leadership;
use crate::machine::{Core, StepContext};
use crate::progress::Progress;
use crate::replication::Replicator;
use crate::{AppendOutcome, Config, EntryId, Index, Message, Mutant, SnapshotMeta};

/// Sends a witness the whole log.
#[inline]
pub(crate) fn sends_witness_all(config: &Config) -> bool {
    has(config, Mutant::WitnessKnowsMost)
}

/// Puts the uncapped commit index in a heartbeat, or none.
#[inline]
pub(crate) fn wrong_heartbeat_commit(replicator: &Replicator<'_>) -> Option<Index> {
    if has(replicator.config, Mutant::HeartbeatCommitsUnmatched) {
        Some(replicator.commit)
    } else {
        has(replicator.config, Mutant::HeartbeatWithoutCommit).then_some(Index(0))
    }
}

/// Adopts a heartbeat's commit index whatever the log ends with. Without this, the follower's check
/// would hide the uncapped index.
#[inline]
pub(crate) fn commits_unchecked_log(core: &Core) -> bool {
    has(&core.config, Mutant::HeartbeatCommitsUnmatched)
}

/// Never retries a lost append.
#[inline]
pub(crate) fn skips_retry(config: &Config) -> bool {
    has(config, Mutant::LostAppendsNotRetried)
}

/// Never retries a lost probe.
#[inline]
pub(crate) fn skips_probe_retry(config: &Config) -> bool {
    has(config, Mutant::ProbeNotRetried)
}

/// Misreads a follower's reply: counts all that was sent, counts a rejection as a match, or rewinds
/// on any rejection, even a stale one.
#[inline]
pub(crate) fn wrong_outcome(
    config: &Config,
    peer: &mut Progress,
    outcome: AppendOutcome,
) -> Option<AppendOutcome> {
    match outcome {
        AppendOutcome::Matched(_) if has(config, Mutant::SentCountsAsMatched) => {
            Some(AppendOutcome::Matched(peer.next_index.previous()))
        }
        AppendOutcome::Rejected { hint, .. } if has(config, Mutant::RefusalCountsAsMatch) => {
            Some(AppendOutcome::Matched(hint.index))
        }
        AppendOutcome::Rejected { prev, hint } if has(config, Mutant::OldRefusalRewinds) => {
            peer.become_probe();
            peer.next_index = prev;
            // A rejection at index 0 is always stale, so the real rule leaves the rewind in place.
            Some(AppendOutcome::Rejected { prev: Index(0), hint })
        }
        AppendOutcome::Matched(_) | AppendOutcome::Rejected { .. } | AppendOutcome::Lost { .. } => {
            None
        }
    }
}

/// Drops the log when an append starts before it.
#[inline]
pub(crate) fn before_append(core: &mut Core, prev: EntryId) {
    if has(&core.config, Mutant::CompactedAppendDropsLog) && prev.index < core.log.compacted().index
    {
        core.log.restore(core.log.compacted());
    }
}

/// Accepts an append whatever the term of the entry before it.
#[inline]
pub(crate) fn ignores_previous_term(core: &Core, prev: EntryId) -> bool {
    has(&core.config, Mutant::PreviousNotCompared) && prev.index <= core.log.last().index
}

/// Replaces entries that match, and so truncates all later ones.
#[inline]
pub(crate) fn wrong_held_count(core: &Core) -> Option<usize> {
    has(&core.config, Mutant::OldAppendTruncates).then_some(0)
}

/// Lets the writes of truncated entries count for their replacements.
#[inline]
pub(crate) fn skips_durability_rollback(core: &Core) -> bool {
    has(&core.config, Mutant::ReplacedEntriesDurable)
}

/// Acknowledges entries before they are durable.
#[inline]
pub(crate) fn after_ack(core: &Core, ctx: &mut StepContext<'_>) {
    if has(&core.config, Mutant::AckBeforeDurable) {
        send_early(ctx);
    }
}

/// Counts the leader's copy before it is durable, or takes any two copies for a quorum.
#[inline]
pub(crate) fn wrong_quorum_index(core: &Core, lead: &Leadership) -> Option<Index> {
    if has(&core.config, Mutant::OwnCopyBeforeDurable) {
        let last = core.log.last().index;
        let held = |node| if node == core.config.id { last } else { lead.match_of(node) };
        Some(core.quorum.reached(held))
    } else if has(&core.config, Mutant::TwoCopiesCommit) {
        let durable = core.durability.durable();
        let best = lead.peers.iter().map(|peer| peer.match_index).max();
        Some(best.unwrap_or(durable).min(durable))
    } else {
        None
    }
}

/// Commits an entry of an earlier term by counting its copies.
#[inline]
pub(crate) fn counts_old_terms(core: &Core) -> bool {
    has(&core.config, Mutant::EarlierTermCounted)
}

/// Emits committed entries before they are locally durable.
#[inline]
pub(crate) fn wrong_emit_limit(core: &Core) -> Option<Index> {
    has(&core.config, Mutant::EmittedBeforeDurable).then_some(core.commit)
}

/// Accepts a snapshot that ends at or before the commit index.
#[inline]
pub(crate) fn takes_old_snapshot(core: &Core) -> bool {
    has(&core.config, Mutant::OldSnapshotInstalled)
}

/// Keeps the log if it has an entry of any term at the snapshot's last index.
#[inline]
pub(crate) fn matches_snapshot_by_index(core: &Core, last: EntryId) -> bool {
    has(&core.config, Mutant::SnapshotMatchedByIndex) && core.log.term_at(last.index).is_some()
}

/// Acknowledges a snapshot before its installation is durable.
#[inline]
pub(crate) fn after_snapshot_ack(core: &Core, last: EntryId, ctx: &mut StepContext<'_>) {
    if has(&core.config, Mutant::SnapshotAckBeforeDurable)
        && let Some(send) = ctx.out.send.last_mut()
    {
        let outcome = AppendOutcome::Matched(last.index);
        send.message = Message::AppendEntriesReply { term: core.term, round: 0, outcome };
        send.after = None;
    }
}

/// Ignores the report that sending a snapshot failed.
#[inline]
pub(crate) fn skips_snapshot_result(config: &Config, sent: Option<&SnapshotMeta>) -> bool {
    has(config, Mutant::FailedSnapshotAwaited) && sent.is_none()
}
