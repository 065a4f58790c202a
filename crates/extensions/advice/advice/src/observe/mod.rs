//! A member's view of its cluster at one tick, and the symptoms found in it.

mod comparison;
mod symptom;

pub(crate) use comparison::{PeerComparison, median};
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
pub use symptom::{Symptom, SymptomKind};
pub(crate) use symptom::{duration_text, size_text};

use crate::history::{LatencyBuckets, Series, SeriesSample};

/// The cluster as one member sees it.
#[derive(Clone, Debug, Default)]
pub struct ObservedCluster {
    /// The observing member.
    pub me: u64,
    /// The leader, if one is known.
    pub leader: Option<u64>,
    /// The newest term known.
    pub term: u64,
    /// All members, the observing one too.
    pub members: Vec<MemberView>,
    /// The observing member's writes of the last tick, in seconds.
    pub write_latency: LatencyBuckets,
}

/// One member.
#[derive(Clone, Debug, Default)]
pub struct MemberView {
    /// Its id.
    pub id: u64,
    /// Its name; empty until it has started.
    pub name: String,
    /// It has a vote.
    pub is_voter: bool,
    /// It has no data.
    pub is_witness: bool,
    /// It is a learner that gets a vote when it has caught up.
    pub awaits_vote: bool,
    /// The member's report from the last few seconds. `None`: it is silent, or runs without an
    /// adviser.
    pub vitals: Option<Vitals>,
}

/// The report that a member sends to its peers once a second.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Vitals {
    /// Its last second.
    pub sample: SeriesSample,
    /// Its connections.
    pub links: Vec<LinkVitals>,
    /// The last entry that is committed and durable there.
    pub commit: u64,
    /// The last entry that it has applied.
    pub applied: u64,
    /// The errors of its status.
    pub faults: Vec<String>,
    /// A file of it is damaged, or its state differs from the others'.
    pub is_damaged: bool,
    /// The time since its last action ended; 0 while one runs.
    pub acted_ms_ago: Option<u64>,
    /// The delay to add to writes. Only the leader's value is used.
    pub throttle_ms: u64,
    /// The data that its families share, by family name.
    pub shared: BTreeMap<String, Vec<u8>>,
}

/// A connection to a peer.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub struct LinkVitals {
    /// The peer.
    pub peer: u64,
    /// Whether the connection is up.
    pub is_connected: bool,
    /// The latest round trip in seconds; 0: unknown.
    pub round_trip: f32,
    /// By how much round trips differ from their mean.
    pub jitter: f32,
    /// The share of answers that come as late as if something had been lost.
    pub late_share: f32,
    /// Bytes that were sent to the peer in the last tick, per second.
    pub sent_bytes: f32,
}

impl ObservedCluster {
    /// Whether the observing member leads.
    pub fn leads(&self) -> bool {
        self.leader == Some(self.me)
    }

    /// The member with this id.
    pub fn member(&self, id: u64) -> Option<&MemberView> {
        self.members.iter().find(|member| member.id == id)
    }

    /// The vitals of a member.
    pub fn vitals(&self, id: u64) -> Option<&Vitals> {
        self.member(id)?.vitals.as_ref()
    }

    /// The vitals of the observing member.
    pub fn own(&self) -> Option<&Vitals> {
        self.vitals(self.me)
    }

    /// A member's name, or else its id.
    pub fn name(&self, id: u64) -> String {
        let named = self.member(id).filter(|member| !member.name.is_empty());
        named.map_or_else(|| format!("{id:x}"), |member| member.name.clone())
    }

    /// The members with a vote.
    pub fn voters(&self) -> impl Iterator<Item = &MemberView> {
        self.members.iter().filter(|member| member.is_voter)
    }

    /// The values of a series on the members other than `but` that have one.
    pub(crate) fn others(&self, but: u64, series: Series) -> impl Iterator<Item = f64> {
        let others = self.members.iter().filter(move |member| member.id != but);
        others.map(move |member| member.value(series)).filter(|value| value.is_finite())
    }

    /// The connections of the others to a member that have a round trip, with their observers.
    pub(crate) fn links_to(&self, id: u64) -> impl Iterator<Item = (u64, LinkVitals)> {
        self.members.iter().filter_map(move |from| {
            let link = from.vitals.as_ref()?.links.iter().find(|link| link.peer == id)?;
            (link.is_connected && link.round_trip > 0.0).then_some((from.id, *link))
        })
    }

    /// Whether a member answers, or at least is connected to the observing one.
    pub(crate) fn reaches(&self, member: &MemberView) -> bool {
        let is_up = |link: &LinkVitals| link.peer == member.id && link.is_connected;
        member.vitals.is_some() || self.own().is_some_and(|own| own.links.iter().any(is_up))
    }
}

/// The time of a sync from which a disk counts as hung, in seconds.
const HUNG_FROM: f64 = 1.0;

impl MemberView {
    /// Its latest value of a series, or NaN.
    pub fn value(&self, series: Series) -> f64 {
        self.vitals.as_ref().map_or(f64::NAN, |vitals| vitals.sample.get(series))
    }

    /// Whether its syncs take so long that it acknowledges nothing in time.
    pub(crate) fn has_hung_disk(&self) -> bool {
        self.value(Series::FsyncMean) >= HUNG_FROM
    }

    /// Whether a member that is behind stands still: its disk hangs, or it takes no entries and has
    /// none left to apply. Neither more CPU nor fewer writes would help it.
    pub(crate) fn is_stalled(&self) -> bool {
        let has_applied_all = self.vitals.as_ref().is_some_and(|it| it.applied >= it.commit);
        self.has_hung_disk() || (has_applied_all && self.value(Series::Commits) <= 0.0)
    }
}

impl Vitals {
    /// The bytes on the wire.
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).unwrap_or_default()
    }

    /// Reads them. Fields that a later release has appended are ignored.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}

#[cfg(test)]
impl ObservedCluster {
    /// Healthy voters `m1` to `mN` under load, seen by their leader `m1`.
    pub(crate) fn healthy(voters: u64) -> Self {
        let link =
            |peer| LinkVitals { peer, is_connected: true, round_trip: 0.001, ..Default::default() };
        let member = |id| {
            let sample = SeriesSample::default().with(Series::FsyncMean, 0.002);
            let links = (1..=voters).filter(|peer| *peer != id).map(link).collect();
            let vitals = Some(Vitals { sample, links, ..Vitals::default() });
            MemberView { id, name: format!("m{id}"), is_voter: true, vitals, ..Default::default() }
        };
        let members = (1..=voters).map(member).collect();
        Self { me: 1, leader: Some(1), term: 2, members, ..Self::default() }
    }

    pub(crate) fn vitals_mut(&mut self, id: u64) -> &mut Vitals {
        self.members[id as usize - 1].vitals.as_mut().unwrap()
    }

    pub(crate) fn with(mut self, id: u64, series: Series, value: f64) -> Self {
        self.vitals_mut(id).sample.set(series, value);
        self
    }
}
