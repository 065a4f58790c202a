//! Whether a replica may be added, removed or lost.
//!
//! Every path that changes where a group's data lives asks [`check_step`]: an operator's command,
//! the scheduler, a repair, and a member that replaces itself.

use std::collections::BTreeSet;

/// The completeness of a replica's copy of its group's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyState {
    /// All of it, as far as is known.
    Whole,
    /// Some of it cannot be read. The rest may be the only good copy of its keys.
    Damaged,
    /// None: a witness, or a replica that still waits for its first snapshot.
    Empty,
}

/// One replica of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaCopy {
    /// The member or store that has it.
    pub holder: u64,
    /// Whether it answers now.
    pub is_up: bool,
    /// Its data.
    pub state: CopyState,
}

/// The known state of one replicated group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupCopies {
    /// The name for messages: "region 7".
    pub name: String,
    /// The holders that vote: one set, or two in a joint configuration. Empty sets do not count.
    pub voters: Vec<BTreeSet<u64>>,
    /// The replicas that exist, learners too. A voter without one is lost for good.
    pub replicas: Vec<ReplicaCopy>,
    /// The holders that a rule forbids to get a replica.
    pub forbidden: BTreeSet<u64>,
}

/// A change of one holder's replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaStep {
    /// The holder gets a replica.
    Add(u64),
    /// The group commits the holder's removal, so that its majority shrinks, and the data is
    /// deleted.
    Remove(u64),
    /// The holder's data and votes are given up while the group still counts it as a voter.
    Lose(u64),
}

/// The reason why a step is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnsafeStep {
    /// No intact, reachable copy would be left.
    #[error("{group} has no other intact replica that answers")]
    LastCopy {
        /// Its name.
        group: String,
    },
    /// The voters that answer would be no majority.
    #[error("{group} would have no majority")]
    Majority {
        /// Its name.
        group: String,
    },
    /// A rule keeps the group from that holder.
    #[error("a rule forbids {group} there")]
    Forbidden {
        /// Its name.
        group: String,
    },
    /// The groups are not known well enough to decide.
    #[error("it is not known to be safe: {why}")]
    Unknown {
        /// The missing information.
        why: String,
    },
}

/// Allows a step only if, for each of the `groups` that it touches, a majority of the voters and
/// one intact copy still answer after it.
///
/// A group that has no majority now keeps all its replicas, since any of them may bring it back.
pub fn check_step<'a>(
    groups: impl IntoIterator<Item = &'a GroupCopies>,
    step: ReplicaStep,
) -> Result<(), UnsafeStep> {
    groups.into_iter().try_for_each(|group| group.check(step))
}

impl GroupCopies {
    /// Whether a majority of each set of voters answers.
    pub fn has_majority(&self) -> bool {
        self.keeps_majority(None, false)
    }

    fn check(&self, step: ReplicaStep) -> Result<(), UnsafeStep> {
        let group = || self.name.clone();
        let (holder, shrinks) = match step {
            ReplicaStep::Add(holder) if self.forbidden.contains(&holder) => {
                return Err(UnsafeStep::Forbidden { group: group() });
            }
            ReplicaStep::Add(_) => return Ok(()),
            ReplicaStep::Remove(holder) => (holder, true),
            ReplicaStep::Lose(holder) => (holder, false),
        };
        let (own, others): (Vec<&ReplicaCopy>, Vec<_>) =
            self.replicas.iter().partition(|replica| replica.holder == holder);
        let has_data = own.iter().any(|replica| replica.state != CopyState::Empty);
        if has_data && !others.iter().any(|it| it.is_up && it.state == CopyState::Whole) {
            return Err(UnsafeStep::LastCopy { group: group() });
        }
        let votes = self.voters.iter().any(|set| set.contains(&holder));
        if (votes || has_data) && !self.keeps_majority(Some(holder), shrinks) {
            return Err(UnsafeStep::Majority { group: group() });
        }
        Ok(())
    }

    fn keeps_majority(&self, without: Option<u64>, shrinks: bool) -> bool {
        let stays = |voter: &&u64| Some(**voter) != without;
        let is_up = |voter: &&u64| self.replicas.iter().any(|it| it.holder == **voter && it.is_up);
        self.voters.iter().filter(|set| !set.is_empty()).all(|set| {
            let size = if shrinks { set.iter().filter(stays).count() } else { set.len() };
            set.iter().filter(stays).filter(is_up).count() * 2 > size
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{ReplicaStep::*, *};

    /// Voters 1, 2, ...: `W` whole, `D` damaged, `E` empty; lower case is down, `-` is gone.
    fn group(replicas: &str) -> GroupCopies {
        let copy = |(holder, letter): (u64, char)| {
            let state = match letter.to_ascii_uppercase() {
                'W' => CopyState::Whole,
                'D' => CopyState::Damaged,
                'E' => CopyState::Empty,
                _ => return None,
            };
            Some(ReplicaCopy { holder, is_up: letter.is_uppercase(), state })
        };
        GroupCopies {
            name: "g".into(),
            voters: vec![(1..=replicas.len() as u64).collect()],
            replicas: (1..).zip(replicas.chars()).filter_map(copy).collect(),
            forbidden: [9].into(),
        }
    }

    fn verdict(group: &GroupCopies, step: ReplicaStep) -> &'static str {
        match check_step([group], step) {
            Ok(()) => "safe",
            Err(UnsafeStep::LastCopy { .. }) => "last copy",
            Err(UnsafeStep::Majority { .. }) => "majority",
            Err(UnsafeStep::Forbidden { .. }) => "forbidden",
            Err(UnsafeStep::Unknown { .. }) => "unknown",
        }
    }

    #[test]
    fn step_keeps_a_majority_and_a_whole_copy() {
        for (replicas, step, expected) in [
            ("WWW", Lose(1), "safe"),
            ("wWW", Lose(1), "safe"),
            ("WWW", Lose(4), "safe"),
            ("W", Remove(1), "last copy"),
            ("WW", Remove(1), "safe"),
            ("WW", Lose(1), "majority"),
            ("WW-", Lose(1), "majority"),
            ("WWw", Remove(1), "majority"),
            ("wwW", Lose(1), "majority"),
            ("WwE", Lose(3), "majority"),
            ("DWW", Remove(1), "safe"),
            ("DDD", Remove(1), "last copy"),
            ("WEE", Lose(1), "last copy"),
            ("DwEEE", Lose(1), "last copy"),
            ("WWW", Add(4), "safe"),
            ("WWW", Add(9), "forbidden"),
        ] {
            assert_eq!(verdict(&group(replicas), step), expected, "{replicas} {step:?}");
        }
    }

    #[test]
    fn group_without_a_majority_keeps_its_learners_data() {
        let mut group = group("WwwWE");
        group.voters = vec![[1, 2, 3].into()];
        assert!(!group.has_majority());
        assert_eq!([verdict(&group, Remove(4)), verdict(&group, Remove(5))], ["majority", "safe"]);
    }

    #[test]
    fn joint_configuration_keeps_both_majorities() {
        let mut joint = group("WWWw");
        joint.voters = vec![[1, 2, 3].into(), [1, 2, 4].into()];
        assert!(joint.has_majority());
        assert_eq!([verdict(&joint, Lose(1)), verdict(&joint, Lose(3))], ["majority", "safe"]);
    }
}
