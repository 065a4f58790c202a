//! When a leader hands over to a member that is nearer to the clients and to a majority.
//!
//! A member keeps a [`LeaderPlacer`] for as long as it leads. The operator's preferences come
//! first. Among equally preferred members, leadership moves only for a gain that is large and has
//! lasted, and only from a leader that has had its rest, so that shifting clients cause no
//! oscillation.

use std::{collections::BTreeMap, time::Duration};

use crate::locality::{Demand, GroupLayout, LatencyModel, model::share};

/// The least gain, as a fraction of the present latency.
const GAIN_LEAST: f64 = 0.15;
/// The same in seconds. Smaller differences are a local network's noise.
const GAIN_SECONDS_LEAST: f64 = 0.005;
/// Predictions are averaged over this fraction of the time that a gain has to last.
const SMOOTHING_DIVISOR: u32 = 5;

/// The operator's preference on whether a member should lead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaderPreference {
    /// Only while no other member can.
    Avoid,
    /// Wherever the model puts leadership.
    #[default]
    Allow,
    /// Whenever it can: a pin.
    Prefer,
}

impl std::str::FromStr for LeaderPreference {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "avoid" => Ok(Self::Avoid),
            "allow" => Ok(Self::Allow),
            "prefer" => Ok(Self::Prefer),
            _ => Err("neither prefer, allow nor avoid".to_owned()),
        }
    }
}

/// A voter.
#[derive(Clone, Copy, Debug)]
pub struct Voter {
    /// Its id.
    pub id: u64,
    /// Its place in the model's distances.
    pub place: usize,
    /// The operator's preference.
    pub preference: LeaderPreference,
    /// Whether it could take over now: it is reachable, up to date, healthy, and no witness.
    pub is_ready: bool,
}

/// The leader's view at one moment.
#[derive(Clone, Copy, Debug)]
pub struct LeaderFacts<'a> {
    /// The measured network.
    pub model: LatencyModel<'a>,
    /// All voters.
    pub seats: &'a [Voter],
    /// The leader's id.
    pub leader: u64,
    /// The requests since the last look.
    pub demand: &'a [Demand],
}

/// The delays before a leadership transfer.
#[derive(Clone, Copy, Debug)]
pub struct LeaderPolicy {
    /// The time for which a gain must last. A leader leads at least twice as long before it moves
    /// for one.
    pub hold: Duration,
    /// The time for which a more preferred member must be ready.
    pub pin_hold: Duration,
}

impl Default for LeaderPolicy {
    fn default() -> Self {
        Self { hold: Duration::from_mins(5), pin_hold: Duration::from_secs(5) }
    }
}

/// The result of one look.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LeaderVerdict {
    /// The averaged prediction of the mean latency in seconds, for each member that could lead.
    pub latencies: BTreeMap<u64, f64>,
    /// The member that should lead instead, and for how long that has been so.
    pub better: Option<(u64, Duration)>,
    /// Whether that is by the operator's preference.
    pub is_pinned: bool,
    /// Whether to hand over now.
    pub is_due: bool,
}

/// Sums that fade with time. Their quotient is a mean latency in which busy moments weigh more.
#[derive(Clone, Copy, Debug, Default)]
struct Faded {
    waited: f64,
    requests: f64,
}

/// One leadership's view of where the leader should be.
#[derive(Clone, Debug)]
pub struct LeaderPlacer {
    policy: LeaderPolicy,
    leading_since: Duration,
    last_look: Duration,
    averages: BTreeMap<u64, Faded>,
    better_since: BTreeMap<u64, Duration>,
}

impl LeaderPlacer {
    /// For a member that has become the leader at `now`.
    pub fn new(policy: LeaderPolicy, now: Duration) -> Self {
        let averages = BTreeMap::new();
        let better_since = BTreeMap::new();
        Self { policy, leading_since: now, last_look: now, averages, better_since }
    }

    /// Records new measurements. Call it every few seconds.
    pub fn look(&mut self, facts: &LeaderFacts<'_>, now: Duration) -> LeaderVerdict {
        let latencies = self.predict(facts, now);
        let own = facts.seats.iter().find(|seat| seat.id == facts.leader);
        let own = own.map_or(LeaderPreference::Allow, |seat| seat.preference);
        let present = latencies.get(&facts.leader).copied().unwrap_or(0.0);
        let gains =
            |latency: f64| present - latency >= (GAIN_LEAST * present).max(GAIN_SECONDS_LEAST);
        let mut better: Vec<(&Voter, f64, Duration)> = Vec::new();
        let earlier = std::mem::take(&mut self.better_since);
        for seat in facts.seats.iter().filter(|seat| seat.is_ready) {
            let Some(&latency) = latencies.get(&seat.id) else { continue };
            if seat.preference > own || (seat.preference == own && gains(latency)) {
                let since = earlier.get(&seat.id).copied().unwrap_or(now);
                self.better_since.insert(seat.id, since);
                better.push((seat, latency, now.saturating_sub(since)));
            }
        }
        let best = better.into_iter().min_by(|(one, one_latency, _), (other, latency, _)| {
            other.preference.cmp(&one.preference).then(one_latency.total_cmp(latency))
        });
        let Some((seat, _, lasted)) = best else {
            return LeaderVerdict { latencies, ..LeaderVerdict::default() };
        };
        let is_pinned = seat.preference > own;
        let has_rested = now.saturating_sub(self.leading_since) >= 2 * self.policy.hold;
        let is_due = if is_pinned {
            lasted >= self.policy.pin_hold
        } else {
            lasted >= self.policy.hold && has_rested
        };
        LeaderVerdict { latencies, better: Some((seat.id, lasted)), is_pinned, is_due }
    }

    fn predict(&mut self, facts: &LeaderFacts<'_>, now: Duration) -> BTreeMap<u64, f64> {
        let elapsed = now.saturating_sub(std::mem::replace(&mut self.last_look, now));
        let span = (self.policy.hold / SMOOTHING_DIVISOR).as_secs_f64();
        let kept = share(span, span + elapsed.as_secs_f64());
        let requests: f64 = facts.demand.iter().map(Demand::requests).sum();
        let voters: Vec<usize> = facts.seats.iter().map(|seat| seat.place).collect();
        let earlier = std::mem::take(&mut self.averages);
        for seat in facts.seats.iter().filter(|seat| seat.is_ready || seat.id == facts.leader) {
            let layout = GroupLayout { voters: voters.clone(), leader: seat.place };
            let Some(latency) = facts.model.mean_latency(&layout, facts.demand) else { continue };
            // Without requests the past is forgotten, so that an idle cluster's leader stays.
            let Faded { waited, requests: before } =
                earlier.get(&seat.id).copied().unwrap_or_default();
            let kept = if requests > 0.0 || before > 1.0 { kept } else { 0.0 };
            let faded = Faded {
                waited: kept * waited + latency * requests,
                requests: kept * before + requests,
            };
            self.averages.insert(seat.id, faded);
        }
        self.averages.iter().map(|(id, it)| (*id, share(it.waited, it.requests))).collect()
    }
}
