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
//! If its own read takes long, the member also has [its peers read](super::relay) the records.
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
use crate::{Error, replicated::Records};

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

/// The number of pauses when a read began. It counts only if there was none since.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Ticket(pub(super) u64);

/// Records that a peer has read, and its applied index of group 0.
type Relayed = (u64, Arc<Records>);

/// What this member has learnt since its start.
#[derive(Debug, Default)]
struct Evidence {
    ticket: Ticket,
    ticked_at: Option<Mono>,
    /// When the last read that counts ended.
    confirmed_at: Option<Mono>,
    is_reading: bool,
    /// When the peers are next asked, while a read is needed.
    ask_at: Option<Mono>,
    /// They stand for this member's records until it has applied as much.
    relayed: Option<Relayed>,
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

    /// Notes a tick. After a pause of `doubt_ns` it forgets every read, also those that are still
    /// under way: they may have been answered before the pause.
    fn note_tick(&self, evidence: &mut Evidence, now: Mono, doubt_ns: u64) {
        if evidence.ticked_at.replace(now).is_some_and(|at| now.since(at) >= doubt_ns) {
            self.closes_at.store(0, SeqCst);
            evidence.ticket.0 += 1;
            evidence.confirmed_at = None;
        }
    }

    /// Notes the end of a linearizable read: this member's, or a peer's with the records it found.
    pub(super) fn take_read(&self, ticket: Ticket, relayed: Option<Relayed>) {
        let mut evidence = self.evidence.lock();
        if evidence.ticket == ticket {
            evidence.confirmed_at = Some(self.clock.now());
            let known = evidence.relayed.take();
            evidence.relayed = known.into_iter().chain(relayed).max_by_key(|(index, _)| *index);
        }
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
        fence.note_tick(&mut evidence, now, self.doubt_ns());
        let applied = self.first.replica.status.applied();
        evidence.relayed.take_if(|(index, _)| *index <= applied);
        let needs_read = self.fence_groups(&evidence, now);
        if evidence.confirmed_at.is_some()
            && fence.closes_at.swap(now.after(self.doubt_ns()).0, SeqCst) == 0
        {
            self.news.note();
        }
        let has_groups =
            self.config.groups.factory.is_some() || self.group_count() > 1 || self.has_staged();
        if !needs_read || !has_groups {
            evidence.ask_at = None;
            return;
        }
        let asks_peers = evidence.ask_at.take_if(|at| *at <= now).is_some();
        evidence.ask_at.get_or_insert(now.after(nanoseconds(self.config.election_timeout)));
        let is_reading = std::mem::replace(&mut evidence.is_reading, true);
        let ticket = evidence.ticket;
        drop(evidence);
        if !is_reading {
            self.confirm(ticket);
        }
        if asks_peers {
            self.ask_peers_for_records(ticket);
        }
    }

    /// Whether this member's own records are as new as a read since its start and its last pause.
    pub(super) fn has_read_records(&self) -> bool {
        let fence = &self.router.fence;
        fence.is_confirmed() && fence.evidence.lock().relayed.is_none()
    }

    /// Works out which replicas are fenced. Returns whether the records should be read anew.
    fn fence_groups(&self, evidence: &Evidence, now: Mono) -> bool {
        let Some(confirmed_at) = evidence.confirmed_at else { return true };
        let relayed = evidence.relayed.as_ref().map(|(_, records)| Arc::clone(records));
        let records = relayed.or_else(|| self.records()).unwrap_or_default();
        let mut fenced: BTreeSet<_> = records.holds.keys().copied().map(GroupId).collect();
        // With a broken link, in either direction, the end of a hold does not arrive in the log.
        let mut needs_read = !fenced.is_empty() && now.since(confirmed_at) >= self.doubt_ns() / 2;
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

    fn confirm(self: &Arc<Self>, ticket: Ticket) {
        let this = Arc::downgrade(self);
        let done = move |read: Result<(), _>| {
            let Some(this) = this.upgrade() else { return };
            if read.is_ok() {
                this.router.fence.take_read(ticket, None);
            }
            this.router.fence.evidence.lock().is_reading = false;
            if read.is_ok() {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::TestCluster;

    const DOUBT_NS: u64 = 100;

    fn is_fenced(cluster: &TestCluster) -> bool {
        cluster.member(1).process().group(GroupId(7)).unwrap().is_fenced()
    }

    /// Whether a call of member 1 waits for the fence until its timeout.
    fn waits(cluster: &mut TestCluster) -> bool {
        let process = Arc::clone(cluster.member(1).process());
        let began = process.host.clock.now();
        cluster.run(process.until_confirmed());
        process.host.clock.elapsed(began) >= process.config.call_timeout()
    }

    #[test]
    fn group_is_fenced_after_a_start_and_after_a_long_time_without_a_leader() {
        let mut cluster = TestCluster::new(3);
        cluster.create(7);
        (1..=3).for_each(|id| cluster.crash(id));
        cluster.start(1);
        assert!(waits(&mut cluster) && is_fenced(&cluster));
        cluster.start(2);
        cluster.until(|cluster| !is_fenced(cluster));
        assert!(!waits(&mut cluster));
        let replica = cluster.replica(1, 7);
        cluster.until(|_| replica.leader().is_some());
        cluster.crash(2);
        cluster.until(|_| replica.leader().is_none());
        let doubt = Duration::from_nanos(cluster.member(1).process().doubt_ns());
        cluster.pass(doubt / 2);
        assert!(!is_fenced(&cluster));
        cluster.pass(doubt);
        assert!(is_fenced(&cluster));
    }

    #[test]
    fn fenced_replica_names_no_leader() {
        let mut cluster = TestCluster::new(1);
        cluster.create(7);
        let shard = cluster.replica(1, 7);
        let leaders = |cluster: &mut TestCluster| {
            (shard.leader(), cluster.run(shard.subscribe().next()).unwrap().leader)
        };
        cluster.until(|_| shard.leader().is_some());
        assert_eq!(leaders(&mut cluster), (Some(1), Some(1)));
        shard.process().router.fence.closes_at.store(0, SeqCst);
        assert_eq!(leaders(&mut cluster), (None, None));
    }

    #[test]
    fn fence_closes_by_itself_when_no_tick_extends_it() {
        let now = Arc::<AtomicU64>::default();
        let fence = Fence::new(Clock::Simulated(Arc::clone(&now)));
        fence.closes_at.store(DOUBT_NS, SeqCst);
        for (at, is_open) in [(DOUBT_NS - 1, true), (DOUBT_NS, false)] {
            now.store(at, SeqCst);
            assert_eq!(fence.is_confirmed(), is_open);
        }
    }

    /// A member may be paused before its first read has ended, or while it repeats it.
    #[test]
    fn read_from_before_a_pause_does_not_open_the_fence() {
        for was_confirmed in [false, true] {
            let fence = Fence::new(Clock::Simulated(Arc::default()));
            let tick = |now| {
                let mut evidence = fence.evidence.lock();
                fence.note_tick(&mut evidence, Mono(now), DOUBT_NS);
                (evidence.ticket, evidence.confirmed_at.is_some())
            };
            let (before, _) = tick(DOUBT_NS);
            if was_confirmed {
                fence.take_read(before, None);
            }
            assert_eq!(tick(2 * DOUBT_NS - 1), (before, was_confirmed));
            let (after, is_confirmed) = tick(3 * DOUBT_NS - 1);
            assert!(!is_confirmed);
            fence.take_read(before, None);
            fence.take_read(before, Some((9, Arc::default())));
            assert_eq!(tick(3 * DOUBT_NS), (after, false));
            fence.take_read(after, None);
            assert_eq!(tick(3 * DOUBT_NS), (after, true));
        }
    }

    #[test]
    fn late_reply_does_not_displace_newer_records() {
        let fence = Fence::new(Clock::Simulated(Arc::default()));
        for index in [Some(5), Some(9), Some(7), None] {
            fence.take_read(Ticket(0), index.map(|index| (index, Arc::default())));
        }
        assert_eq!(fence.evidence.lock().relayed.as_ref().map(|it| it.0), Some(9));
    }
}
