//! Actions on the cluster, and the guard that each must pass.
//!
//! The guard's rule: after an action, the voters that answer and have the log are a majority, and
//! if the cluster could survive another failure before, it still can. A copy of the data is deleted
//! only while the leader and another voter have a sound one. The member checks a change of
//! membership again when it makes it, as it does an operator's.

use serde::{Deserialize, Serialize};

use crate::{
    history::Series,
    observe::{MemberView, ObservedCluster, Symptom, SymptomKind},
};

/// The pause after an action, on any member, before the next one.
const COOL_DOWN_MS: u64 = 30_000;
/// The duration of a throttle.
const THROTTLE_LASTS_MS: u64 = 60_000;
/// The most that a throttle holds a write back.
const THROTTLE_MS_MAX: u64 = 100;

/// A step that the leader takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum ClusterAction {
    /// Hands leadership over.
    MoveLeader {
        /// A voter with data.
        to: u64,
    },
    /// Makes a voter a learner.
    Demote {
        /// The voter.
        member: u64,
    },
    /// Makes a learner a voter.
    Promote {
        /// The learner.
        member: u64,
    },
    /// Has a member set its files aside and get all data again, under a new id.
    Rebuild {
        /// The member.
        member: u64,
    },
    /// Removes a member for good.
    Remove {
        /// The member.
        member: u64,
    },
    /// Has all members hold each write back, for a minute.
    Throttle {
        /// By how long; 0 ends it.
        millis: u64,
    },
}

impl ClusterAction {
    /// The action in words.
    pub fn describe(self, cluster: &ObservedCluster) -> String {
        match self {
            Self::MoveLeader { to } => format!("hand leadership to {}", cluster.name(to)),
            Self::Demote { member } => format!("make {} a learner", cluster.name(member)),
            Self::Promote { member } => format!("give {} a vote", cluster.name(member)),
            Self::Rebuild { member } => format!("rebuild {} from its peers", cluster.name(member)),
            Self::Remove { member } => format!("remove {}", cluster.name(member)),
            Self::Throttle { millis: 0 } => "end the throttle".to_owned(),
            Self::Throttle { millis } => format!("hold each write back by {millis} ms"),
        }
    }

    /// The guard.
    pub(crate) fn check(
        self,
        cluster: &ObservedCluster,
        symptoms: &[Symptom],
    ) -> Result<(), String> {
        let id = match self {
            Self::Throttle { millis: ..=THROTTLE_MS_MAX } => return Ok(()),
            Self::Throttle { .. } => return Err(format!("at most {THROTTLE_MS_MAX} ms")),
            Self::MoveLeader { to: member }
            | Self::Demote { member }
            | Self::Promote { member }
            | Self::Rebuild { member }
            | Self::Remove { member } => member,
        };
        let name = cluster.name(id);
        let member = cluster.member(id).ok_or_else(|| format!("{name} is not a member"))?;
        let require =
            |holds: bool, why: &str| if holds { Ok(()) } else { Err(format!("{name} {why}")) };
        require(cluster.leader != Some(id), "is the leader")?;
        let voters = cluster.voters().count();
        let drops_copy = matches!(self, Self::Rebuild { .. } | Self::Remove { .. });
        let takes_voter = drops_copy || matches!(self, Self::Demote { .. });
        // The voters that stay must do without this one, so answering is not enough for them.
        let counts = |voter: &&MemberView| {
            let must_be_sound = takes_voter && voter.id != id;
            is_usable(cluster, voter) && (!must_be_sound || is_sound(voter, symptoms))
        };
        let usable = cluster.voters().filter(counts).count();
        let counted = usize::from(member.is_voter && is_usable(cluster, member));
        let (usable_after, voters_after) = match self {
            Self::MoveLeader { .. } | Self::Promote { .. } => {
                let moves = matches!(self, Self::MoveLeader { .. });
                require(
                    member.is_voter == moves,
                    if moves { "has no vote" } else { "has a vote" },
                )?;
                require(!member.is_witness, "is a witness")?;
                require(is_usable(cluster, member), "does not answer, or is behind")?;
                require(member.vitals.as_ref().is_some_and(|it| !it.is_damaged), "is damaged")?;
                let is_its = |it: &&Symptom| it.member == id && it.kind != SymptomKind::Overload;
                if let Some(symptom) = symptoms.iter().find(is_its) {
                    return Err(format!("{name} has the symptom {}", symptom.kind.name()));
                }
                (usable + usize::from(!moves), voters + usize::from(!moves))
            }
            Self::Demote { .. } | Self::Remove { .. } => {
                require(member.is_voter, "has no vote")?;
                require(voters > 3, "is one of only three voters or fewer")?;
                (usable - counted, voters - 1)
            }
            Self::Rebuild { .. } => {
                require(member.vitals.is_some(), "does not answer")?;
                (usable - counted, voters)
            }
            Self::Throttle { .. } => (usable, voters),
        };
        let spare = |usable: usize, voters: usize| usable.checked_sub(voters / 2 + 1);
        match (spare(usable, voters), spare(usable_after, voters_after)) {
            (None, _) | (_, None) => Err(format!(
                "only {usable_after} of {voters_after} voters would be known to be up to date"
            )),
            (Some(1..), Some(0)) => Err("one more failure would then cost the quorum".into()),
            (Some(_), Some(_)) if drops_copy => {
                let copies =
                    cluster.voters().filter(counts).filter(|it| it.id != id && !it.is_witness);
                let (leader, others): (Vec<_>, Vec<_>) =
                    copies.partition(|it| cluster.leader == Some(it.id));
                require(!leader.is_empty(), "must keep its data while the leader is unhealthy")?;
                require(
                    !others.is_empty(),
                    "must keep its data while only the leader has a replica",
                )
            }
            (Some(_), Some(_)) => Ok(()),
        }
    }
}

/// Whether a member counts toward a quorum. Vitals may be three seconds old.
fn is_usable(cluster: &ObservedCluster, member: &MemberView) -> bool {
    member.vitals.as_ref().zip(cluster.own()).is_some_and(|(vitals, own)| {
        let slack = (3.0 * own.sample.get(Series::Commits)).max(1000.0) as u64;
        vitals.commit.saturating_add(slack) >= own.commit
    })
}

/// Whether a member is whole and keeps up. Under a light load, one whose disk hangs stays within
/// the slack of [`is_usable`] for long.
fn is_sound(member: &MemberView, symptoms: &[Symptom]) -> bool {
    let lags = symptoms.iter().any(|it| (it.member, it.kind) == (member.id, SymptomKind::Lagging));
    !lags && !member.has_hung_disk() && member.vitals.as_ref().is_some_and(|it| !it.is_damaged)
}

/// Lets one action run at a time.
#[derive(Debug, Default)]
pub(super) struct ActionSlot {
    /// The action that runs, and its family.
    pub(super) running: Option<(&'static str, ClusterAction)>,
    /// The action has not been passed to the member yet.
    pub(super) is_new: bool,
    /// The leader has changed since the last tick, so the previous leader's actions are not known
    /// yet.
    pub(super) is_out_of_date: bool,
    ended_ms: Option<u64>,
    /// The delay, and until when it holds.
    throttle: (u64, u64),
}

impl ActionSlot {
    /// The reason why no action may begin now, if any. A plan's later steps do not wait for the
    /// cool-down.
    pub(super) fn obstacle(
        &self,
        now_ms: u64,
        cluster: &ObservedCluster,
        continues: bool,
    ) -> Option<String> {
        if !cluster.leads() {
            return Some("this member does not lead".into());
        }
        if self.is_out_of_date {
            return Some("this member has only just begun to lead: try again in a second".into());
        }
        if self.running.is_some() {
            return Some("another action runs".into());
        }
        let others = cluster.members.iter().filter(|member| member.id != cluster.me);
        let ages = others.filter_map(|member| member.vitals.as_ref()?.acted_ms_ago);
        let age_ms = ages.chain(self.acted_ms_ago(now_ms)).min()?;
        (!continues && age_ms < COOL_DOWN_MS)
            .then(|| format!("the cool-down has {} s left", (COOL_DOWN_MS - age_ms).div_ceil(1000)))
    }

    pub(super) fn end(
        &mut self,
        now_ms: u64,
        is_done: bool,
    ) -> Option<(&'static str, ClusterAction)> {
        let (family, action) = self.running.take()?;
        (self.ended_ms, self.is_new) = (Some(now_ms), false);
        if let (ClusterAction::Throttle { millis }, true) = (action, is_done) {
            self.throttle = (millis, now_ms + THROTTLE_LASTS_MS);
        }
        Some((family, action))
    }

    pub(super) fn acted_ms_ago(&self, now_ms: u64) -> Option<u64> {
        self.running.map(|_| 0).or(self.ended_ms.map(|at_ms| now_ms.saturating_sub(at_ms)))
    }

    pub(super) fn throttle_ms(&self, now_ms: u64) -> u64 {
        if now_ms < self.throttle.1 { self.throttle.0 } else { 0 }
    }

    pub(super) fn end_throttle(&mut self) {
        self.throttle = (0, 0);
    }
}

/// The delay that the leader asks for, within the limit.
pub(super) fn throttle_in_force(cluster: &ObservedCluster) -> u64 {
    let leader = cluster.leader.and_then(|leader| cluster.vitals(leader));
    leader.map_or(0, |vitals| vitals.throttle_ms.min(THROTTLE_MS_MAX))
}

#[cfg(test)]
mod tests {
    use super::{ClusterAction::*, *};

    #[test]
    fn guard_keeps_the_quorum_and_its_margin() {
        let refusal = |action: ClusterAction, cluster: &_| action.check(cluster, &[]).err();
        let margin = Some("one more failure would then cost the quorum".to_owned());
        let mut three = ObservedCluster::healthy(3);
        let mut five = ObservedCluster::healthy(5);
        assert_eq!(refusal(MoveLeader { to: 2 }, &three), None);
        assert!(refusal(Demote { member: 2 }, &three).unwrap().contains("only three"));
        assert_eq!(refusal(Rebuild { member: 2 }, &three), margin);
        three.vitals_mut(2).is_damaged = true;
        assert_eq!(refusal(MoveLeader { to: 2 }, &three), Some("m2 is damaged".into()));
        three.vitals_mut(1).commit = 5000;
        three.vitals_mut(3).commit = 5000;
        assert_eq!(refusal(Rebuild { member: 2 }, &three), None, "it is of no use to a quorum");
        assert!(refusal(Rebuild { member: 3 }, &three).unwrap().starts_with("only 1 of 3"));
        assert_eq!(refusal(Demote { member: 2 }, &five), None);
        five.members[2].vitals = None;
        assert_eq!(refusal(Demote { member: 2 }, &five), margin);
        assert_eq!(refusal(Remove { member: 3 }, &five), None);
        assert!(refusal(MoveLeader { to: 3 }, &five).is_some());
        assert!(refusal(Throttle { millis: THROTTLE_MS_MAX + 1 }, &five).is_some());
    }

    #[test]
    fn voters_that_answer_with_hanging_disks_are_no_quorum() {
        let five = ObservedCluster::healthy(5);
        let hanging = five.clone().with(2, Series::FsyncMean, 9.0).with(3, Series::FsyncMean, 9.0);
        let kind = SymptomKind::Lagging;
        let lagging =
            [2, 3].map(|member| Symptom { member, kind, since_ms: 0, evidence: String::new() });
        for action in [Rebuild { member: 4 }, Demote { member: 4 }, Remove { member: 4 }] {
            assert_eq!(action.check(&five, &[]), Ok(()));
            assert!(action.check(&hanging, &[]).unwrap_err().starts_with("only 2 of"));
            assert!(action.check(&five, &lagging).unwrap_err().starts_with("only 2 of"));
        }
    }

    #[test]
    fn copy_goes_only_while_the_leader_and_another_voter_have_a_sound_one() {
        let mut seven = ObservedCluster::healthy(7);
        seven.vitals_mut(1).is_damaged = true;
        for action in [Rebuild { member: 2 }, Remove { member: 2 }] {
            assert!(action.check(&seven, &[]).unwrap_err().ends_with("the leader is unhealthy"));
        }
        let mut three = ObservedCluster::healthy(3);
        (three.vitals_mut(1).commit, three.members[2].is_witness) = (5000, true);
        three.vitals_mut(3).commit = 5000;
        let refusal = Rebuild { member: 2 }.check(&three, &[]).unwrap_err();
        assert!(refusal.ends_with("only the leader has a replica"), "{refusal}");
    }
}
