//! The exchange of reports, and the headroom of a quorum by them.
//!
//! A full member begins the exchange, and every member that hears of it reports to all others. So a
//! cluster with room sends nothing, and a new leader has the reports already. A peer that is silent
//! or runs an earlier release never counts as having room.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use quorate_duties::{DiskLevel, Headroom, PauseFacts};
use quorate_host::nanoseconds;
use quorate_node::PeerMessage;
use quorate_raft::{Membership, Mono, NodeId};

use crate::diagnostics;
use crate::messages::{Call, RoomReport};
use crate::shared::{
    Shared, TICK,
    room::{Exchange, Heard, Phase},
};

/// The id of a report's call. No other call has it.
pub(super) const CALL_ID: u64 = u64::MAX - 1;
/// A report counts for this many election timeouts.
const LIFETIME_ELECTIONS: u32 = 2;
/// It also counts for at least this many ticks, at each of which it is sent again.
const LIFETIME_TICKS_MIN: u32 = 5;
/// A member without a leader for this many election timeouts offers no headroom: the election may
/// need the vote of a paused member.
const LEADERLESS_ELECTIONS_MAX: u32 = 3;
/// The most peers whose reports are kept.
const REPORTS_MAX: usize = 1024;

/// How long a report counts.
pub(super) fn lifetime(shared: &Shared) -> Duration {
    (shared.config.election_timeout * LIFETIME_ELECTIONS).max(TICK * LIFETIME_TICKS_MIN)
}

fn end_of_wait(shared: &Shared, now: Mono) -> Mono {
    now.after(nanoseconds(lifetime(shared) / 2))
}

/// Begins or prolongs the exchange if it `is_due`. Drops old reports, and an exchange that is over.
pub(super) fn keep_up(shared: &Shared, exchange: &mut Option<Exchange>, is_due: bool) {
    if !is_due && exchange.is_none() {
        return;
    }
    let now = shared.host.clock.now();
    let lifetime_ns = nanoseconds(lifetime(shared));
    let running = exchange.get_or_insert_with(|| Exchange {
        awaits_until: end_of_wait(shared, now),
        ends_at: now,
        heard: BTreeMap::new(),
        sent: (now, Vec::new()),
        others: None,
    });
    if is_due {
        running.ends_at = now.after(lifetime_ns);
    }
    running.heard.retain(|_, (_, at)| now.since(*at) < lifetime_ns);
    exchange.take_if(|it| it.ends_at <= now);
    shared.host.idleness.note_work();
}

/// Records what a peer has said, and returns whether that is news.
pub(super) fn record(
    shared: &Shared,
    exchange: &mut Option<Exchange>,
    from: NodeId,
    heard: Heard,
) -> bool {
    keep_up(shared, exchange, matches!(heard, Heard::Report(it) if it.is_full));
    let Some(exchange) = exchange else { return false };
    let now = shared.host.clock.now();
    if exchange.heard.is_empty() && shared.replica.is_paused() {
        // After a start or a partition, the other connections follow the first one closely.
        exchange.awaits_until = end_of_wait(shared, now);
    }
    if exchange.heard.len() >= REPORTS_MAX && !exchange.heard.contains_key(&from) {
        return false;
    }
    match (exchange.heard.insert(from, (heard, now)), heard) {
        (Some((Heard::Report(before), _)), Heard::Report(report)) => {
            RoomReport { live_bytes: report.live_bytes, ..before } != report
        }
        (before, _) => before.map(|(it, _)| it) != Some(heard),
    }
}

/// Sends the reports if they have changed, and otherwise once in each tick.
pub(super) fn send(shared: &Shared, exchange: &mut Exchange, reports: Vec<(NodeId, RoomReport)>) {
    let now = shared.host.clock.now();
    let (sent_at, sent) = &exchange.sent;
    if *sent == reports && now.since(*sent_at) < nanoseconds(TICK / 2) {
        return;
    }
    let live_bytes = shared.state.sizes.live.load(Relaxed);
    for (peer, report) in &reports {
        let body = Call::Question(RoomReport { live_bytes, ..*report }.encode()).encode();
        shared.host.send(*peer, PeerMessage::ServiceRequest { id: CALL_ID, body });
    }
    exchange.sent = (now, reports);
}

/// The reports of the members at one moment.
pub(super) struct Reports<'a> {
    pub(super) members: &'a Membership,
    me: NodeId,
    leads: bool,
    /// This member could help a quorum if it had room.
    is_fit: bool,
    heard: BTreeMap<NodeId, Heard>,
    /// The members that have not been heard, and soon may be.
    awaited: BTreeSet<NodeId>,
}

impl<'a> Reports<'a> {
    /// With `needs_news`, a paused member that hears no peer awaits them all, however long.
    pub(super) fn new(
        shared: &Shared,
        members: &'a Membership,
        exchange: &Exchange,
        phase: Phase,
        needs_news: bool,
    ) -> Self {
        let now = shared.host.clock.now();
        let me = shared.host.identity.me;
        let heard: BTreeMap<_, _> = exchange.heard.iter().map(|(id, (it, _))| (*id, *it)).collect();
        let is_early = now < exchange.awaits_until;
        let is_awaited = |peer: &NodeId| match phase {
            Phase::Starting | Phase::Paused => is_early || (needs_news && heard.is_empty()),
            Phase::Running | Phase::Leaving(_) => is_early && shared.connections.is_open(*peer),
        };
        let unheard =
            members.members().into_iter().filter(|it| *it != me && !heard.contains_key(it));
        let awaited = unheard.filter(is_awaited).collect();
        let replica = &shared.replica;
        let leaderless_ns = replica.status.leaderless_since().map_or(0, |since| now.since(since));
        let is_fit = leaderless_ns
            < nanoseconds(shared.config.election_timeout * LEADERLESS_ELECTIONS_MAX)
            && diagnostics::disk_error(shared).is_none()
            && !replica.receives_snapshot()
            && replica.snapshot_without_room().is_none();
        Self { members, me, leads: replica.status.leads().is_some(), is_fit, heard, awaited }
    }

    /// Adds this member's own report.
    pub(super) fn with_own(mut self, facts: PauseFacts) -> Self {
        let own = RoomReport {
            headroom: if self.is_fit { facts.headroom() } else { Headroom::Nothing },
            is_full: facts.disk.level.is_full(),
            is_exhausted: facts.disk.level == DiskLevel::Exhausted,
            is_paused: facts.is_paused,
            leads: self.leads,
            without_you: None,
            live_bytes: 0,
        };
        self.heard.insert(self.me, Heard::Report(own));
        self
    }

    /// The members that have reported, with their reports.
    pub(super) fn all(&self) -> impl Iterator<Item = (NodeId, RoomReport)> {
        self.heard.keys().filter_map(|member| Some((*member, self.of(*member)?)))
    }

    fn of(&self, member: NodeId) -> Option<RoomReport> {
        match self.heard.get(&member)? {
            Heard::Report(report) => Some(*report),
            Heard::OldRelease => None,
        }
    }

    /// The report of the peer that leads. A paused member learns only here who that is.
    pub(super) fn of_leader(&self) -> Option<RoomReport> {
        let mut leaders = self.all().filter(|(_, report)| report.leads && !self.leads);
        // Of two, one is deposed and will soon know it.
        leaders.next().filter(|_| leaders.next().is_none()).map(|(_, report)| report)
    }

    pub(super) fn is_old_release(&self, peer: NodeId) -> bool {
        self.heard.get(&peer) == Some(&Heard::OldRelease)
    }

    pub(super) fn is_silent(&self, peer: NodeId) -> bool {
        !self.heard.contains_key(&peer) && !self.awaited.contains(&peer)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.awaited.is_empty()
    }

    /// The headroom of a quorum without `member`; `None` while reports that matter are awaited.
    pub(super) fn quorum_without(&self, member: NodeId) -> Option<Headroom> {
        self.quorum(|voter| match self.of(*voter) {
            _ if *voter == member => Some(Headroom::Nothing),
            Some(report) => Some(report.headroom),
            None => (!self.awaited.contains(voter)).then_some(Headroom::Nothing),
        })
    }

    /// Whether `member` has half of its reserve left, and a quorum without it lacks room only while
    /// voters that are not known to be full are away or unfit.
    pub(super) fn stands_in(&self, member: NodeId) -> bool {
        let hoped = |voter: &NodeId| {
            let is_full = self.of(*voter).is_some_and(|it| it.is_full);
            let lacks_room = *voter == member || is_full || self.is_old_release(*voter);
            Some(if lacks_room { Headroom::Nothing } else { Headroom::Ample })
        };
        self.of(member).is_some_and(|it| !it.is_exhausted)
            && self.quorum(hoped).is_some_and(Headroom::has_room)
    }

    fn quorum(&self, headroom: impl Fn(&NodeId) -> Option<Headroom> + Copy) -> Option<Headroom> {
        let Membership { voters, voters_outgoing, .. } = self.members;
        Headroom::of_quorum(&[voters, voters_outgoing].map(|it| it.iter().map(headroom).collect()))
    }

    /// The peer with the most headroom that can lead.
    pub(super) fn successor(&self) -> Option<NodeId> {
        let can_lead = |peer: &NodeId| self.members.voters.contains(peer) && !peer.is_witness();
        let peers = self.all().filter(|(peer, _)| can_lead(peer));
        peers.max_by_key(|(_, report)| report.headroom).map(|(peer, _)| peer)
    }

    /// This member's report for each peer, once [its own](Self::with_own) is added.
    pub(super) fn outgoing(&self) -> Vec<(NodeId, RoomReport)> {
        // A paused member's list may lack peers that were added since.
        let mut peers = self.members.members();
        peers.extend(self.heard.keys());
        peers.remove(&self.me);
        let report = |peer| {
            let without_you = self.leads.then(|| self.quorum_without(peer)).flatten();
            Some((peer, RoomReport { without_you, ..self.of(self.me)? }))
        };
        peers.into_iter().filter_map(report).collect()
    }
}
