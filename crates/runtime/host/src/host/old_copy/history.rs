//! What two lists of a directory's starts say about its histories.
//!
//! A directory that was put back has two: the lists agree up to the copy, and go on with different
//! starts. Terms and indexes can be alike in both, so only these lists tell them apart.

use crate::datadir::Generation;

/// Whether a directory with these `starts` has forgotten something of the `known` ones.
pub(super) fn lacks(starts: &[Generation], known: &[Generation]) -> bool {
    !starts.is_empty() && known.last().is_some_and(|newest| !newest.is_within(starts))
}

/// The number of `starts` up to the last one that is also `known`; `None` if none is.
pub(super) fn common(starts: &[Generation], known: &[Generation]) -> Option<usize> {
    let is_known = |start: &Generation| known.iter().any(|it| it.is_same_start(*start));
    starts.iter().rposition(is_known).map(|at| at + 1)
}

/// Whether the logs have changed between two of the `starts` that the `known` ones lack. That also
/// shows the entries of a run which crashed before its first step.
pub(super) fn has_new_marks(starts: &[Generation], known: &[Generation]) -> bool {
    let later = starts.iter().skip(common(starts, known).unwrap_or(starts.len()));
    later.clone().zip(later.skip(1)).any(|(one, next)| one.mark() != next.mark())
}

/// Whether a directory has two histories with entries of their own, of which each list shows one.
/// `has_written` says of each list whether its holder has entries that the other holder never saw.
pub(super) fn are_apart([one, other]: [&[Generation]; 2], has_written: [bool; 2]) -> bool {
    let has_own_entries = |starts: &[Generation], other: &[Generation], has_written: bool| {
        let has_steps = starts.iter().any(|it| it.step > 0 && !it.is_within(other));
        lacks(other, starts) && (has_written || has_steps || has_new_marks(starts, other))
    };
    has_own_entries(one, other, has_written[0]) && has_own_entries(other, one, has_written[1])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::datadir::Generations;

    /// The starts with these random numbers, marks and steps.
    fn starts(all: &[(u64, u32, u64)]) -> Vec<Generation> {
        let mut generations = Generations::default();
        for (random, mark, step) in all {
            generations.begin(Generation::nonce(*random, *mark));
            generations.own.last_mut().unwrap().step = *step;
        }
        generations.own
    }

    #[test]
    fn histories_are_apart_only_if_each_has_entries_of_its_own() {
        let are_apart = |one: &[_], other: &[_]| are_apart([one, other], [false; 2]);
        let copied = (1, 0, 3);
        let written = [starts(&[copied, (2, 7, 1)]), starts(&[copied, (2, 7, 0), (3, 8, 0)])];
        let unwritten = starts(&[copied, (2, 7, 0), (3, 7, 0)]);
        for lost in [starts(&[(1, 0, 4)]), starts(&[copied, (4, 7, 0), (5, 7, 0), (6, 7, 2)])] {
            assert!(written.iter().all(|it| are_apart(it, &lost) && are_apart(&lost, it)));
            assert!(!are_apart(&unwritten, &lost) && !are_apart(&lost, &unwritten));
            assert!(super::are_apart([&unwritten, &lost], [true, false]));
            assert!(lacks(&unwritten, &lost) && common(&unwritten, &lost) == Some(1));
        }
        for earlier in [starts(&[copied]), starts(&[(1, 0, 2)]), Vec::new()] {
            assert!(!are_apart(&written[0], &earlier) && !lacks(&written[0], &earlier));
        }
    }
}
