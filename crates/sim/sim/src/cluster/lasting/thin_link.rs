//! A member whose links are thin, and a large entry that must cross them.
//!
//! The transport's threads do not run here, but its rules for a connection's life do: pings wait
//! behind the data of the bulk lane, and a connection that the rules call dead is reset.

use std::{collections::VecDeque, time::Duration};

use quorate_net::{Limits, LinkLiveness, ReceiptTimer};
use quorate_raft::Mono;

use super::illnesses::Patient;
use crate::cluster::{bugs, plan::SECOND, world::World};

/// The bandwidth of a thin link, in bytes per second. The clients' load needs a tenth of it.
const BYTES_PER_SECOND: u64 = 20_000;
/// The range of the time that the large entry takes on such a link, in seconds. It is longer than
/// the transport's timeouts, and mostly than a request's.
const TRANSFER_SECONDS: (u64, u64) = (6, 12);

/// Both ends of a connection of the bulk lane.
#[derive(Debug)]
pub(super) struct Connection {
    liveness: LinkLiveness,
    receipts: ReceiptTimer,
    ping_interval: Duration,
    pinged_at: u64,
    /// The pings on their way: when each was sent, and when it arrives.
    pings: VecDeque<(u64, u64)>,
}

impl Connection {
    fn new(now: u64, mutant: u16) -> Self {
        let Limits { idle_wait_max, ping_interval, .. } = Limits::default();
        let liveness = LinkLiveness::new(Mono(now), idle_wait_max);
        Self {
            liveness: liveness.counting_only_pongs(mutant == bugs::ONLY_PONGS_COUNT),
            receipts: ReceiptTimer::new(Mono(now), ping_interval),
            ping_interval,
            pinged_at: now,
            pings: VecDeque::new(),
        }
    }

    /// Exchanges pings, pongs and receipts on a link that carries data until `busy_until`.
    fn advance(&mut self, now: u64, busy_until: u64) {
        if Duration::from_nanos(now - self.pinged_at) >= self.ping_interval {
            self.pinged_at = now;
            self.pings.push_back((now, busy_until));
        }
        while let Some((sent_at, _)) = self.pings.pop_front_if(|(_, arrives)| *arrives <= now) {
            self.receipts.note_ping(Mono(now));
            self.liveness.note_pong(Mono(now), Mono(sent_at));
        }
        if busy_until > now && self.receipts.note_bytes(Mono(now)) {
            self.liveness.note_receipt(Mono(now));
        }
    }
}

impl World {
    /// Advances the connections from and to a member whose links are thin.
    pub(super) fn tend_thin_links(&mut self, member: usize) {
        for peer in self.present().into_iter().filter(|peer| *peer != member) {
            self.tend_connection(member, peer);
            self.tend_connection(peer, member);
        }
    }

    fn tend_connection(&mut self, from: usize, to: usize) {
        let now = self.now;
        let fresh = Connection::new(now, self.plan.mutant);
        let connection = self.lasting.connections.entry((from, to)).or_insert(fresh);
        connection.advance(now, self.network.busy_until(from, to));
        let Connection { liveness, receipts, .. } = *connection;
        let end = |member: usize| {
            let one = self.members.get(member)?;
            Some((one.id, &one.running.as_ref()?.outbox))
        };
        let ends = end(from).zip(end(to));
        if let Some(((sender, sent), (receiver, received))) = ends {
            sent.report_link(receiver, |link| link.sending = Some((Mono(now), liveness)));
            let is_receiving = receipts.is_receiving(Mono(now));
            received.report_link(sender, |link| link.is_receiving = is_receiving);
            if !liveness.is_dead(Mono(now)) {
                return;
            }
            self.chronicle.fault(now, Some(from), format!("resets its connection to {to}"), None);
            self.lose_connection(from, to);
        } else {
            self.forget_arrivals_between(from, to);
        }
        self.lasting.connections.remove(&(from, to));
        self.network.empty_queue(from, to);
    }

    /// Ends the reports about connections, which are all fast again.
    pub(super) fn forget_thin_links(&mut self) {
        self.lasting.connections.clear();
        let processes = self.members.iter().filter_map(|one| one.running.as_ref());
        processes.for_each(|running| running.outbox.forget_links());
    }

    /// Limits the bandwidth of a member's links, and proposes a large entry at any member.
    pub(super) fn thin_links(&mut self, member: usize) -> Patient {
        self.network.limit_bandwidth(member, BYTES_PER_SECOND);
        let present = self.present();
        let rng = &mut self.lasting.rng;
        let seconds = rng.within(TRANSFER_SECONDS.0, TRANSFER_SECONDS.1);
        let proposer = rng.pick(&present).copied().unwrap_or(member);
        let bytes = usize::try_from(seconds * BYTES_PER_SECOND).unwrap_or_default();
        self.leave_proposals(proposer, 1, &vec![b'~'; bytes]);
        Patient::ThinLink { transfer_ns: seconds * SECOND, has_led: false }
    }
}
