//! The features of a member: means over windows of about 10 s and 10 min, and ratios to its peers.

use crate::{
    MemberView, ObservedCluster, Series,
    observe::{duration_text, median},
};

pub(super) const FEATURE_NAMES: [&str; 8] = [
    "sync time against peers",
    "sync time against its past",
    "round trip against its past",
    "memory against its past",
    "late answers",
    "apply lag",
    "failed calls",
    "CPU against peers",
];

/// The threshold of the recent mean sync time, in seconds.
const SYNC_THRESHOLD: f64 = 0.05;
/// A disk stands out if it is this many times as slow as the median of its peers'.
const PEERS_RATIO: f64 = 1.5;

/// Each is the logarithm of a ratio, and near 0 on a healthy member.
pub(super) type Features = [f32; FEATURE_NAMES.len()];

/// Exponential means of one quantity.
#[derive(Clone, Copy, Debug, Default)]
struct Means(Option<(f64, f64)>);

impl Means {
    fn add(&mut self, value: f64) {
        if value.is_finite() {
            let (short, long) = self.0.get_or_insert((value, value));
            *short += (value - *short) / 10.0;
            *long += (value - *long) / 600.0;
        }
    }

    fn short(self) -> f64 {
        self.0.map_or(0.0, |(short, _)| short)
    }

    /// The recent mean against the long one. Both are raised by `floor`, below which all is noise.
    fn trend(self, floor: f64) -> f64 {
        self.0.map_or(1.0, |(short, long)| (short + floor) / (long + floor))
    }
}

/// The windows of one member.
#[derive(Clone, Debug, Default)]
pub(super) struct Windows {
    sync: Means,
    peers_sync: Means,
    round_trip: Means,
    memory: Means,
    late: Means,
    lag: Means,
    errors: Means,
    cpu: Means,
    peers_cpu: Means,
}

impl Windows {
    pub(super) fn add(&mut self, cluster: &ObservedCluster, member: &MemberView) {
        let links = || cluster.links_to(member.id).map(|(_, link)| link);
        self.sync.add(member.value(Series::FsyncMean));
        self.peers_sync.add(median(cluster.others(member.id, Series::FsyncMean)));
        self.round_trip.add(median(links().map(|link| link.round_trip.into())));
        self.memory.add(member.value(Series::MemoryBytes));
        self.late.add(median(links().map(|link| link.late_share.into())));
        self.lag.add(member.value(Series::ApplyLag));
        self.errors.add(member.value(Series::Errors));
        self.cpu.add(member.value(Series::CpuShare));
        self.peers_cpu.add(median(cluster.others(member.id, Series::CpuShare)));
    }

    pub(super) fn features(&self) -> Features {
        let ratios = [
            (self.sync.short() + 0.001) / (self.peers_sync.short() + 0.001),
            self.sync.trend(0.001),
            self.round_trip.trend(0.001),
            self.memory.trend(64e6),
            1.0 + self.late.short() * 100.0,
            1.0 + self.lag.short() / 100.0,
            1.0 + self.errors.short() / 10.0,
            (self.cpu.short() + 0.1) / (self.peers_cpu.short() + 0.1),
        ];
        ratios.map(|ratio| if ratio > 0.0 { ratio.ln().clamp(-5.0, 5.0) as f32 } else { 0.0 })
    }

    /// The plain rule that the model has to beat: syncs of 50 ms, or round trips of 300 ms.
    pub(super) fn exceeds_threshold(&self) -> bool {
        self.sync.short() >= SYNC_THRESHOLD || self.round_trip.short() >= 0.3
    }

    /// The model's prior, which needs no training: the evidence that the disk exceeds the threshold
    /// and stands out. Load slows all disks alike, and is no sign that one fails.
    pub(super) fn degraded_disk(&self) -> Option<String> {
        let own = self.sync.short();
        (own >= SYNC_THRESHOLD && own >= PEERS_RATIO * self.peers_sync.short())
            .then(|| format!("its recent syncs took {}", duration_text(own)))
    }
}
