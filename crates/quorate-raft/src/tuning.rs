//! Settings that may change while a member runs ([`Core::tune`]), so that a driver can fit the
//! timing (paper 5.6) and the batching (thesis 10.2.2) to the network that it observes.
//!
//! They decide when messages are sent, how large they are, and when a follower times out. They
//! never decide a vote, a quorum or a commit, and read leases do not depend on them. Every value is
//! clamped to a range that ends at what [`Config`] allows, so any value is safe.
//!
//! A shorter heartbeat interval adds plain heartbeats between the configured ones, which alone
//! count missed replies and retry appends. Peers need not know of it. A follower uses the timeout
//! margin only while its leader is heard at least twice in a configured interval, so a leader that
//! is not tuned is subject to the usual [rule](crate::adaptive_timeout).

use crate::election::State;
use crate::machine::{Core, StepContext};
use crate::{Config, Mono};

/// The shortest heartbeat interval is the configured one divided by this.
const HEARTBEATS_PER_INTERVAL: u64 = 10;
/// The shortest timeout with a margin, in configured heartbeat intervals.
const TIMEOUT_INTERVALS: u64 = 2;
/// The range of the timeout margin, in percent.
const MARGIN_PERCENT: (u64, u64) = (110, 400);
const APPEND_BYTES_MIN: u64 = 16 << 10;
const INFLIGHT_BYTES_MIN: u64 = 256 << 10;

/// Overrides of a member's [`Config`]. `None` keeps the configured behaviour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tuning {
    /// The heartbeat interval, in nanoseconds: from a tenth of the configured interval to all of
    /// it.
    pub heartbeat_interval_ns: Option<u64>,
    /// A follower's timeout, as 110 to 400 percent of the longest recent silence of a live leader.
    /// It is at least two configured heartbeat intervals and at most the election timeout. Needs
    /// [`Config::adaptive_timeout`].
    pub timeout_margin_percent: Option<u64>,
    /// A follower waits the whole election timeout for a silent leader, unless the margin applies.
    /// It keeps the turns of [`Config::adaptive_timeout`], and still does not wait for a leader
    /// whose process has ended. Rare long pauses then cost no elections.
    pub waits_full_timeout: bool,
    /// Lowers [`Config::append_bytes_max`], to 16 KiB at least.
    pub append_bytes_max: Option<u64>,
    /// Lowers [`Config::inflight_appends_max`], to one at least.
    pub inflight_appends_max: Option<u64>,
    /// Lowers [`Config::inflight_bytes_max`], to 256 KiB at least.
    pub inflight_bytes_max: Option<u64>,
}

impl Tuning {
    /// The nearest values that `config` allows.
    #[must_use]
    pub fn clamped(self, config: &Config) -> Self {
        let within = |value: Option<u64>, least: u64, most: u64| {
            value.map(|value| value.max(least).min(most))
        };
        let interval_ns = config.heartbeat_interval_ns;
        let least_ns = (interval_ns / HEARTBEATS_PER_INTERVAL).max(1);
        let margin = self.timeout_margin_percent.filter(|_| config.adaptive_timeout);
        let Config { append_bytes_max, inflight_bytes_max, inflight_appends_max, .. } = *config;
        Self {
            heartbeat_interval_ns: within(self.heartbeat_interval_ns, least_ns, interval_ns),
            timeout_margin_percent: within(margin, MARGIN_PERCENT.0, MARGIN_PERCENT.1),
            waits_full_timeout: self.waits_full_timeout && config.adaptive_timeout,
            append_bytes_max: within(self.append_bytes_max, APPEND_BYTES_MIN, append_bytes_max),
            inflight_appends_max: within(self.inflight_appends_max, 1, inflight_appends_max as u64),
            inflight_bytes_max: within(
                self.inflight_bytes_max,
                INFLIGHT_BYTES_MIN,
                inflight_bytes_max,
            ),
        }
    }
}

/// The tuning in force, and the state that only a tuned member keeps.
#[derive(Clone, Debug)]
pub(crate) struct Tuned {
    pub(crate) tuning: Tuning,
    /// When this member last sent heartbeats to all peers.
    pub(crate) heartbeat_at: Mono,
    /// The smoothed time between two messages of the leader, in nanoseconds.
    pub(crate) cadence_ns: u64,
}

impl Core {
    /// Replaces the tuning, [clamped](Tuning::clamped). Returns whether anything changed; then
    /// [`Core::next_deadline`] may have changed too. Call it between two steps.
    pub fn tune(&mut self, now: Mono, tuning: Tuning) -> bool {
        let tuning = tuning.clamped(&self.config);
        if tuning == self.tuning() {
            return false;
        }
        let before_ns = self.timeout_ns();
        let fresh =
            Tuned { tuning, heartbeat_at: now, cadence_ns: self.config.heartbeat_interval_ns };
        let kept = self.tuned.take().map_or(fresh, |tuned| Tuned { tuning, ..*tuned });
        self.tuned = (tuning != Tuning::default()).then(|| Box::new(kept));
        // The wait keeps its start, or frequent changes would postpone an election indefinitely.
        let after_ns = self.timeout_ns();
        if after_ns != before_ns && matches!(self.state, State::Follower) && self.leader.is_some() {
            self.wait_ns = self.wait_ns.saturating_sub(before_ns).saturating_add(after_ns);
        }
        true
    }

    /// The tuning in force.
    pub fn tuning(&self) -> Tuning {
        self.tuned.as_ref().map_or_default(|tuned| tuned.tuning)
    }

    /// The timeout by the margin, in nanoseconds; `None` if the usual rule applies.
    pub(crate) fn tuned_timeout_ns(&self) -> Option<u64> {
        let tuned = self.tuned.as_ref()?;
        let percent = tuned.tuning.timeout_margin_percent?;
        let Config { heartbeat_interval_ns, election_timeout_ns, .. } = self.config;
        let silence_ns = self.adaptive.silence_ns;
        if silence_ns == 0 || tuned.cadence_ns > heartbeat_interval_ns / 2 {
            return None;
        }
        let least_ns = heartbeat_interval_ns.saturating_mul(TIMEOUT_INTERVALS);
        Some((silence_ns / 100).saturating_mul(percent).max(least_ns).min(election_timeout_ns))
    }

    /// Records the time between two messages of the leader.
    pub(crate) fn note_cadence(&mut self, gap_ns: u64) {
        if let Some(tuned) = &mut self.tuned {
            // One pause of a fast leader must not look like a slow leader.
            let gap_ns = gap_ns.min(self.config.heartbeat_interval_ns);
            tuned.cadence_ns = tuned.cadence_ns - tuned.cadence_ns / 8 + gap_ns / 8;
        }
    }

    /// When a leader's next additional heartbeat is due.
    pub(crate) fn extra_heartbeat_due(&self) -> Option<Mono> {
        let tuned = self.tuned.as_ref()?;
        let interval_ns = tuned.tuning.heartbeat_interval_ns?;
        let has_peers = matches!(&self.state, State::Leader(lead) if !lead.peers.is_empty());
        (has_peers && !self.is_quiet && interval_ns < self.config.heartbeat_interval_ns)
            .then(|| tuned.heartbeat_at.after(interval_ns))
    }

    /// Records that all peers were sent a heartbeat.
    pub(crate) fn note_heartbeat(&mut self, now: Mono) {
        if let Some(tuned) = &mut self.tuned {
            tuned.heartbeat_at = now;
        }
    }

    /// Sends the additional heartbeat, if one is due.
    pub(crate) fn send_extra_heartbeat(&mut self, ctx: &mut StepContext<'_>) {
        if self.extra_heartbeat_due().is_none_or(|due| due > ctx.now) {
            return;
        }
        self.note_heartbeat(ctx.now);
        let Some((lead, replicator)) = self.leading() else { return };
        for peer in &mut lead.peers {
            replicator.heartbeat(peer, false, ctx);
        }
    }
}
