//! Whether the regions need a store that is not running.

use quorate_duties::{GroupCopies, ReplicaStep, check_step};

/// A running store's verdict on whether a stopped store is needed, based on its region table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreNeed {
    /// No region has a replica on it.
    Unused,
    /// Each region that has a replica on it keeps a majority and an intact copy without it.
    Spare,
    /// A region that has a replica on it may not do without it, for this reason.
    Needed(String),
    /// It cannot be determined, for this reason.
    Unknown(String),
}

impl StoreNeed {
    /// Decides from the known `groups` that have a replica on `store`. `is_complete`: the region
    /// table has no hole.
    pub fn of(store: u32, groups: &[GroupCopies], is_complete: bool) -> Self {
        let hole = || "not all regions are known".to_owned();
        match (check_step(groups, ReplicaStep::Lose(store.into())), groups.is_empty()) {
            (Err(refusal), _) => Self::Needed(refusal.to_string()),
            (Ok(()), true) if is_complete => Self::Unused,
            (Ok(()), true) => Self::Unknown(hole()),
            (Ok(()), false) if is_complete => Self::Spare,
            (Ok(()), false) => Self::Needed(hole()),
        }
    }

    /// The verdict of several stores. One that can do without the store outranks one that cannot:
    /// it has heard from a majority of each region, while the other may be cut off or starting. A
    /// store that finds it unused may be cut off too, and does not override one that needs it.
    pub fn combine(answers: impl IntoIterator<Item = Self>) -> Self {
        let mut answers: Vec<_> = answers.into_iter().collect();
        if answers.iter().any(|need| matches!(need, Self::Needed(_))) {
            answers.retain(|need| *need != Self::Unused);
        }
        let rank = |need: &Self| match need {
            Self::Unused => 0,
            Self::Spare => 1,
            Self::Needed(_) => 2,
            Self::Unknown(_) => 3,
        };
        let best = answers.into_iter().min_by_key(rank);
        best.unwrap_or_else(|| Self::Unknown("no other running store answers".to_owned()))
    }

    /// Allows the store's retirement, or gives the reason against it.
    pub fn check_loss(self) -> Result<(), String> {
        match self {
            Self::Unused | Self::Spare => Ok(()),
            Self::Needed(why) | Self::Unknown(why) => Err(why),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_duties::{CopyState, GroupCopies, ReplicaCopy};

    use super::StoreNeed::{self, Needed, Spare, Unknown, Unused};

    #[test]
    fn store_is_not_given_up_while_the_region_table_has_a_hole() {
        let copy = |holder| ReplicaCopy { holder, is_up: true, state: CopyState::Whole };
        let healthy = [GroupCopies {
            voters: vec![[1, 2, 3].into()],
            replicas: (1..=3).map(copy).collect(),
            ..GroupCopies::default()
        }];
        assert_eq!(StoreNeed::of(1, &[], true), Unused);
        assert_eq!(StoreNeed::of(1, &healthy, true), Spare);
        assert!(matches!(StoreNeed::of(1, &[], false), Unknown(_)));
        assert!(matches!(StoreNeed::of(1, &healthy, false), Needed(_)));
    }

    #[test]
    fn only_a_store_that_hears_majorities_outranks_a_need() {
        let needed = || Needed("region 2".into());
        assert_eq!(StoreNeed::combine([Unused, needed()]), needed());
        assert_eq!(StoreNeed::combine([Spare, needed()]), Spare);
        assert_eq!(StoreNeed::combine([Spare, Unused]), Unused);
    }
}
