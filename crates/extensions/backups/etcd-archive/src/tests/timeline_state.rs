//! How members decide that their cluster continues its timeline, or begins another.

use crate::{
    DirectoryIncarnation,
    lineage::{MemberFacts, TimelineState},
};

/// Member `member` of `voters`, whose directory has the stamp `creation_stamp`.
pub(super) fn facts(member: u64, voters: u64, creation_stamp: u64) -> MemberFacts {
    let directory = DirectoryIncarnation {
        id: member,
        creation_stamp,
        host: 0,
        address: 0,
        is_alone: voters == 1,
    };
    let voters: Vec<_> = (1..=voters).collect();
    MemberFacts {
        member,
        members: voters.clone(),
        voters,
        directory: Some(directory),
        ..MemberFacts::default()
    }
}

fn recorded(voters: u64) -> TimelineState {
    (1..=voters).fold(TimelineState::default(), |state, it| state.next(&facts(it, voters, 0), 1))
}

fn id(state: &TimelineState) -> (u64, u64) {
    state.timeline.as_ref().map(|it| (it.id.number, it.id.nonce)).unwrap()
}

#[test]
fn copied_directory_is_in_doubt_until_an_original_vouches_or_most_voters_are_copies() {
    let moved = recorded(3).next(&facts(1, 3, 7), 2);
    assert!(moved.is_in_doubt(1) && !moved.is_in_doubt(2));
    assert_eq!(moved.next(&facts(1, 3, 7), 2), moved);
    let vouched = moved.next(&facts(2, 3, 0), 2);
    assert_eq!((id(&vouched), vouched.is_in_doubt(1)), ((1, 1), false));

    let cloned = moved.next(&facts(2, 3, 7), 2);
    assert_eq!((id(&cloned), cloned.is_in_doubt(1), cloned.is_in_doubt(2)), ((1, 2), false, false));
    let all = [1, 3].iter().fold(cloned, |state, it| state.next(&facts(*it, 3, 7), 3));
    assert_eq!(id(&all), (1, 2), "the third copy forks no further");
    assert_eq!(id(&recorded(2).next(&facts(1, 2, 7), 2)), (1, 1), "one of two is no majority");
}

#[test]
fn learner_does_not_vouch_and_a_voter_of_an_earlier_release_need_not() {
    let with_learner = |member, creation_stamp| MemberFacts {
        members: vec![1, 2, 3, 4],
        ..facts(member, 3, creation_stamp)
    };
    let moved = recorded(3).next(&with_learner(1, 7), 2);
    assert!(moved.next(&with_learner(4, 0), 2).is_in_doubt(1));
    assert!(!recorded(2).next(&facts(1, 3, 7), 2).is_in_doubt(1));
}

#[test]
fn sole_voter_forks_on_another_host_or_address_and_not_in_a_new_directory() {
    let nonce_after = |voters, change: fn(&mut DirectoryIncarnation)| {
        let mut facts = facts(1, voters, 0);
        change(facts.directory.as_mut().unwrap());
        let state = recorded(voters).next(&facts, 2);
        (id(&state).1, state.is_in_doubt(1))
    };
    assert_eq!(nonce_after(1, |_| {}), (1, false));
    assert_eq!(nonce_after(1, |it| it.host = 1), (2, false));
    assert_eq!(nonce_after(1, |it| it.address = 1), (2, false));
    assert_eq!(nonce_after(3, |it| it.address = 1), (1, false));
    assert_eq!(nonce_after(1, |it| (it.id, it.creation_stamp) = (9, 9)), (1, false));
}

#[test]
fn forced_cluster_succeeds_its_parent_unless_it_is_a_copy() {
    let forced = |creation_stamp| {
        id(&recorded(3).next(&MemberFacts { cluster_id: 5, ..facts(1, 1, creation_stamp) }, 2))
    };
    assert_eq!([0, 7].map(forced), [(2, 2), (1, 2)]);
}

#[test]
fn fork_does_not_name_the_backup_that_its_parent_was_restored_from() {
    let mut state = recorded(1);
    state.timeline.as_mut().unwrap().source = "copy".to_owned();
    state.fork(&facts(1, 1, 0), 2);
    assert_eq!((id(&state), state.timeline.unwrap().source.as_str()), ((1, 2), ""));
}
