//! A member's settings, and the hard limits on terms, indices and voters.
//!
//! The settings are local and fixed at start; [`tuning`](crate::tuning) can lower some at run time.
//! The set of members, which the paper calls the configuration, is a
//! [`Membership`](crate::Membership) and lives in the log.
//!
//! Safety holds for any valid settings. Availability needs a round trip and a disk write to take
//! much less time than the election timeout (paper 5.6). The hard limits keep all arithmetic on
//! terms and indices from overflowing, whatever a peer sends.

/// The greatest term this core accepts or reaches. Far beyond any real election count; keeps all
/// arithmetic exact.
pub const TERM_MAX: u64 = 1 << 62;
/// The most that one message may raise a member's term. A sender that is further ahead raises it by
/// this much per message. A member thus catches up after any number of elections, and no single
/// frame can exhaust the terms: at a million messages a second that takes 50 days.
pub const TERM_JUMP_MAX: u64 = 1 << 20;
/// The greatest log index that this core accepts from a peer or gives to a proposal.
pub const INDEX_MAX: u64 = 1 << 62;
/// The most voters in one configuration.
pub const VOTERS_MAX: usize = 31;
/// The longest lease, in milliseconds. It bounds a new leader's wait before its first commit.
pub const LEASE_MS_MAX: u32 = 60_000;
/// The longest election timeout, in nanoseconds (about 36 years).
pub const ELECTION_TIMEOUT_NS_MAX: u64 = 1 << 60;

/// The settings of one member. All members of a group should use the same timing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// This member's id. Never 0.
    pub id: crate::NodeId,
    /// The interval between a leader's heartbeats, in nanoseconds.
    pub heartbeat_interval_ns: u64,
    /// The minimum election timeout `T`, in nanoseconds. Each wait is random in `[T, 2T)` (Raft
    /// paper 5.2).
    pub election_timeout_ns: u64,
    /// Whether the election timeout shrinks, to no less than four heartbeats, while leaders are
    /// seldom silent. Members then campaign in turn instead of after random waits.
    pub adaptive_timeout: bool,
    /// Whether an idle group goes quiet (hibernates). The driver must support quiet members: see
    /// [`View::is_quiet`](crate::View::is_quiet).
    pub quiesces: bool,
    /// The maximum payload of one `AppendEntries`, in bytes. A single larger entry is sent alone.
    pub append_bytes_max: u64,
    /// The maximum number of entries in one `AppendEntries`.
    pub append_entries_max: u64,
    /// The maximum number of unacknowledged `AppendEntries` per peer.
    pub inflight_appends_max: usize,
    /// The maximum unacknowledged payload per peer, in bytes. The message that crosses the limit is
    /// still sent.
    pub inflight_bytes_max: u64,
    /// The maximum size of a leader's uncommitted entries, in bytes. One larger proposal is
    /// accepted when nothing is uncommitted.
    pub uncommitted_bytes_max: u64,
    /// The maximum number of a leader's uncommitted entries.
    pub uncommitted_entries_max: u64,
    /// The maximum number of linearizable reads in flight at one member. Further reads are dropped
    /// at once.
    pub reads_max: usize,
    /// A known bug to inject. Exists only in builds that test the checkers.
    #[cfg(feature = "mutants")]
    pub mutant: Option<crate::Mutant>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            id: crate::NodeId(0),
            heartbeat_interval_ns: 100_000_000,
            election_timeout_ns: 1_000_000_000,
            adaptive_timeout: false,
            quiesces: false,
            append_bytes_max: 1 << 20,
            append_entries_max: 1 << 13,
            inflight_appends_max: 256,
            inflight_bytes_max: 16 << 20,
            uncommitted_bytes_max: 64 << 20,
            uncommitted_entries_max: 1 << 18,
            reads_max: 1 << 16,
            #[cfg(feature = "mutants")]
            mutant: None,
        }
    }
}

impl Config {
    /// The first invalid setting, if any.
    pub(crate) fn problem(&self) -> Option<&'static str> {
        let rules = [
            (self.id.0 != 0, "id is zero"),
            (self.heartbeat_interval_ns > 0, "heartbeat_interval_ns is zero"),
            (
                self.election_timeout_ns > self.heartbeat_interval_ns,
                "election_timeout_ns is not above heartbeat_interval_ns",
            ),
            (
                self.election_timeout_ns <= ELECTION_TIMEOUT_NS_MAX,
                "election_timeout_ns is too long",
            ),
            (self.append_bytes_max > 0, "append_bytes_max is zero"),
            (self.append_entries_max > 0, "append_entries_max is zero"),
            (self.inflight_appends_max > 0, "inflight_appends_max is zero"),
            (self.inflight_bytes_max > 0, "inflight_bytes_max is zero"),
            (self.uncommitted_bytes_max > 0, "uncommitted_bytes_max is zero"),
            (self.uncommitted_entries_max > 0, "uncommitted_entries_max is zero"),
            (self.reads_max > 0, "reads_max is zero"),
        ];
        rules.into_iter().find_map(|(holds, what)| (!holds).then_some(what))
    }
}
