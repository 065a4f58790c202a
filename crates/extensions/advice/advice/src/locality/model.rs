//! The latency and the traffic of a Raft group, by where its voters and its clients are.
//!
//! A request goes to the leader and back. A write also waits for the slowest member of the fastest
//! majority, and so does a linearizable read, without the disk, unless the leader has a lease.
//! Sending takes size / bandwidth, stretched by 1 / (1 - utilization) as in an M/M/1 queue.

use std::time::Duration;

use quorate_sorted::SharedSort;

use crate::locality::Distances;

/// A link counts as no busier than this, so that overloaded layouts can still be ranked.
const UTILIZATION_CEILING: f64 = 0.99;

/// The requests per second of the clients at one place.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Demand {
    /// Their place.
    pub place: usize,
    /// Reads that the leader has to confirm.
    pub reads: f64,
    /// Writes.
    pub writes: f64,
    /// The bytes that the leader answers reads with.
    pub read_bytes: f64,
    /// The bytes of the writes.
    pub written_bytes: f64,
}

impl Demand {
    /// Reads and writes together.
    pub fn requests(&self) -> f64 {
        self.reads + self.writes
    }
}

/// The location of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupLayout {
    /// The place of each voter.
    pub voters: Vec<usize>,
    /// The leader's place, one of those.
    pub leader: usize,
}

/// The inputs of a prediction, other than the layout and the demand.
#[derive(Clone, Copy, Debug)]
pub struct LatencyModel<'a> {
    /// The network.
    pub distances: &'a Distances,
    /// The time that a member takes to make an entry durable.
    pub sync: Duration,
    /// Whether a leader answers reads without asking a majority.
    pub has_read_leases: bool,
}

impl LatencyModel<'_> {
    /// The mean latency in seconds, 0 without demand. `None` if the leader is out of reach of a
    /// majority or of a client.
    pub fn mean_latency(&self, layout: &GroupLayout, demand: &[Demand]) -> Option<f64> {
        let sum = |figure: fn(&Demand) -> f64| demand.iter().map(figure).sum::<f64>();
        let writes = sum(|it| it.writes);
        let written_bytes = sum(|it| it.written_bytes);
        let commit = self.majority(layout, writes, written_bytes)? + self.sync.as_secs_f64();
        let confirm = if self.has_read_leases { 0.0 } else { self.majority(layout, 0.0, 0.0)? };
        let mut waited = 0.0;
        for it in demand.iter().filter(|it| it.requests() > 0.0) {
            let trip = |count, bytes| self.trip(it.place, layout.leader, count, bytes);
            waited += it.reads * (trip(it.reads, it.read_bytes)? + confirm);
            waited += it.writes * (trip(it.writes, it.written_bytes)? + commit);
        }
        Some(share(waited, sum(Demand::requests)))
    }

    /// The time until a majority has answered the leader.
    fn majority(&self, layout: &GroupLayout, count: f64, bytes: f64) -> Option<f64> {
        let trips = layout.voters.iter().map(|to| self.trip(layout.leader, *to, count, bytes));
        let mut trips: Vec<f64> = trips.flatten().collect();
        trips.shared_sort_by(f64::total_cmp);
        trips.get(layout.voters.len() / 2).copied()
    }

    /// The round trip of one of `count` messages a second that have `bytes` together.
    fn trip(&self, from: usize, to: usize, count: f64, bytes: f64) -> Option<f64> {
        let hop = self.distances.hop(from, to)?;
        let sending = hop.bytes_per_second.map_or(0.0, |bandwidth| {
            let utilization = share(bytes, bandwidth).min(UTILIZATION_CEILING);
            share(share(bytes, count), bandwidth) / (1.0 - utilization)
        });
        Some(hop.round_trip.as_secs_f64() + sending)
    }
}

impl GroupLayout {
    /// The bytes a second that pass between different places.
    pub(crate) fn traffic(&self, demand: &[Demand]) -> f64 {
        let written: f64 = demand.iter().map(|it| it.written_bytes).sum();
        let copies = self.voters.iter().filter(|place| **place != self.leader).map(|_| written);
        let remote = demand.iter().filter(|it| it.place != self.leader);
        copies.chain(remote.map(|it| it.read_bytes + it.written_bytes)).sum()
    }
}

/// `part / whole`, or 0 of nothing.
pub(crate) fn share(part: f64, whole: f64) -> f64 {
    if whole > 0.0 { part / whole } else { 0.0 }
}
