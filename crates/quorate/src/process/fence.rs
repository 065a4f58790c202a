//! Keeps a further group's replica from serving unless it is known to be current.
//!
//! A recovery ends a group's timeline without the members that are down. Stored records do not
//! tell such a member of that, and its old replicas could form a majority. So a *fenced* replica
//! sends and takes no messages, and its calls wait. A replica is fenced:
//!
//! - after a start or a long pause, until the member has made a linearizable read of the records;
//! - while it has had no leader for long, unless such a read is recent;
//! - while a recovery holds its group;
//! - once the records or a peer say that its timeline has ended.
//!
//! A replica that keeps its leader needs no further read, so groups run on without group 0.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use quorate_host::{Clock, SYSTEM_GROUP, Waiter, nanoseconds};
use quorate_raft::{GroupId, Mono};

use super::{Group, Process};
use crate::Error;

/// A pause, or a time without a leader, after which a replica is in doubt.
const DOUBT_AFTER: Duration = Duration::from_secs(4);
/// The same in election timeouts, if that is longer.
const DOUBT_ELECTION_TIMEOUTS: u32 = 3;

/// Says which replicas are fenced.
#[derive(Debug)]
pub(crate) struct Fence {
    clock: Clock,
    /// All are from this time on. Each tick of a confirmed member moves it, so it holds after a
    /// pause whichever thread wakes first.
    closes_at: AtomicU64,
    /// Those that are fenced before that time.
    groups: ArcSwap<BTreeSet<GroupId>>,
    evidence: Mutex<Evidence>,
}

/// What this member has learnt since its start.
#[derive(Debug, Default)]
struct Evidence {
    /// The number of pauses. A read counts only if it began after the last one.
    pauses: u64,
    /// When the last read that counts ended.
    confirmed_at: Option<Mono>,
    is_reading: bool,
    /// The timeline of each group, as peers have told it.
    told: BTreeMap<u64, u64>,
}

impl Fence {
    pub(super) fn new(clock: Clock) -> Self {
        Self { clock, closes_at: 0.into(), groups: ArcSwap::default(), evidence: Mutex::default() }
    }

    /// Whether the member has read the records since its start and its last pause.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.clock.now().0 < self.closes_at.load(SeqCst)
    }

    pub(crate) fn holds_back(&self, group: GroupId) -> bool {
        group != SYSTEM_GROUP && (!self.is_confirmed() || self.groups.load().contains(&group))
    }
}

impl Process {
    pub(super) fn doubt_ns(&self) -> u64 {
        let elections = self.config.election_timeout.saturating_mul(DOUBT_ELECTION_TIMEOUTS);
        nanoseconds(elections.max(DOUBT_AFTER))
    }

    /// One tick's work on the fence.
    pub(super) fn tend_fence(self: &Arc<Self>) {
        let fence = &self.router.fence;
        let now = self.host.clock.now();
        let mut evidence = fence.evidence.lock();
        let closes_at = fence.closes_at.load(SeqCst);
        if (1..=now.0).contains(&closes_at) {
            fence.closes_at.store(0, SeqCst);
            evidence.pauses += 1;
            evidence.confirmed_at = None;
        }
        let needs_read = self.fence_groups(&evidence, now);
        if evidence.confirmed_at.is_some() {
            fence.closes_at.store(now.after(self.doubt_ns()).0, SeqCst);
            if closes_at == 0 {
                self.news.note();
            }
        }
        let has_groups =
            self.config.groups.factory.is_some() || self.group_count() > 1 || self.has_staged();
        if needs_read && has_groups && !std::mem::replace(&mut evidence.is_reading, true) {
            let pauses = evidence.pauses;
            drop(evidence);
            self.confirm(pauses);
        }
    }

    /// Works out which replicas are fenced. Returns whether the records should be read anew.
    fn fence_groups(&self, evidence: &Evidence, now: Mono) -> bool {
        let Some(confirmed_at) = evidence.confirmed_at else { return true };
        let records = self.records().unwrap_or_default();
        let mut fenced: BTreeSet<_> = records.holds.keys().copied().map(GroupId).collect();
        let mut needs_read = false;
        for group in self.groups().iter().skip(1) {
            let id = group.replica.group;
            let has_ended = self.is_superseded(&records, group)
                || records.removed_groups.contains(&id.0)
                || evidence.told.get(&id.0).is_some_and(|first| group.incarnation < *first);
            // A replica that its group has left has no leader for good, and may not be needed.
            let since = group.replica.status.leaderless_since();
            let since = since.filter(|_| !self.muted.load().contains(&id));
            let doubted_ns = since.map_or(0, |since| now.since(since.max(confirmed_at)));
            needs_read |= !has_ended && doubted_ns >= self.doubt_ns() / 2;
            if has_ended || doubted_ns >= self.doubt_ns() {
                fenced.insert(id);
            }
        }
        if **self.router.fence.groups.load() != fenced {
            self.router.fence.groups.store(Arc::new(fenced));
        }
        needs_read
    }

    fn confirm(self: &Arc<Self>, pauses: u64) {
        let this = Arc::downgrade(self);
        let done = move |read: Result<(), _>| {
            let Some(this) = this.upgrade() else { return };
            let mut evidence = this.router.fence.evidence.lock();
            evidence.is_reading = false;
            if read.is_ok() && evidence.pauses == pauses {
                evidence.confirmed_at = Some(this.host.clock.now());
                this.news.wake_ticker();
            }
        };
        self.first.replica.read_surely(Waiter::Call(Box::new(done)));
    }

    /// Takes a peer's word that each of these groups has begun the given timeline.
    /// It counts at once, while the records here may lag far behind.
    pub(super) fn take_timelines(&self, firsts: BTreeMap<u64, u64>) {
        let ends_own = |(id, first): &(u64, u64)| {
            self.group(GroupId(*id)).is_some_and(|group| group.incarnation < *first)
        };
        let ended: Vec<_> = firsts.into_iter().filter(ends_own).collect();
        if !ended.is_empty() {
            let mut evidence = self.router.fence.evidence.lock();
            evidence.told.extend(ended);
            self.fence_groups(&evidence, self.host.clock.now());
        }
    }

    /// Waits until the further groups are no longer all fenced, for the request timeout at most.
    pub(crate) async fn until_confirmed(&self) {
        let is_done =
            || (self.group_count() == 1 || self.router.fence.is_confirmed()).then_some(());
        let _ = self.until(self.config.call_timeout(), is_done).await;
    }

    /// Waits until `group` is not fenced, for the request timeout at most.
    pub(crate) async fn until_unfenced(&self, group: &Group) -> Result<(), Error> {
        let id = group.replica.group;
        let look = || {
            if !group.is_fenced() {
                return Some(Ok(()));
            }
            let records = self.records().unwrap_or_default();
            if records.removed_groups.contains(&id.0) {
                return Some(Err(Error::GroupRemoved));
            }
            self.is_superseded(&records, group).then_some(Err(Error::NotHere))
        };
        if !group.is_fenced() {
            return Ok(());
        }
        match self.until(self.config.call_timeout(), look).await {
            Err(Error::Timeout) => Err(Error::NoLeader),
            outcome => outcome?,
        }
    }
}

impl Group {
    pub(crate) fn is_fenced(&self) -> bool {
        self.fence.holds_back(self.replica.group)
    }
}
