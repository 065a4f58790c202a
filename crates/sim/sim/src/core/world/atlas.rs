//! Keeps every set of injected disk faults recoverable, and reports when one is not.
//!
//! Raft survives members that stop permanently, as long as a majority is left. It does not survive
//! a voter that continues under the same id without something that it has acknowledged: of three
//! voters, one such is enough to elect a leader that lacks a committed entry, or two leaders in one
//! term. This world does not bring a member back under a new id. So:
//!
//! - A disk may be *ruined* (damaged, wiped, or made to lie) only at a member outside the quorum
//!   that will be healed at the end of the run. Then a majority keeps an intact copy of everything
//!   that was committed or promised.
//! - A member that lost something it acknowledged never starts again. There is one exception: two
//!   majorities of an even number of voters share at least two members, so one such voter of four
//!   may come back.
//!
//! Faults beyond that are refused, and counted. With the atlas off nothing is refused, and the
//! checkers must detect a violation, which shows that the atlas is needed. Idea: `TigerBeetle`'s
//! simulator.

use super::id_of;

/// The disks that may be ruined, and the members that have lost data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Atlas {
    /// The number of voters, which have the first seats.
    pub voters: usize,
    /// The members whose disks may be ruined, as a bit set of seats.
    pub spare: u8,
    /// Nothing is refused.
    pub off: bool,
    /// The number of refused faults.
    pub refused: u64,
    /// The members that lost acknowledged data, as a bit set of seats.
    lost: u8,
}

impl Atlas {
    /// An atlas for this many voters, in which no disk may be ruined.
    pub fn of(voters: usize) -> Self {
        Self { voters, ..Self::default() }
    }

    /// Whether what the disk at a seat acknowledged may be lost; counts a refusal.
    pub fn may_lose(&mut self, seat: usize) -> bool {
        let may = self.off || self.is_spare(seat);
        self.refused += u64::from(!may);
        may
    }

    /// Whether the member at a seat may be stopped permanently; counts a refusal. This holds with
    /// the atlas off too, since progress cannot be checked without a quorum.
    pub fn may_stop(&mut self, seat: usize) -> bool {
        let may = self.is_spare(seat);
        self.refused += u64::from(!may);
        may
    }

    fn is_spare(&self, seat: usize) -> bool {
        self.spare >> seat & 1 == 1
    }

    /// Records that the member at a seat lost acknowledged data. Returns whether it may start
    /// again.
    pub fn lose(&mut self, seat: usize) -> bool {
        self.lost |= 1 << seat;
        self.off || self.is_survivable()
    }

    /// Whether the member at a seat lost what it acknowledged.
    pub fn has_lost(&self, seat: usize) -> bool {
        self.lost >> seat & 1 == 1
    }

    /// Whether any two majorities share a voter that forgot nothing.
    pub fn is_survivable(&self) -> bool {
        let voters = (0..self.voters).fold(0_u8, |set, seat| set | 1 << seat);
        let shared = if self.voters.is_multiple_of(2) { 2 } else { 1 };
        (self.lost & voters).count_ones() < shared
    }

    /// Explains why this set of faults is not survivable, if it is not.
    pub fn verdict(&self) -> Option<String> {
        if !self.off || self.is_survivable() {
            return None;
        }
        let lost = (0..self.voters).filter(|seat| self.has_lost(*seat));
        let ids: Vec<String> = lost.map(|seat| id_of(seat).to_string()).collect();
        Some(format!(
            "beyond what Raft survives: of {} voters, {} came back without what they had acknowledged",
            self.voters,
            ids.join(", ")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_of_four_may_forget_and_none_of_three() {
        let atlas = |voters, off| Atlas { voters, spare: 0b1000, off, ..Atlas::default() };
        assert!(atlas(4, false).lose(3));
        assert!(!atlas(3, false).lose(2));
        assert!(!atlas(5, false).lose(4));
        let mut twice = atlas(4, false);
        assert!(twice.lose(3) && !twice.lose(2));
    }

    #[test]
    fn what_is_refused_is_counted_and_what_is_not_is_told() {
        let mut atlas = Atlas { voters: 3, spare: 0b100, ..Atlas::default() };
        assert!(atlas.may_lose(2) && !atlas.may_stop(0));
        assert_eq!((atlas.refused, atlas.verdict()), (1, None));
        let mut off = Atlas { voters: 3, off: true, ..Atlas::default() };
        assert!(off.may_lose(0) && !off.may_stop(0) && off.lose(0));
        assert!(off.verdict().unwrap().contains("3 voters, 1 came back"));
    }
}
