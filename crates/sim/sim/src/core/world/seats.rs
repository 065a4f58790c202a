//! A membership as bit sets of seats. It fits into an entry of this world, whose content is one
//! number.

use quorate_raft::{Membership, NodeId};

use super::{id_of, seat_of};

/// Marks a payload as a membership rather than a proposal.
const MARK: u64 = 1 << 63;

/// The duration of a lease in milliseconds: less than the shortest election timeout of these
/// worlds.
const LEASE_MS: u32 = 875;

/// A membership as bit sets of seats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberBits {
    /// The voters.
    pub voters: u8,
    /// In a joint configuration, the outgoing voters, which also count.
    pub outgoing: u8,
    /// The learners.
    pub learners: u8,
    /// Whether leaders may serve reads under a lease.
    pub lease: bool,
}

impl MemberBits {
    /// Converts from the core's membership.
    pub fn of(membership: &Membership) -> Self {
        let bits = |part: &std::collections::BTreeSet<NodeId>| {
            part.iter().fold(0, |set, node| set | 1_u8 << (seat_of(*node) % 8))
        };
        let Membership { voters, voters_outgoing, learners, lease_ms } = membership;
        Self {
            voters: bits(voters),
            outgoing: bits(voters_outgoing),
            learners: bits(learners),
            lease: *lease_ms > 0,
        }
    }

    /// Converts to the core's membership.
    pub fn membership(self) -> Membership {
        let ids = |set: u8| (0..8).filter(|seat| set >> seat & 1 == 1).map(id_of).collect();
        Membership {
            voters: ids(self.voters),
            voters_outgoing: ids(self.outgoing),
            learners: ids(self.learners),
            lease_ms: if self.lease { LEASE_MS } else { 0 },
        }
    }

    /// Encodes this membership as an entry's content.
    pub fn to_payload(self) -> u64 {
        let lease = u8::from(self.lease);
        MARK | u64::from_le_bytes([self.voters, self.outgoing, self.learners, lease, 0, 0, 0, 0])
    }

    /// Decodes the result of [`Self::to_payload`]; `None` for any other payload.
    pub fn from_payload(payload: u64) -> Option<Self> {
        let [voters, outgoing, learners, lease, ..] = payload.to_le_bytes();
        let lease = lease != 0;
        (payload & MARK != 0).then_some(Self { voters, outgoing, learners, lease })
    }

    /// Whether the seats for which `has` holds are a quorum: a majority of the voters, and of the
    /// outgoing voters.
    pub fn is_quorum(self, has: impl Fn(usize) -> bool) -> bool {
        let with = (0..8).filter(|seat| has(*seat)).fold(0_u8, |set, seat| set | 1 << seat);
        let decides = |part: u8| 2 * (part & with).count_ones() > part.count_ones();
        decides(self.voters) && (self.outgoing == 0 || decides(self.outgoing))
    }

    /// Whether one member is a quorum by itself.
    pub fn is_lone(self) -> bool {
        self.voters.is_power_of_two() && self.outgoing == 0
    }

    /// Draws a membership change among the first `seats` seats: one voter fewer, one more learner,
    /// a promotion, or a different set of voters. At least two voters always remain; `None` if the
    /// drawn change is impossible. With `may_be_leases`, half of the changes only turn leases on or
    /// off.
    pub fn drawn(self, draw: u64, seats: usize, may_be_leases: bool) -> Option<Self> {
        if may_be_leases && draw >> 8 & 1 == 1 {
            return (self.outgoing == 0).then_some(Self { lease: draw >> 9 & 1 == 1, ..self });
        }
        let all = (0..seats).fold(0_u8, |set, seat| set | 1 << seat);
        let pick = |set: u8| {
            let members: Vec<u8> =
                (0..8).map(|seat| set & 1 << seat).filter(|bit| *bit != 0).collect();
            let nth = usize::try_from(draw >> 32).unwrap_or(0).checked_rem(members.len())?;
            members.get(nth).copied()
        };
        let Self { voters, learners, .. } = self;
        let (voters, learners) = match draw % 4 {
            0 => (voters & !pick(voters)?, learners),
            1 => (voters, learners | pick(all & !voters & !learners)?),
            2 => {
                let promoted = pick(learners)?;
                (voters | promoted, learners & !promoted)
            }
            _ => {
                let [_, others, ..] = draw.to_le_bytes();
                (others & all, learners & !others)
            }
        };
        (voters.count_ones() >= 2).then_some(Self { voters, outgoing: 0, learners, ..self })
    }

    /// This membership with the seat `gone` removed and later seats shifted down; `None` if no
    /// voter remains.
    pub fn without(self, gone: usize) -> Option<Self> {
        let below = (0..gone).fold(0_u8, |set, seat| set | 1 << seat);
        let moved = |set: u8| set & below | set >> 1 & !below;
        let Self { voters, outgoing, learners, lease } = self;
        let voters = moved(voters);
        let outgoing = moved(outgoing);
        let learners = moved(learners);
        let moved = Self { voters, outgoing, learners, lease };
        (moved.voters != 0).then_some(moved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOINT: MemberBits =
        MemberBits { voters: 0b0111, outgoing: 0b1_1110, learners: 0b10_0000, lease: true };

    #[test]
    fn a_number_holds_a_whole_membership() {
        assert_eq!(MemberBits::from_payload(JOINT.to_payload()), Some(JOINT));
        assert_eq!(MemberBits::of(&JOINT.membership()), JOINT);
        assert_eq!(MemberBits::from_payload(77), None);
    }

    #[test]
    fn both_majorities_decide() {
        let has = |set: u8| move |seat: usize| set >> seat & 1 == 1;
        assert!(JOINT.is_quorum(has(0b1110)));
        assert!(!JOINT.is_quorum(has(0b0011)), "one of those of before");
        assert!(!JOINT.is_quorum(has(0b1_1000)), "none of those to come");
    }

    #[test]
    fn a_change_leaves_two_voters_and_makes_no_voter_a_learner() {
        let mut now = MemberBits { voters: 0b111, ..MemberBits::default() };
        for draw in 0..2_000_u64 {
            let draw = draw.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let Some(next) = now.drawn(draw, 5, true) else { continue };
            assert!(
                next.voters.count_ones() >= 2 && next.learners & (now.voters | next.voters) == 0
            );
            assert!((next.voters | next.learners) < 0b10_0000);
            now = next;
        }
    }

    #[test]
    fn a_seat_that_never_was_moves_the_others() {
        let left = JOINT.without(1).unwrap();
        assert_eq!((left.voters, left.outgoing, left.learners), (0b011, 0b1110, 0b1_0000));
        assert_eq!(MemberBits { voters: 1, ..MemberBits::default() }.without(0), None);
    }
}
