//! Whether a member whose disk is full pauses, or goes on taking entries from its reserve.
//!
//! The answer depends on what the other voters could do without it. While they are a quorum with
//! room, it pauses and the cluster grows on. Otherwise the cluster refuses growth, and it goes on,
//! so that deletions commit and reach it. See `docs/decisions/0063-a-reserve-on-every-disk.md`.

use crate::DiskLevel;

/// The member id under which the alarm NOSPACE is raised for full disks. It is no member's id, so
/// the alarm can be told from an operator's and the quota's, and any leader may clear it.
pub const FULL_DISKS_ALARM_ID: u64 = 0xd15c;

/// A disk is spent with less than one part in this many of its reserve.
const SPENT_PART: u64 = 8;
/// No disk with this many free bytes is spent.
const SPENT_BYTES_MAX: u64 = 8 << 20;
/// While the other disks are low too, a member uses one part in this many of its reserve before it
/// pauses. Disks that the cluster's own data fills then reach their reserves without a pause.
const SHARED_FILL_PART: u64 = 4;

/// A member with a store of regions pauses with one part in this many of its reserve. The store may
/// be needed by its regions, and serves no clients without the cluster's users and roles.
const STORE_PAUSE_PART: u64 = 4;

/// The room in which a member, or a whole quorum, can store entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Headroom {
    /// It stores none, or cannot be relied on to go on.
    Nothing,
    /// It stores them in its reserve.
    Reserve,
    /// It has room, but its disk is low.
    Low,
    /// It has room.
    Ample,
}

impl Headroom {
    /// All values, in order.
    pub const ALL: [Self; 4] = [Self::Nothing, Self::Reserve, Self::Low, Self::Ample];

    /// Whether growth can be stored.
    pub fn has_room(self) -> bool {
        self >= Self::Low
    }

    /// The most that a majority of each set of voters has. A joint configuration has two sets, and
    /// an empty one is ignored. `None` stands for a report that is still awaited, and is returned
    /// if such a report could still show a quorum with room.
    pub fn of_quorum(voter_sets: &[Vec<Option<Self>>]) -> Option<Self> {
        let assuming = |awaited: Self| {
            let of_majority = |voters: &Vec<Option<Self>>| {
                let count =
                    |least| voters.iter().filter(|it| it.unwrap_or(awaited) >= least).count();
                Self::ALL.into_iter().rfind(|least| count(*least) > voters.len() / 2)
            };
            voter_sets.iter().filter_map(of_majority).min().unwrap_or(Self::Nothing)
        };
        let known = assuming(Self::Nothing);
        (known.has_room() || !assuming(Self::Ample).has_room()).then_some(known)
    }
}

/// A member's last measurement of its disk.
#[derive(Clone, Copy, Debug)]
pub struct DiskState {
    /// The fill level.
    pub level: DiskLevel,
    /// The free bytes.
    pub free_bytes: u64,
    /// The reserve.
    pub reserve_bytes: u64,
}

impl DiskState {
    /// Whether so little is free that the next write may fail and end the process.
    pub fn is_spent(self) -> bool {
        self.free_bytes < (self.reserve_bytes / SPENT_PART).min(SPENT_BYTES_MAX)
    }

    fn is_exhausted(self) -> bool {
        self.level == DiskLevel::Exhausted
    }
}

/// The facts about a member that decide whether it pauses.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct PauseFacts {
    /// Its disk.
    pub disk: DiskState,
    /// It takes no entries now.
    pub is_paused: bool,
    /// The cluster has gone on without it, and it has not caught up since.
    pub is_behind: bool,
    /// Taking the leader's entries or snapshot is expected to free its disk.
    pub may_shrink: bool,
    /// Its process has a store of regions.
    pub has_store: bool,
}

impl PauseFacts {
    /// Whether the member should be paused. `others` is the headroom of a quorum without it, if
    /// that is known.
    pub fn must_pause(self, others: Option<Headroom>) -> bool {
        let DiskState { level, free_bytes, reserve_bytes } = self.disk;
        if !level.is_full() {
            return false;
        }
        match others {
            None => self.is_paused,
            Some(Headroom::Ample | Headroom::Low) if self.has_store => {
                free_bytes < reserve_bytes / STORE_PAUSE_PART
            }
            Some(Headroom::Ample | Headroom::Low) if self.may_shrink => self.disk.is_exhausted(),
            Some(Headroom::Ample) => true,
            Some(Headroom::Low) => {
                self.is_paused || free_bytes < reserve_bytes - reserve_bytes / SHARED_FILL_PART
            }
            Some(Headroom::Reserve) => self.is_unreliable(),
            // A backlog that cannot fit would only end the process.
            Some(Headroom::Nothing) => self.is_behind && self.disk.is_spent(),
        }
    }

    /// The headroom that the member reports to the others.
    pub fn headroom(self) -> Headroom {
        match self.disk.level {
            _ if self.is_paused => Headroom::Nothing,
            DiskLevel::Ok => Headroom::Ample,
            DiskLevel::Low => Headroom::Low,
            DiskLevel::Full | DiskLevel::Exhausted if self.is_unreliable() => Headroom::Nothing,
            DiskLevel::Full | DiskLevel::Exhausted => Headroom::Reserve,
        }
    }

    /// Whether it pauses even while the others live on their reserves. They never count on such a
    /// member, so two of them cannot each pause because of the other.
    fn is_unreliable(self) -> bool {
        self.disk.is_spent() || (self.is_behind && self.disk.is_exhausted())
    }
}

#[cfg(test)]
mod tests {
    use super::{Headroom::*, *};

    /// Sets of voters, by the initial of each one's headroom; `?` is awaited.
    fn of_quorum(sets: &str) -> Option<Headroom> {
        let one = |letter| Some(Headroom::ALL["NRLA".find(letter)?]);
        let sets: Vec<Vec<_>> = sets.split(' ').map(|it| it.chars().map(one).collect()).collect();
        Headroom::of_quorum(&sets)
    }

    #[test]
    fn quorum_has_what_a_majority_of_each_set_has() {
        for (sets, expected) in [
            ("", Some(Nothing)),
            ("N", Some(Nothing)),
            ("NA", Some(Nothing)),
            ("NAA ", Some(Ample)),
            ("NAL", Some(Low)),
            ("NAR", Some(Reserve)),
            ("NNAA", Some(Nothing)),
            ("NNAAA", Some(Ample)),
            ("NAA NAR", Some(Reserve)),
            ("NA?", None),
            ("NR?", Some(Nothing)),
            ("N?AAL", Some(Low)),
        ] {
            assert_eq!(of_quorum(sets), expected, "{sets}");
        }
    }

    fn running(free_bytes: u64) -> PauseFacts {
        let level = DiskLevel::Ok.after(free_bytes, 80);
        let disk = DiskState { level, free_bytes, reserve_bytes: 80 };
        PauseFacts { disk, is_paused: false, is_behind: false, may_shrink: false, has_store: false }
    }

    /// The free bytes, of a reserve of 80, below which it pauses for each headroom of the others.
    fn limits(change: impl Fn(PauseFacts) -> PauseFacts) -> [usize; 4] {
        let pauses = |free, others| change(running(free)).must_pause(Some(others));
        Headroom::ALL.map(|others| (0..200).filter(|free| pauses(*free, others)).count())
    }

    #[test]
    fn member_pauses_later_the_more_it_is_needed() {
        assert_eq!(limits(|it| it), [0, 10, 60, 80]);
        assert_eq!(limits(|it| PauseFacts { is_paused: true, ..it }), [0, 10, 80, 80]);
        assert_eq!(limits(|it| PauseFacts { is_behind: true, ..it }), [10, 40, 60, 80]);
        assert_eq!(limits(|it| PauseFacts { may_shrink: true, ..it }), [0, 10, 40, 40]);
        assert_eq!(limits(|it| PauseFacts { has_store: true, ..it }), [0, 10, 20, 20]);
    }

    #[test]
    fn member_keeps_its_state_while_reports_are_awaited() {
        assert!(!running(0).must_pause(None));
        assert!(PauseFacts { is_paused: true, ..running(79) }.must_pause(None));
        assert!(!PauseFacts { is_paused: true, ..running(80) }.must_pause(None));
    }

    #[test]
    fn member_that_offers_its_reserve_does_not_pause_for_another_reserve() {
        assert_eq!(
            [160, 80, 10, 9].map(|it| running(it).headroom()),
            [Ample, Low, Reserve, Nothing]
        );
        assert_eq!(PauseFacts { is_paused: true, ..running(79) }.headroom(), Nothing);
        for free in 0..80 {
            let behind = PauseFacts { is_behind: true, ..running(free) };
            assert_eq!(behind.headroom() == Nothing, behind.must_pause(Some(Reserve)), "{free}");
        }
    }

    #[test]
    fn large_reserve_is_spent_only_in_its_last_mebibytes() {
        let disk = |free_bytes| DiskState { free_bytes, reserve_bytes: 1 << 60, ..running(0).disk };
        assert!(disk(SPENT_BYTES_MAX - 1).is_spent() && !disk(SPENT_BYTES_MAX).is_spent());
    }
}
