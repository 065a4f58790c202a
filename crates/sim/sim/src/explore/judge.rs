//! The invariants between members, checked in every world (Raft paper, figure 3).
//!
//! - *Election safety*, *state machine safety* and linearizable reads: [`Past`] rejects any step
//!   that contradicts them.
//! - *Log matching*: two logs, in memory or on disk, that have the same term at a position are
//!   equal up to there.
//! - *Leader completeness*: a term's leader has every entry known to be committed in that term or
//!   before.
//! - *Durability*: committed entries are on the disks of a quorum; once a membership change is
//!   committed, a quorum of the new voters.
//! - *No way back*: no member that lacks a committed entry could be elected, by the membership in
//!   its own log and the others' logs after a crash of all. This anticipates leader completeness,
//!   and fails long before a wrong leader is elected.
//! - *Somebody can lead*: a witness requests no votes, and its log is never ahead of the disks of
//!   all members with data.
//!
//! The invariants of a single member are checked when its state is first seen.

use quorate_raft::NodeId;

use super::MEMBERS;
use super::entry::{MemberBits, place_of};
use super::past::Past;
use super::universe::{Face, Terms};

/// Checks the three members after the one at `place` has changed.
pub(super) fn world(faces: &[&Face; MEMBERS], place: usize, past: &Past) -> Result<(), String> {
    log_matching(faces, place)?;
    somebody_can_lead(faces)?;
    let committed = past.committed;
    if committed.len() == 0 {
        return Ok(());
    }
    leader_completeness(faces, past)?;
    let holds = |log: Terms| log.first(committed.len()) == committed;
    let on_disk = |node| face_of(faces, node).is_some_and(|face| holds(face.disk));
    if !past.seats.is_quorum_to_come(on_disk) {
        return Err("durability: a committed entry is not on the disks of a quorum".to_owned());
    }
    for (place, face) in faces.iter().enumerate() {
        let wins = |log: Terms, seats| !holds(log) && could_win(faces, place, log, seats);
        if wins(face.log, face.seats) || wins(face.disk, face.disk_seats) {
            return Err(format!(
                "no way back: member {} lacks a committed entry and could win",
                place + 1
            ));
        }
    }
    Ok(())
}

fn somebody_can_lead(faces: &[&Face; MEMBERS]) -> Result<(), String> {
    let Some(witness) = faces.iter().find(|face| face.is_witness) else { return Ok(()) };
    if witness.leads || witness.stands {
        return Err("somebody can lead: a witness asks for votes".to_owned());
    }
    let mut with_data = faces.iter().filter(|face| !face.is_witness);
    if with_data.any(|face| face.disk.end() >= witness.disk.end()) {
        return Ok(());
    }
    Err("somebody can lead: a witness knows more than all members with data".to_owned())
}

fn log_matching(faces: &[&Face; MEMBERS], place: usize) -> Result<(), String> {
    let Some(changed) = faces.get(place) else { return Ok(()) };
    for (other, face) in faces.iter().enumerate().filter(|(other, _)| *other != place) {
        let pairs = [(changed.log, face.log), (changed.log, face.disk), (changed.disk, face.log)];
        if !pairs.into_iter().all(|(one, two)| match_each_other(one, two)) {
            return Err(format!(
                "log matching: members {} and {} differ before an equal entry",
                place + 1,
                other + 1
            ));
        }
    }
    Ok(())
}

/// Whether no term is equal after the first difference.
fn match_each_other(one: Terms, two: Terms) -> bool {
    let common = one.common(two);
    let end = one.len().min(two.len());
    (common + 1..=end).all(|index| one.at(index) != two.at(index))
}

fn leader_completeness(faces: &[&Face; MEMBERS], past: &Past) -> Result<(), String> {
    for (place, face) in faces.iter().enumerate().filter(|(_, face)| face.leads) {
        let lacks = |index: &u32| {
            past.committed_in.at(*index) <= face.term
                && face.log.at(*index) != past.committed.at(*index)
        };
        if (1..=past.committed.len()).any(|index| lacks(&index)) {
            return Err(format!(
                "leader completeness: leader {} lacks a committed entry",
                place + 1
            ));
        }
    }
    Ok(())
}

/// Whether a member with that log is as up-to-date as enough others' disks.
fn could_win(faces: &[&Face; MEMBERS], place: usize, log: Terms, seats: MemberBits) -> bool {
    let own = NodeId(place as u64 + 1);
    if faces.get(place).is_some_and(|face| face.is_witness) {
        return false;
    }
    let grants = |node| face_of(faces, node).is_some_and(|face| face.disk.end() <= log.end());
    seats.is_voter(own) && seats.is_quorum(|node| node == own || grants(node))
}

fn face_of<'a>(faces: &[&'a Face; MEMBERS], node: NodeId) -> Option<&'a Face> {
    faces.get(place_of(node)).copied()
}

#[cfg(test)]
mod tests {
    use quorate_raft::Term;

    use super::super::entry::ALL;
    use super::*;

    fn terms(log: &[u64]) -> Terms {
        Terms::of(log.iter().copied().map(Term))
    }

    fn face(log: &[u64]) -> Face {
        let log = terms(log);
        Face {
            term: 9,
            is_witness: false,
            leads: false,
            stands: false,
            durable_term: 9,
            follows: false,
            commit: 0,
            log,
            disk: log,
            seats: ALL,
            disk_seats: ALL,
            committed_seats: ALL,
            unsynced: 0,
            sending: 0,
            peers: 0,
            can_compact: false,
        }
    }

    fn verdict(logs: [&[u64]; MEMBERS], committed: &[u64]) -> Result<(), String> {
        let faces = logs.map(face);
        let [one, two, three] = &faces;
        world(&[one, two, three], 0, &Past::of(terms(committed)))
    }

    #[test]
    fn logs_that_meet_again_do_not_match() {
        assert_eq!(verdict([&[1, 1, 3], &[1, 2], &[]], &[]), Ok(()));
        assert!(verdict([&[1, 2, 3], &[1, 1, 3], &[]], &[]).is_err());
    }

    #[test]
    fn committed_entries_lie_on_a_quorum() {
        assert_eq!(verdict([&[1, 2], &[1, 2], &[1]], &[1, 2]), Ok(()));
        assert!(verdict([&[1, 2], &[1], &[1]], &[1, 2]).is_err());
    }

    /// Raft paper, figure 8: a majority has the entry of term 2, but one that lacks it can still
    /// win.
    #[test]
    fn an_entry_of_an_older_term_can_be_lost_although_a_majority_has_it() {
        assert!(
            verdict([&[1, 2, 4], &[1, 2], &[1, 3]], &[1, 2])
                .is_err_and(|why| why.contains("no way back"))
        );
        assert_eq!(verdict([&[1, 2, 4], &[1, 2, 4], &[1, 3]], &[1, 2]), Ok(()));
    }

    #[test]
    fn packed_terms_say_what_a_list_says() {
        let log = terms(&[1, 1, 2, 5]);
        assert_eq!((log.len(), log.at(3), log.at(5), log.end()), (4, 2, 0, (5, 4)));
        assert_eq!((log.first(2), log.common(terms(&[1, 1, 3]))), (terms(&[1, 1]), 2));
    }
}
