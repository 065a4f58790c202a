//! The simulated network: partitions, delays and message loss.

use std::{collections::BTreeMap, ops::Range};

use quorate_node::PeerMessage;

use super::plan::NetworkPlan;
use crate::rng::Rng;

/// The links between members, which are numbered from 0.
#[derive(Clone, Debug)]
pub(super) struct Network {
    plan: NetworkPlan,
    rng: Rng,
    /// The time until which each directed link is cut.
    cut: BTreeMap<(usize, usize), u64>,
    /// The members whose incoming delay grows: the period, and the factor on the time elapsed in
    /// it.
    slowing: BTreeMap<usize, (Range<u64>, u64)>,
    /// The members whose links have a bandwidth of their own, in bytes per second.
    thin: BTreeMap<usize, u64>,
    /// The arrival time of the last message on each lane.
    last_arrival: BTreeMap<(usize, usize, bool), u64>,
    /// The time at which each lane has sent its queued messages.
    free_at: BTreeMap<(usize, usize, bool), u64>,
}

impl Network {
    pub(super) fn new(plan: NetworkPlan, rng: Rng) -> Self {
        Self {
            plan,
            rng,
            cut: BTreeMap::new(),
            slowing: BTreeMap::new(),
            thin: BTreeMap::new(),
            last_arrival: BTreeMap::new(),
            free_at: BTreeMap::new(),
        }
    }

    /// The arrival times of the copies of a message sent now.
    pub(super) fn arrivals(
        &mut self,
        now: u64,
        from: usize,
        to: usize,
        message: &PeerMessage,
    ) -> Vec<u64> {
        if self.is_cut(now, from, to) || self.rng.chance(self.plan.lost_ppm) {
            return Vec::new();
        }
        let copies = 1 + u64::from(self.rng.chance(self.plan.twice_ppm));
        // A transfer relies on the order of its connection: without it, every chunk would wait for
        // the next resend.
        let is_chunk = matches!(message, PeerMessage::SnapshotChunk { .. });
        let overtakes = self.plan.overtakes && !is_chunk;
        let lane = (from, to, message.is_urgent());
        let slowing = self.slowing.get(&to).filter(|(time, _)| time.contains(&now));
        let late_ns = slowing.map_or(0, |(time, factor)| (now - time.start) * factor);
        (0..copies)
            .map(|_| {
                let leaves = self.departure(now, lane, message);
                self.arrival(leaves + late_ns, lane, overtakes)
            })
            .collect()
    }

    /// The time at which a message has been sent in full, after those queued on its lane.
    fn departure(&mut self, now: u64, lane: (usize, usize, bool), message: &PeerMessage) -> u64 {
        let thin = self.thin.get(&lane.0).or(self.thin.get(&lane.1)).copied();
        let Some(bytes_per_second) = thin.or(self.plan.bytes_per_second) else { return now };
        let lasts_ns = message.content_bytes().saturating_mul(1_000_000_000) / bytes_per_second;
        let free_at = self.free_at.entry(lane).or_default();
        *free_at = now.max(*free_at) + lasts_ns;
        *free_at
    }

    fn arrival(&mut self, now: u64, lane: (usize, usize, bool), overtakes: bool) -> u64 {
        let more = exponential(&mut self.rng, self.plan.delay_more_ns);
        let at = now + self.plan.delay_least_ns + more;
        if overtakes {
            return at;
        }
        let last = self.last_arrival.entry(lane).or_default();
        *last = at.max(*last + 1);
        *last
    }

    /// Whether the link from one member to the other is cut.
    pub(super) fn is_cut(&self, now: u64, from: usize, to: usize) -> bool {
        self.cut.get(&(from, to)).is_some_and(|until| *until > now)
    }

    /// Cuts a directed link until `until`.
    pub(super) fn cut(&mut self, from: usize, to: usize, until: u64) {
        let end = self.cut.entry((from, to)).or_default();
        *end = until.max(*end);
    }

    /// Delays the messages sent to a member during `time` by `factor` times the elapsed part of
    /// that period, like a queue that fills up.
    pub(super) fn slow_down_towards(&mut self, member: usize, time: Range<u64>, factor: u64) {
        self.slowing.insert(member, (time, factor));
    }

    /// Limits the bandwidth of each link to and from a member.
    pub(super) fn limit_bandwidth(&mut self, member: usize, bytes_per_second: u64) {
        self.thin.insert(member, bytes_per_second);
    }

    /// The time at which the bulk lane of a link will have sent its queued messages.
    pub(super) fn busy_until(&self, from: usize, to: usize) -> u64 {
        self.free_at.get(&(from, to, false)).copied().unwrap_or_default()
    }

    /// Frees the bulk lane of a link whose connection has ended.
    pub(super) fn empty_queue(&mut self, from: usize, to: usize) {
        self.free_at.remove(&(from, to, false));
        self.last_arrival.remove(&(from, to, false));
    }

    /// From now on, delivers every message promptly and exactly once.
    pub(super) fn heal(&mut self) {
        self.cut.clear();
        self.slowing.clear();
        self.thin.clear();
        self.plan.lost_ppm = 0;
        self.plan.twice_ppm = 0;
        self.plan.delay_more_ns = self.plan.delay_more_ns.min(1_000_000);
    }
}

/// An exponentially distributed time with this mean, capped at ten times the mean.
pub(super) fn exponential(rng: &mut Rng, mean_ns: u64) -> u64 {
    // A geometric number of eighths of the mean: integers, so that every machine draws the same.
    let step = (mean_ns / 8).max(1);
    let mut steps = 0;
    while steps < 80 && !rng.chance(117_503) {
        steps += 1;
    }
    steps * step + rng.below(step)
}
