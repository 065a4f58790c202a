//! Counters per peer, for metrics.

use std::{
    sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use quorate_raft::NodeId;

use crate::quality::{Arrivals, RoundTrips};

/// The traffic between this member and one peer since the start.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct PeerStats {
    /// The peer's id.
    pub node: NodeId,
    /// Both outbound lanes are connected.
    pub active: bool,
    /// The key exchange of the last connection to it; `None` without TLS or before the first
    /// connection.
    pub key_exchange: Option<&'static str>,
    /// The algorithm of its certificate on that connection.
    pub certificate: Option<&'static str>,
    /// Bytes written to it, including frame headers and handshakes.
    pub sent_bytes: u64,
    /// Bytes saved by compressing messages to it.
    pub saved_bytes: u64,
    /// Bytes read from it.
    pub received_bytes: u64,
    /// Messages handed to its connections.
    pub sent_messages: u64,
    /// Messages received whole.
    pub received_messages: u64,
    /// Messages that were dropped: no connection, a full queue, or lost with a connection.
    pub send_failures: u64,
    /// Frames from it that could not be read.
    pub receive_failures: u64,
    /// Connections made to it.
    pub connects: u64,
    /// The latest round trip on the urgent lane; `None` before the first.
    pub round_trip: Option<Duration>,
    /// The mean deviation of the round trip.
    pub jitter: Duration,
    /// The share of pongs that are late by a retransmission timeout, in ppm.
    pub late_ppm: u64,
    /// The suspicion level of the peer's current silence: minus the decimal logarithm of the
    /// probability that a live peer is silent for longer.
    pub phi: f64,
}

/// The counters behind [`PeerStats`].
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) lanes_open: AtomicUsize,
    pub(crate) key_exchange: Mutex<Option<&'static str>>,
    pub(crate) certificate: Mutex<Option<&'static str>>,
    pub(crate) sent_bytes: AtomicU64,
    pub(crate) saved_bytes: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
    pub(crate) sent_messages: AtomicU64,
    pub(crate) received_messages: AtomicU64,
    pub(crate) send_failures: AtomicU64,
    pub(crate) receive_failures: AtomicU64,
    pub(crate) connects: AtomicU64,
    pub(crate) round_trips: Mutex<RoundTrips>,
    pub(crate) arrivals: Mutex<Arrivals>,
}

impl Counters {
    /// Adds `more` to a counter.
    pub(crate) fn add(counter: &AtomicU64, more: usize) {
        counter.fetch_add(u64::try_from(more).unwrap_or(u64::MAX), Relaxed);
    }

    /// The current values.
    pub(crate) fn read(&self, node: NodeId, now_ns: u64) -> PeerStats {
        let round_trips = *self.round_trips.lock();
        PeerStats {
            node,
            active: self.lanes_open.load(Relaxed) == 2,
            key_exchange: *self.key_exchange.lock(),
            certificate: *self.certificate.lock(),
            sent_bytes: self.sent_bytes.load(Relaxed),
            saved_bytes: self.saved_bytes.load(Relaxed),
            received_bytes: self.received_bytes.load(Relaxed),
            sent_messages: self.sent_messages.load(Relaxed),
            received_messages: self.received_messages.load(Relaxed),
            send_failures: self.send_failures.load(Relaxed),
            receive_failures: self.receive_failures.load(Relaxed),
            connects: self.connects.load(Relaxed),
            round_trip: round_trips.latest(),
            jitter: round_trips.jitter(),
            late_ppm: round_trips.late_ppm(),
            phi: self.arrivals.lock().phi(now_ns),
        }
    }
}
