//! The names of the demo's stories, which the extension `stories` plays.

/// A value of `quorate demo --show`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Story {
    /// The leader is killed, and another is elected
    LeaderDies,
    /// The leader is cut off, and the partition heals
    Partition,
    /// A member is replaced through a joint configuration, and gets a snapshot
    ReplaceMember,
    /// A lock's holder stands still, and its late write is refused
    FencedLock,
    /// A hot shard splits and spreads, while a bank's sums stay right
    HotShard,
    /// The leader's disk turns slow, and it hands over
    SlowDisk,
    /// A site loses its uplink, and goes on writing
    SiteCutOff,
    /// The leader moves near its clients
    FarLeader,
    /// A leader lies, in each consensus mode (simulated)
    LeaderLies,
}

impl Story {
    /// Its name and its summary, as the help lists them.
    pub fn described(self) -> (String, String) {
        let value = clap::ValueEnum::to_possible_value(&self).unwrap_or_default();
        (value.get_name().to_owned(), value.get_help().map_or_default(ToString::to_string))
    }
}
