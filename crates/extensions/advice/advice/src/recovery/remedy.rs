//! The remedies: which suit a symptom, their preconditions, their steps and their roll-backs.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::{
    ClusterAction::{self, Demote, MoveLeader, Promote, Rebuild, Remove, Throttle},
    FamilyContext, MemberView, Series, Symptom, SymptomKind,
};

/// By how long a throttle holds each write back.
const THROTTLE_MS: u64 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(super) enum Remedy {
    MoveLeader,
    Throttle,
    Demote,
    Rebuild,
    /// A spare gets a vote, and the member is removed.
    Replace,
}

/// The steps of a remedy, and those that undo it after its first step.
#[derive(Clone, Debug)]
pub(super) struct Steps {
    pub(super) forward: Vec<ClusterAction>,
    pub(super) back: Option<ClusterAction>,
}

impl Remedy {
    const ALL: [Self; 5] =
        [Self::MoveLeader, Self::Throttle, Self::Demote, Self::Rebuild, Self::Replace];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::MoveLeader => "move-leader",
            Self::Throttle => "throttle",
            Self::Demote => "demote",
            Self::Rebuild => "rebuild",
            Self::Replace => "replace",
        }
    }

    pub(super) fn named(name: &str) -> Result<Self, String> {
        Self::ALL.into_iter().find(|it| it.name() == name).ok_or_else(|| {
            format!(
                "{name:?} is not an action: expected one of {}",
                Self::ALL.map(Self::name).join(", ")
            )
        })
    }

    /// The remedies for a symptom, in the order that applies while there is no record.
    pub(super) const fn playbook(kind: SymptomKind) -> &'static [Self] {
        use Remedy::{Demote, MoveLeader, Rebuild, Replace, Throttle};
        match kind {
            SymptomKind::SlowDisk => &[MoveLeader, Replace, Demote, Throttle, Rebuild],
            SymptomKind::SlowLink => &[MoveLeader, Replace, Demote],
            SymptomKind::Silent => &[Replace, Demote],
            SymptomKind::Damaged => &[MoveLeader, Rebuild, Replace],
            SymptomKind::DiskFull => &[MoveLeader, Rebuild, Replace, Demote],
            SymptomKind::Lagging | SymptomKind::Memory => {
                &[MoveLeader, Throttle, Rebuild, Replace, Demote]
            }
            SymptomKind::Overload => &[Throttle, MoveLeader],
        }
    }

    /// The steps, if every precondition holds now. `demoted` are no spares.
    pub(super) fn plan(
        self,
        cx: &FamilyContext<'_>,
        symptom: &Symptom,
        demoted: &[u64],
    ) -> Result<Steps, String> {
        let cluster = cx.cluster;
        let member = symptom.member;
        let name = cluster.name(member);
        if !cluster.member(member).is_some_and(|it| it.is_voter) {
            return Err(format!("{name} has no vote, so it delays no commit"));
        }
        let stands_still = |it: &MemberView| {
            it.has_hung_disk() || (symptom.kind == SymptomKind::Lagging && it.is_stalled())
        };
        let (first, back) = match self {
            Self::MoveLeader if cluster.leader != Some(member) => {
                return Err(format!("{name} does not lead"));
            }
            Self::MoveLeader => {
                let able =
                    cluster.voters().filter(|it| cx.check(&MoveLeader { to: it.id }).is_ok());
                let sync = |it: &MemberView| it.value(Series::FsyncMean).min(f64::MAX);
                let best = able.min_by(|one, other| sync(one).total_cmp(&sync(other)));
                (MoveLeader { to: best.ok_or("no healthy voter could lead")?.id }, None)
            }
            Self::Throttle if cluster.member(member).is_some_and(stands_still) => {
                return Err(format!("{name} stands still, so fewer writes would not help it"));
            }
            Self::Throttle => (Throttle { millis: THROTTLE_MS }, Some(Throttle { millis: 0 })),
            // The member is promoted again once it is healthy, whatever the outcome of the
            // demotion.
            Self::Demote => (Demote { member }, None),
            Self::Rebuild => (Rebuild { member }, None),
            Self::Replace => {
                let is_spare = |it: &&MemberView| {
                    let is_free = !it.is_voter && !it.awaits_vote && !demoted.contains(&it.id);
                    is_free && cx.check(&Promote { member: it.id }).is_ok()
                };
                let spare = cluster.members.iter().find(is_spare);
                let spare =
                    spare.ok_or("there is no spare: a healthy learner that is up to date")?.id;
                let mut then = cluster.clone();
                then.members.iter_mut().for_each(|it| it.is_voter |= it.id == spare);
                Remove { member }.check(&then, cx.symptoms)?;
                let forward = vec![Promote { member: spare }, Remove { member }];
                return Ok(Steps { forward, back: Some(Demote { member: spare }) });
            }
        };
        cx.check(&first)?;
        Ok(Steps { forward: vec![first], back })
    }
}

/// The remedies that need no approval, each for one symptom or for all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AutomaticRemedies(Vec<(Option<SymptomKind>, Remedy)>);

impl AutomaticRemedies {
    pub(super) fn allows(&self, kind: SymptomKind, remedy: Remedy) -> bool {
        self.0.iter().any(|it| it.1 == remedy && it.0.is_none_or(|only| only == kind))
    }

    pub(super) fn text(&self) -> String {
        let item = |(kind, remedy): &(Option<SymptomKind>, Remedy)| match kind {
            Some(kind) => format!("{}:{}", kind.name(), remedy.name()),
            None => remedy.name().to_owned(),
        };
        if self.0.is_empty() {
            return "none".to_owned();
        }
        self.0.iter().map(item).collect::<Vec<_>>().join(",")
    }
}

impl Default for AutomaticRemedies {
    fn default() -> Self {
        Self(vec![(Some(SymptomKind::SlowDisk), Remedy::MoveLeader)])
    }
}

/// `all`, `none`, or a list of `[SYMPTOM:]ACTION`.
impl FromStr for AutomaticRemedies {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let item = |item: &str| {
            let Some((name, remedy)) = item.trim().split_once(':') else {
                return Ok((None, Remedy::named(item.trim())?));
            };
            let kind = SymptomKind::ALL.into_iter().find(|kind| kind.name() == name);
            let kind = kind.ok_or_else(|| {
                let names = SymptomKind::ALL.map(SymptomKind::name).join(", ");
                format!("{name:?} is not a symptom: expected one of {names}")
            })?;
            Ok((Some(kind), Remedy::named(remedy)?))
        };
        match text {
            "" | "none" => Ok(Self(Vec::new())),
            "all" => Ok(Self(Remedy::ALL.map(|remedy| (None, remedy)).into())),
            list => list.split(',').map(item).collect::<Result<_, String>>().map(Self),
        }
    }
}
