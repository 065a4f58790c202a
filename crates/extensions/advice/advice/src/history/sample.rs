//! The series that a member records, and one value of each.

use serde::{Deserialize, Serialize};

macro_rules! series {
    ($(#[doc = $help:literal] $variant:ident $name:literal,)*) => {
        /// A quantity that is sampled. Times are in seconds. New ones go at the end: the order is
        /// that of the file and of the wire.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Series {
            $(#[doc = $help] $variant,)*
        }

        impl Series {
            /// All of them, in order.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Its name in the console's figures.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

series! {
    /// Writes of this member's clients, per second.
    Writes "writes",
    /// Reads of this member's clients, per second.
    Reads "reads",
    /// The median time of a write.
    WriteP50 "write_p50",
    /// The 99th percentile of the time of a write.
    WriteP99 "write_p99",
    /// The mean time of a write.
    WriteMean "write_mean",
    /// The median time of a read.
    ReadP50 "read_p50",
    /// The 99th percentile of the time of a read.
    ReadP99 "read_p99",
    /// The median time of a sync of the log.
    FsyncP50 "fsync_p50",
    /// The 99th percentile of the time of a sync.
    FsyncP99 "fsync_p99",
    /// The mean time of a sync, or the age of one that hangs.
    FsyncMean "fsync_mean",
    /// Syncs that made entries durable, per second.
    Batches "batches",
    /// Entries in each of them.
    BatchEntries "batch_entries",
    /// Bytes to peers, per second.
    SentBytes "sent_bytes",
    /// Calls that failed, per second.
    Errors "errors",
    /// Cores that the process used.
    CpuShare "cpu_share",
    /// Resident memory.
    MemoryBytes "memory_bytes",
    /// The bytes that count against the quota.
    DataBytes "data_bytes",
    /// That, as a share of the quota.
    QuotaShare "quota_share",
    /// Open connections of clients.
    Connections "connections",
    /// Open watchers.
    Watchers "watchers",
    /// Changes of the leader, per second.
    Elections "elections",
    /// The mean round trip to the connected peers.
    RoundTrip "round_trip",
    /// Entries that are committed and not applied.
    ApplyLag "apply_lag",
    /// Proposals that wait for their answer.
    Pending "pending",
    /// Entries that the cluster committed, per second.
    Commits "commits",
    /// Free space under the data directory.
    DiskFreeBytes "disk_free_bytes",
    /// Requests of TiKV's API that this member's store served, per second.
    RegionRequests "region_requests",
}

impl Series {
    /// The number of series.
    pub const COUNT: usize = Self::ALL.len();
}

/// One value of each series. NaN stands for no value, such as the latency of no requests.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(from = "Vec<f32>", into = "Vec<f32>")]
pub struct SeriesSample(pub(super) [f32; Series::COUNT]);

impl SeriesSample {
    /// The value of a series.
    pub fn get(&self, series: Series) -> f64 {
        self.0.get(series as usize).map_or(f64::NAN, |value| f64::from(*value))
    }

    /// Sets it.
    pub fn set(&mut self, series: Series, value: f64) {
        if let Some(slot) = self.0.get_mut(series as usize) {
            *slot = value as f32;
        }
    }

    /// The same sample with this value.
    #[must_use]
    pub fn with(mut self, series: Series, value: f64) -> Self {
        self.set(series, value);
        self
    }
}

impl Default for SeriesSample {
    fn default() -> Self {
        Self([f32::NAN; Series::COUNT])
    }
}

/// Another release may know more series or fewer.
impl From<Vec<f32>> for SeriesSample {
    fn from(values: Vec<f32>) -> Self {
        let mut sample = Self::default();
        sample.0.iter_mut().zip(values).for_each(|(slot, value)| *slot = value);
        sample
    }
}

impl From<SeriesSample> for Vec<f32> {
    fn from(sample: SeriesSample) -> Self {
        sample.0.into()
    }
}
