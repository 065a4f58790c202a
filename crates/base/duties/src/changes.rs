//! Tracks which findings have appeared or cleared, so that each change is logged once.

use std::collections::{BTreeMap, BTreeSet};

use crate::{HealthFinding, Severity};

/// The examinations in a row that must agree. Starts and elections pass sooner.
const STEADY_EXAMINATIONS: u32 = 5;

/// The severities of one code's findings. Their texts change with every figure, and do not count.
type Shape = Vec<Severity>;

/// An event for the log.
#[derive(Debug, PartialEq, Eq)]
pub enum FindingChange {
    /// The finding is new, or the findings of its code have changed in number or severity.
    Appeared(HealthFinding),
    /// No finding of this code is left.
    Cleared(String),
}

/// Compares each examination with the findings last logged.
#[derive(Debug, Default)]
pub struct FindingChanges {
    /// By code: the findings last logged, and the number of examinations that have differed from
    /// them.
    told: BTreeMap<String, (Shape, u32)>,
}

impl FindingChanges {
    /// Takes the findings of one examination.
    pub fn observe(&mut self, findings: &[HealthFinding]) -> Vec<FindingChange> {
        let codes = findings.iter().map(|it| &it.code).chain(self.told.keys());
        let mut changes = Vec::new();
        for code in codes.cloned().collect::<BTreeSet<_>>() {
            let found: Vec<_> = findings.iter().filter(|it| it.code == code).cloned().collect();
            let shape: Shape = found.iter().map(|it| it.severity).collect();
            let (told, differed) = self.told.entry(code.clone()).or_default();
            *differed = if *told == shape { 0 } else { *differed + 1 };
            if *differed >= STEADY_EXAMINATIONS {
                changes.extend(found.is_empty().then_some(FindingChange::Cleared(code)));
                changes.extend(found.into_iter().map(FindingChange::Appeared));
                (*told, *differed) = (shape, 0);
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codes::members::MEMBER_DOWN;

    #[test]
    fn lasting_finding_is_told_once_and_a_passing_one_never() {
        let mut changes = FindingChanges::default();
        let down = |nth: u32| MEMBER_DOWN.finding(Severity::Warning, format!("for {nth} s"));
        let mut told = |is_down: bool, times: u32| -> Vec<_> {
            let found = |nth| Vec::from_iter(is_down.then(|| down(nth)));
            (1..=times).flat_map(|nth| changes.observe(&found(nth))).collect()
        };
        assert!(told(true, 4).is_empty() && told(false, 20).is_empty());
        assert_eq!(told(true, 20), [FindingChange::Appeared(down(5))]);
        assert!(told(false, 2).is_empty() && told(true, 20).is_empty());
        assert_eq!(told(false, 20), [FindingChange::Cleared("member-down".into())]);
    }
}
