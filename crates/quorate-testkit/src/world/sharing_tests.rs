//! What the library's groups share, in simulated time: the leaders' work, the network and the log.

use quorate::Error;
use quorate_raft::{GroupId, Index};

use super::{tests::Counting, *};
use crate::{
    Plan,
    clients::{Handle, Reply},
    draft::GroupChange,
};

type Calm<'a> = World<'a, Counting>;

fn draft(members: usize, groups: u64) -> Draft {
    let plan = Plan { members: members..=members, faults: 0, operations: 0, ..Plan::default() };
    Draft { groups, snapshot_count: 10_000, network: Network::CALM, ..Draft::new(&plan, 0) }
}

fn pass(world: &mut Calm<'_>, seconds: u64) {
    let end = world.now + seconds * SECOND;
    while world.advance(end).unwrap() {}
}

/// A cluster that has every group on every member.
fn settled(draft: &Draft) -> Calm<'_> {
    let mut world = World::new(&Counting, draft);
    for group in 1..=draft.groups {
        world.plan(|it| it.change_group(group, GroupChange::Move { to: 7, discards: false }));
    }
    pass(&mut world, 8);
    world
}

fn call(
    world: &mut Calm<'_>,
    group: u64,
    act: impl AsyncFnOnce(Handle<Counting>) -> Result<(), Error> + 'static,
) {
    world.call(0, group, 0, async move |it| {
        act(it).await.unwrap();
        Ok(Reply::Operator(Ok(())))
    });
    world.after_event(0).unwrap();
    pass(world, 1);
}

fn first<'w>(world: &'w Calm<'_>) -> &'w crate::member::Running<tests::Count> {
    world.members.first().unwrap().running.as_ref().unwrap()
}

fn led(world: &Calm<'_>) -> [usize; 3] {
    let groups = first(world).member.group_statuses();
    [1, 2, 3].map(|id| groups.iter().filter(|it| it.leader == Some(id)).count())
}

#[test]
fn leaders_spread_after_a_rolling_restart_unless_the_program_chose_them() {
    let draft = draft(3, 9);
    let mut world = settled(&draft);
    for member in 0..3 {
        world.crash(member, CrashStyle::LoseAll, world.now + 3 * SECOND);
        pass(&mut world, 4);
    }
    pass(&mut world, 12);
    assert_eq!(led(&world), [3, 3, 3]);
    for group in 1..=9 {
        call(&mut world, group, async |it| it.try_transfer_leader(2).await);
    }
    pass(&mut world, 9);
    assert_eq!(led(&world), [0, 9, 0]);
}

#[test]
fn group_sleeps_with_a_session_and_a_rebuilt_replica() {
    let draft = draft(2, 1);
    let mut world = settled(&draft);
    call(&mut world, 0, async |it| it.rebuild_group(1).await);
    pass(&mut world, 5);
    call(&mut world, 1, async |it| it.open_session().await.map(drop));
    pass(&mut world, 5);
    let look = |world: &Calm<'_>| {
        let view = first(world).sides.raft.view(GroupId(1)).unwrap();
        (view.last.index.0, view.is_quiet)
    };
    let opened = look(&world).0;
    for _ in 0..60 {
        pass(&mut world, 1);
        assert_eq!(look(&world), (opened, true));
    }
    // Nine entries count the ten minutes of its timeout, and then the session is gone.
    pass(&mut world, 800);
    assert_eq!(look(&world), (opened + 9, true));
}

#[test]
fn idle_groups_make_room_in_the_log_for_busy_ones() {
    let draft = draft(1, 4);
    let mut world = settled(&draft);
    let kept = |world: &Calm<'_>| {
        let of = |group| first(world).sides.raft.log_bytes(GroupId(group), Index(u64::MAX));
        (1..=4).map(of).sum::<u64>() >> 20
    };
    world.is_in_disaster = true;
    for group in 1..=4 {
        for _ in 0..7 {
            call(&mut world, group, async |it| {
                simulation::propose(&it, None, vec![0; 4 << 20]).await.map(drop)
            });
        }
        pass(&mut world, 6);
        let right = if group <= 2 { 28 * group..=28 * group } else { 16..=64 };
        assert!(right.contains(&kept(&world)), "{} MiB", kept(&world));
    }
}
