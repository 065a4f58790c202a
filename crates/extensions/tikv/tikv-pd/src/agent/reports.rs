//! Reporting this store's replicas to every other store.
//!
//! Each receiver has one numbered piece in flight. A piece holds the present state of the replicas
//! that have changed, then of those that a new receiver has not seen. The regions of a lost piece
//! count as changed again, so a gap costs no full resync. Nothing is sent while nothing changes.
//!
//! The wait for an acknowledgement and the size of a piece follow the round trip, as in TCP. With a
//! fixed wait, stores that are too busy to answer in time would repeat their pieces, and so stay
//! too busy. And a store handles a piece in one round, for which its elections and timestamps wait.
//!
//! The regions of a split change in one round, and so share a piece unless it is full. Removals
//! need no report: a newer descriptor shows them.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    time::Duration,
};

use quorate_tikv_placement::{LeaderReport, RegionReport};
use quorate_tikv_region::{RegionId, StoreId};
use quorate_tikv_store::RegionStatus;

use super::{
    Core, State,
    message::{Message, Ticket},
    peers::Peer,
};

/// The bounds of the number of replicas that fill a piece.
const REPORTS_PER_PIECE_MIN: usize = 64;
const REPORTS_PER_PIECE_MAX: usize = 1_024;
/// A piece ends with the report that takes its keys over this size.
const PIECE_KEY_BYTES_MAX: usize = 1 << 20;
/// The shortest and the longest time that a piece waits for its acknowledgement.
const RESEND_DELAY_MIN: Duration = Duration::from_millis(300);
const RESEND_DELAY_MAX: Duration = Duration::from_secs(10);
/// A piece waits for this many of the last round trip, or of the wait that a lost piece had.
const RESEND_DELAY_FACTOR: u32 = 2;
/// Pieces halve if one takes this much longer than the quickest did, and otherwise they double.
const QUEUEING_MAX: Duration = Duration::from_millis(150);

/// The reports that one receiver has yet to get.
pub(super) struct Feed {
    changed: BTreeSet<RegionId>,
    /// The regions after this one have never been sent.
    resync_after: Option<RegionId>,
    in_flight: Option<Piece>,
    resend_delay: Duration,
    reports_max: usize,
    /// The shortest round trip since there was last nothing to report.
    quickest: Option<Duration>,
}

struct Piece {
    ticket: Ticket,
    regions: Vec<RegionId>,
    sent_at: Duration,
}

impl Feed {
    pub(super) fn new() -> Self {
        Self {
            changed: BTreeSet::new(),
            resync_after: Some(RegionId(0)),
            in_flight: None,
            resend_delay: RESEND_DELAY_MIN,
            reports_max: REPORTS_PER_PIECE_MIN,
            quickest: None,
        }
    }

    fn note_round_trip(&mut self, round_trip: Duration) {
        self.quickest = Some(self.quickest.unwrap_or(round_trip).min(round_trip));
        self.note_wait(round_trip);
    }

    /// Adapts to the wait for the last piece, whether it was acknowledged or not.
    fn note_wait(&mut self, waited: Duration) {
        let delay = waited * RESEND_DELAY_FACTOR;
        self.resend_delay = delay.clamp(RESEND_DELAY_MIN, RESEND_DELAY_MAX);
        let is_quick = self.quickest.is_some_and(|quickest| waited < quickest + QUEUEING_MAX);
        let reports = if is_quick { self.reports_max * 2 } else { self.reports_max / 2 };
        self.reports_max = reports.clamp(REPORTS_PER_PIECE_MIN, REPORTS_PER_PIECE_MAX);
    }

    fn next_piece(&mut self, local: &BTreeMap<RegionId, RegionStatus>) -> Vec<RegionReport> {
        let mut reports = Vec::new();
        let mut bytes = 0;
        while reports.len() < self.reports_max
            && bytes < PIECE_KEY_BYTES_MAX
            && let Some(region) = self.changed.pop_first().or_else(|| self.next_unsent(local))
        {
            if let Some(status) = local.get(&region) {
                let split_key_bytes = status.split_key.as_ref().map_or(0, bytes::Bytes::len);
                bytes += status.descriptor.start.len() + status.descriptor.end.len();
                bytes += split_key_bytes;
                reports.push(report_of(status));
            }
        }
        reports
    }

    fn next_unsent(&mut self, local: &BTreeMap<RegionId, RegionStatus>) -> Option<RegionId> {
        let later = (Bound::Excluded(self.resync_after?), Bound::Unbounded);
        self.resync_after = local.range(later).next().map(|(region, _)| *region);
        self.resync_after
    }
}

fn report_of(status: &RegionStatus) -> RegionReport {
    RegionReport {
        descriptor: (*status.descriptor).clone(),
        replica: status.replica,
        term: status.term.0,
        leader: status.leader,
        measured: LeaderReport {
            size: status.size.map(|size| (size.bytes, size.keys)),
            split_key: status.split_key.clone(),
            is_merging: status.is_merging,
        },
    }
}

impl State {
    pub(super) fn replica_removed(&mut self, region: RegionId) {
        self.local.remove(&region);
        for peer in self.peers.others.values_mut() {
            peer.feed.changed.remove(&region);
        }
    }

    pub(super) fn reports_taken(&mut self, by: StoreId, ticket: Ticket, now: Duration) {
        if let Some(Peer { feed, .. }) = self.peers.others.get_mut(&by)
            && let Some(piece) = feed.in_flight.take_if(|piece| piece.ticket == ticket)
        {
            feed.note_round_trip(now.saturating_sub(piece.sent_at));
        }
    }
}

impl Core {
    pub(super) fn replica_changed(&self, state: &mut State, status: &RegionStatus, now: Duration) {
        let status = &self.with_allowed_split_key(status);
        let region = status.descriptor.id;
        if !status.descriptor.has_range() {
            for replica in status.descriptor.replicas() {
                state.peers.meet(replica.store(), now);
            }
        }
        state.local.insert(region, status.clone());
        for Feed { changed, resync_after, .. } in
            state.peers.others.values_mut().map(|peer| &mut peer.feed)
        {
            // Until a resync has begun, it will bring everything.
            if *resync_after != Some(RegionId(0)) {
                changed.insert(region);
            }
        }
        self.take_report(state, &report_of(status), now);
    }

    pub(super) fn send_reports(&self, state: &mut State, now: Duration) {
        let State { peers, local, last_ticket, .. } = state;
        for (store, peer) in peers.others.iter_mut().filter(|(_, peer)| peer.condition.is_up) {
            let feed = &mut peer.feed;
            let delay = feed.resend_delay;
            if let Some(lost) = feed.in_flight.take_if(|piece| piece.sent_at + delay <= now) {
                feed.note_wait(delay);
                feed.changed.extend(lost.regions);
            }
            let reports = if feed.in_flight.is_none() { feed.next_piece(local) } else { continue };
            if reports.is_empty() {
                // The link may be another by the next burst.
                feed.quickest = None;
            } else {
                last_ticket.sequence += 1;
                let regions = reports.iter().map(|report| report.descriptor.id).collect();
                let ticket = *last_ticket;
                feed.in_flight = Some(Piece { ticket, regions, sent_at: now });
                self.send(*store, Message::Reports(ticket, reports));
            }
        }
    }

    /// Takes a piece, unless a later one has overtaken it.
    pub(super) fn take_reports(
        &self,
        state: &mut State,
        from: StoreId,
        ticket: Ticket,
        reports: &[RegionReport],
        now: Duration,
    ) {
        let is_next = |peer: &&mut Peer| {
            peer.incarnation == Some(ticket.incarnation) && peer.last_taken < ticket.sequence
        };
        let Some(peer) = state.peers.others.get_mut(&from).filter(is_next) else { return };
        peer.last_taken = ticket.sequence;
        for report in reports {
            match report.descriptor.problem() {
                None => self.take_report(state, report, now),
                Some(problem) => tracing::warn!(%from, problem, "dropped a region's report"),
            }
        }
        self.send(from, Message::ReportsTaken(ticket));
    }

    /// Updates the table, and notifies the store if its replica turns out to be removed.
    fn take_report(&self, state: &mut State, report: &RegionReport, now: Duration) {
        let region = report.descriptor.id;
        state.table.report(report, now);
        if let (Some(own), Some(entry)) = (state.local.get(&region), state.table.get(region))
            && entry.descriptor.excludes(own.replica)
            && let Ok(store) = self.store()
        {
            store.learn((*entry.descriptor).clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use quorate_raft::Term;
    use quorate_tikv_region::{RegionDescriptor, ReplicaId};

    use super::*;
    use crate::{PdAgent, PdConfig, StoreInfo, SystemPdClock};

    /// Store 2's replicas of the placement region and of the regions between these boundaries.
    fn replicas(boundaries: &[Bytes]) -> Vec<RegionStatus> {
        let status = |descriptor| RegionStatus {
            descriptor: Arc::new(descriptor),
            replica: ReplicaId::new(StoreId(2), 1),
            leader: None,
            term: Term(1),
            is_merging: false,
            size: None,
            split_key: None,
        };
        let regions = RegionDescriptor::bootstrap(&[StoreId(2)].into(), boundaries);
        regions.into_iter().map(status).collect()
    }

    /// The agent of store 1, which knows no other store.
    fn agent() -> Arc<PdAgent> {
        let store = StoreInfo {
            id: StoreId(1),
            member_id: 1,
            name: String::new(),
            client_urls: Vec::new(),
            peer_urls: Vec::new(),
            labels: Vec::new(),
            version: String::new(),
        };
        PdAgent::new(PdConfig::new(1, store, 100), Arc::new(SystemPdClock))
    }

    #[test]
    fn piece_ends_at_its_count_or_with_the_report_that_fills_it() {
        let first_piece = |boundary_bytes: usize, split_key_bytes: usize| {
            let boundary = Bytes::from(vec![1; boundary_bytes]);
            let split_key = Bytes::from(vec![1; split_key_bytes]);
            let mut all = replicas(&vec![boundary; REPORTS_PER_PIECE_MIN + 2]).split_off(2);
            for status in &mut all {
                status.split_key = Some(split_key.clone());
            }
            let local = all.into_iter().map(|status| (status.descriptor.id, status)).collect();
            Feed::new().next_piece(&local).len()
        };
        let most = PIECE_KEY_BYTES_MAX;
        assert_eq!(first_piece(1, 1), REPORTS_PER_PIECE_MIN);
        assert_eq!(first_piece(most / 16, most / 16), 6);
        assert_eq!(first_piece(most / 4, most / 2 - 1), 2);
        assert_eq!(first_piece(most / 4, most / 2), 1);
    }

    #[test]
    fn repeated_or_overtaken_piece_and_one_from_before_a_restart_are_dropped() {
        let core = &agent().core;
        let state = &mut *core.state.lock();
        let from = StoreId(2);
        let now = Duration::ZERO;
        core.heard(state, from, 7, now);
        let all = replicas(&["a", "b", "c", "d"].map(Bytes::from));
        let pieces = [(7, 5, true), (7, 5, false), (7, 4, false), (6, 9, false), (7, 6, true)];
        for (status, (incarnation, sequence, is_taken)) in all[1..].iter().zip(pieces) {
            let ticket = Ticket { incarnation, sequence };
            core.take_reports(state, from, ticket, &[report_of(status)], now);
            assert_eq!(state.table.get(status.descriptor.id).is_some(), is_taken, "{ticket:?}");
        }
    }

    #[test]
    fn stores_of_the_placement_region_are_peers_before_anyone_names_them() {
        let core = &agent().core;
        let state = &mut *core.state.lock();
        core.replica_changed(state, &replicas(&[])[0], Duration::ZERO);
        assert!(state.peers.others.contains_key(&StoreId(2)));
    }

    /// The delay in milliseconds and the size of a piece, after these round trips.
    fn after(feed: &mut Feed, round_trips_ms: &[u64]) -> (u128, usize) {
        for ms in round_trips_ms {
            feed.note_round_trip(Duration::from_millis(*ms));
        }
        (feed.resend_delay.as_millis(), feed.reports_max)
    }

    #[test]
    fn feed_follows_the_last_round_trips_within_its_bounds() {
        let feed = &mut Feed::new();
        assert_eq!(after(feed, &[1]), (300, 128));
        assert_eq!(after(feed, &[150; 9]), (300, 1_024));
        assert_eq!(after(feed, &[151]), (302, 512));
        assert_eq!(after(feed, &[60_000; 9]), (10_000, 64));
    }

    #[test]
    fn distance_alone_does_not_shrink_the_pieces_but_a_loss_does() {
        let feed = &mut Feed::new();
        feed.note_wait(RESEND_DELAY_MIN);
        assert_eq!(after(feed, &[]), (600, 64));
        assert_eq!(after(feed, &[400; 4]), (800, 1_024));
        feed.note_wait(feed.resend_delay);
        assert_eq!(after(feed, &[]), (1_600, 512));
    }
}
