//! Repairs damage in the state's table files from the other members, while this one runs on.
//!
//! The state is derived from the log and holds no vote, so its damage costs neither the member's id
//! nor its log. The apply side drives a [`Repairer`], which asks the peers for each damaged range
//! (`round`, `exchange`), and they answer from their newest state (`serve`).
//! [`quorate_etcd_kv::repair`] has the rule by which such rows fit.
//!
//! | Situation | Remedy |
//! |---|---|
//! | a peer has the rows | they replace the range |
//! | apply is stalled, and the peers have moved on too far | a snapshot from the leader |
//! | no peer has a range of the index | it is rebuilt from the history |
//! | only members of an earlier release could help | the process ends, and the member is replaced |
//! | none of these | the member runs on, reports it, and tries again |

mod exchange;
mod report;
mod round;
pub(crate) mod serve;
mod watch;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use quorate_etcd_kv::Store;
use quorate_host::nanoseconds;
use quorate_raft::Mono;

use self::round::{Failure, Progress, Round, Situation};
pub(crate) use self::{
    report::{describe, finding},
    watch::DamageWatch,
};
use crate::messages::Call;
use crate::shared::Shared;

/// After this many rounds without progress, the repair counts as stuck.
const QUICK_ROUNDS: u32 = 3;
/// The pause between the rounds of a stuck repair. The others begin at the next tick.
const STUCK_PAUSE: Duration = Duration::from_secs(1);
/// The pause between two requests for a snapshot.
const SNAPSHOT_PAUSE: Duration = Duration::from_secs(1);
/// The longest wait for a page. It begins at an election timeout, and doubles for a thin link.
const PAGE_WAIT_MAX: Duration = Duration::from_secs(64);

/// What a step of the repair has led to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Nothing yet. An answer or a tick wakes the apply side.
    Waiting,
    /// The state has less damage.
    Patched,
    /// No damage is known.
    Whole,
    /// All sources were asked in vain.
    Failed,
    /// Only a replacement of this member helps, which its next process asks for.
    NeedsReplacement,
}

/// The apply side's state of a repair.
#[derive(Debug, Default)]
pub(crate) struct Repairer {
    round: Option<Round>,
    next_round_at: Mono,
    next_snapshot_at: Mono,
    failed_rounds: u32,
    /// The rounds in which a page was late.
    late_rounds: u32,
    /// The first error of the damage that is being repaired.
    cause: Option<String>,
    /// The entries after the applied one and up to this index have no command.
    pub(crate) unchanged_until: u64,
}

impl Repairer {
    /// Does what is due. It never waits for a peer.
    ///
    /// # Errors
    /// The engine failed, which is fatal.
    pub(crate) fn step(
        &mut self,
        shared: &Arc<Shared>,
        store: &mut Store,
    ) -> Result<Outcome, quorate_etcd_kv::Error> {
        let now = shared.host.clock.now();
        let Some(damage) = store.reader().damage() else {
            self.end(shared, now);
            return Ok(Outcome::Whole);
        };
        if self.cause.is_none() {
            tracing::warn!(%damage, "the state is damaged: fetching those keys from another member");
            self.cause = Some(damage.to_string());
        }
        // A page is made durable at once, and a write that fails ends the process.
        if shared.config.disk.keys.state().is_spent() {
            return Ok(Outcome::Waiting);
        }
        let situation = Situation {
            is_stalled: shared.damage.is_stalled.load(Relaxed),
            is_stuck: self.failed_rounds >= QUICK_ROUNDS,
            unchanged_until: self.unchanged_until,
            page_wait: (shared.config.election_timeout * (1 << self.late_rounds.min(16)))
                .min(PAGE_WAIT_MAX),
        };
        let round = match &mut self.round {
            Some(round) => round,
            None if now < self.next_round_at => return Ok(Outcome::Waiting),
            none @ None => none.insert(Round::begin(shared)),
        };
        Ok(match round.advance(shared, store, situation)? {
            Progress::Waiting => Outcome::Waiting,
            Progress::Patched => {
                self.failed_rounds = 0;
                // The next page is asked for after the entries that have waited.
                shared.ask_for_repair();
                Outcome::Patched
            }
            Progress::Failed(failure) => {
                self.round = None;
                self.fail(shared, &failure, situation.is_stalled, now)
            }
        })
    }

    /// Lets the next step begin a round, however recent the last one is.
    pub(crate) fn hurry(&mut self) {
        self.next_round_at = Mono(0);
    }

    /// Whether the last step has found damage.
    pub(crate) fn is_under_way(&self) -> bool {
        self.cause.is_some()
    }

    /// Drops the round, whose state a snapshot has replaced.
    pub(crate) fn forget_round(&mut self) {
        self.round = None;
    }

    fn fail(&mut self, shared: &Shared, failure: &Failure, is_stalled: bool, now: Mono) -> Outcome {
        self.failed_rounds = self.failed_rounds.saturating_add(1);
        self.late_rounds = self.late_rounds.saturating_add(failure.was_late.into());
        let is_stuck = self.failed_rounds >= QUICK_ROUNDS;
        self.next_round_at = now.after(if is_stuck { nanoseconds(STUCK_PAUSE) } else { 1 });
        // A snapshot that is on its way replaces all.
        if shared.replica.receives_snapshot() {
            return Outcome::Failed;
        }
        if shared.damage.is_stuck.swap(is_stuck, Relaxed) != is_stuck && is_stuck {
            tracing::warn!(
                damage = self.cause,
                is_stalled,
                "no member has sent the damaged keys yet"
            );
        }
        let leader = shared.replica.status.leader().filter(|_| is_stalled && failure.is_passed);
        let is_leader_earlier = leader.is_some_and(|it| failure.earlier_releases.contains(&it));
        let has_only_earlier = failure.sources.is_empty() && !failure.earlier_releases.is_empty();
        // With known damage, a replacement has just failed.
        let may_end = is_stalled || shared.config.known_damage.is_none();
        if (is_leader_earlier || has_only_earlier) && may_end {
            return Outcome::NeedsReplacement;
        }
        if let Some(leader) = leader.filter(|it| failure.sources.contains(it))
            && now >= self.next_snapshot_at
        {
            self.next_snapshot_at = now.after(nanoseconds(SNAPSHOT_PAUSE));
            exchange::notify(shared, leader, &Call::Snapshot);
        }
        Outcome::Failed
    }

    fn end(&mut self, shared: &Shared, now: Mono) {
        if let Some(damage) = std::mem::take(self).cause {
            tracing::warn!(damage, "the damage in the state is repaired; check the disk");
            *shared.damage.repaired.lock() = Some((now, damage));
        }
        shared.damage.is_stuck.store(false, Relaxed);
    }
}
