//! Reporting this store's replicas to every other store.
//!
//! Each receiver has one numbered piece in flight. A piece holds the present state of the replicas
//! that have changed, then of those that a new receiver has not seen. The regions of a lost piece
//! count as changed again, so a gap costs no full resync. Nothing is sent while nothing changes.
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

/// The most replicas that one piece reports.
const REPORTS_PER_PIECE_MAX: usize = 1_024;
/// A piece ends with the report that takes its keys over this size.
const PIECE_KEY_BYTES_MAX: usize = 1 << 20;
/// The time that a piece waits for its acknowledgement.
const RESEND_DELAY: Duration = Duration::from_millis(300);

/// The reports that one receiver has yet to get.
pub(super) struct Feed {
    changed: BTreeSet<RegionId>,
    /// The regions after this one have never been sent.
    resync_after: Option<RegionId>,
    in_flight: Option<Piece>,
}

struct Piece {
    ticket: Ticket,
    regions: Vec<RegionId>,
    resend_at: Duration,
}

impl Feed {
    pub(super) fn new() -> Self {
        Self { changed: BTreeSet::new(), resync_after: Some(RegionId(0)), in_flight: None }
    }

    fn next_piece(&mut self, local: &BTreeMap<RegionId, RegionStatus>) -> Vec<RegionReport> {
        let mut reports = Vec::new();
        let mut bytes = 0;
        while reports.len() < REPORTS_PER_PIECE_MAX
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

    pub(super) fn reports_taken(&mut self, by: StoreId, ticket: Ticket) {
        if let Some(peer) = self.peers.others.get_mut(&by) {
            peer.feed.in_flight.take_if(|piece| piece.ticket == ticket);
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
            if let Some(lost) = feed.in_flight.take_if(|piece| piece.resend_at <= now) {
                feed.changed.extend(lost.regions);
            }
            let reports = if feed.in_flight.is_none() { feed.next_piece(local) } else { continue };
            if !reports.is_empty() {
                last_ticket.sequence += 1;
                let regions = reports.iter().map(|report| report.descriptor.id).collect();
                let ticket = *last_ticket;
                let resend_at = now + RESEND_DELAY;
                feed.in_flight = Some(Piece { ticket, regions, resend_at });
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
