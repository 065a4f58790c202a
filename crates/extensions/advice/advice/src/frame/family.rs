//! A family of advice, its modes, and its context during a tick.

use std::{collections::BTreeMap, fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use super::{Advice, ClusterAction, FamilyReport, KnobEnvelope, KnobSpec, action::ActionSlot};
use crate::{
    history::SeriesHistory,
    observe::{ObservedCluster, Symptom},
};

/// The degree of autonomy of a family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum AdviceMode {
    /// It does not run.
    Off,
    /// It runs and keeps its track record.
    Shadow,
    /// Its findings also show in `ctl doctor`.
    Advise,
    /// It also sets knobs and takes actions.
    Act,
}

impl AdviceMode {
    /// Its name in flags and reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Shadow => "shadow",
            Self::Advise => "advise",
            Self::Act => "act",
        }
    }
}

impl FromStr for AdviceMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut all = [Self::Off, Self::Shadow, Self::Advise, Self::Act].into_iter();
        all.find(|mode| mode.name() == text)
            .ok_or_else(|| format!("{text:?} is not a mode: expected off, shadow, advise or act"))
    }
}

/// One kind of learning. It runs on every member.
pub trait Family: fmt::Debug + Send {
    /// Its name in flags and commands.
    fn name(&self) -> &'static str;

    /// Its mode unless an operator sets one.
    fn default_mode(&self) -> AdviceMode;

    /// Called once a second, unless it is off.
    fn tick(&mut self, cx: &mut FamilyContext<'_>);

    /// Its state, evidence and track record.
    fn report(&self, cluster: &ObservedCluster) -> FamilyReport;

    /// Carries out a command of a user with the role `root`.
    fn command(
        &mut self,
        _cx: &mut FamilyContext<'_>,
        _words: &[String],
    ) -> Result<FamilyReport, String> {
        Err(format!("{} has no commands", self.name()))
    }

    /// An action that it began has ended.
    fn finished(&mut self, _now_ms: u64, _action: &ClusterAction, _outcome: &Result<(), String>) {}

    /// The learners that it has demoted, which must not get a vote just for having caught up.
    fn demoted(&self) -> Vec<u64> {
        Vec::new()
    }

    /// At most 4 KiB for the same family on the other members: [`FamilyContext::shared`].
    fn share(&self, _now_ms: u64) -> Vec<u8> {
        Vec::new()
    }

    /// At most 256 KiB that are kept across restarts.
    fn save(&self) -> Vec<u8> {
        Vec::new()
    }

    /// Restores saved state, which may be from another release. Unreadable state is ignored.
    fn restore(&mut self, _saved: &[u8]) {}
}

/// A family's latest advice for each knob, with the reason if it was not taken.
pub(super) type AdviceGiven = BTreeMap<&'static str, (Advice, Option<String>)>;

/// The inputs and the permitted actions of a family.
#[derive(Debug)]
pub struct FamilyContext<'a> {
    /// The time.
    pub now_ms: u64,
    /// The family's mode.
    pub mode: AdviceMode,
    /// The cluster at the last tick.
    pub cluster: &'a ObservedCluster,
    /// This member's past.
    pub history: &'a SeriesHistory,
    /// The symptoms found by comparing the members, most urgent first.
    pub symptoms: &'a [Symptom],
    pub(super) family: &'static str,
    pub(super) envelope: &'a mut KnobEnvelope,
    pub(super) slot: &'a mut ActionSlot,
    pub(super) given: &'a mut AdviceGiven,
}

impl FamilyContext<'_> {
    /// Offers a value. Returns the value in force if the advice was taken, which needs the mode
    /// `act`; it is shown either way.
    pub fn advise(&mut self, advice: Advice) -> Option<f64> {
        let taken = self
            .require_act()
            .and_then(|()| self.envelope.offer(self.now_ms, self.family, &advice));
        self.given.insert(advice.knob, (advice, taken.clone().err()));
        taken.ok()
    }

    /// Takes its advice back: the knob has its default at once.
    pub fn withdraw(&mut self, knob: &str) {
        self.given.remove(knob);
        self.envelope.withdraw(self.family, Some(knob));
    }

    /// The value in force.
    pub fn knob(&self, knob: &str) -> Option<f64> {
        self.envelope.value(knob)
    }

    /// The bounds of a knob.
    pub fn spec(&self, knob: &str) -> Option<&KnobSpec> {
        self.envelope.spec(knob)
    }

    /// Begins an action; [`Family::finished`] follows.
    ///
    /// # Errors
    /// The mode is not `act`, this member does not lead, another action runs or has just ended, or
    /// the guard refuses.
    pub fn act(&mut self, action: ClusterAction) -> Result<(), String> {
        self.require_act()?;
        self.obstacle().map_or(Ok(()), Err)?;
        self.take_step(action)
    }

    /// Asks only the quorum guard.
    pub fn check(&self, action: &ClusterAction) -> Result<(), String> {
        action.check(self.cluster, self.symptoms)
    }

    /// The data shared by the same family on `member`.
    pub fn shared(&self, member: u64) -> Option<&[u8]> {
        self.cluster.vitals(member)?.shared.get(self.family).map(Vec::as_slice)
    }

    /// The reason why no action can begin now, regardless of the mode.
    pub(crate) fn obstacle(&self) -> Option<String> {
        self.slot.obstacle(self.now_ms, self.cluster, false)
    }

    /// Begins a step of a plan that is authorised and under way: no cool-down applies.
    pub(crate) fn take_step(&mut self, action: ClusterAction) -> Result<(), String> {
        if self.mode < AdviceMode::Advise {
            return self.require_act();
        }
        self.slot.obstacle(self.now_ms, self.cluster, true).map_or(Ok(()), Err)?;
        self.check(&action)?;
        (self.slot.running, self.slot.is_new) = (Some((self.family, action)), true);
        Ok(())
    }

    fn require_act(&self) -> Result<(), String> {
        if self.mode == AdviceMode::Act {
            return Ok(());
        }
        Err(format!("the mode is {}", self.mode.name()))
    }
}
