//! Copies of several members' volumes: started beside the members, or put back together.
//!
//! The oracle: once every voter is reachable, the cluster serves wherever plain Raft would without
//! losing an acknowledged write. So the newest volume is always taken when it has all that is
//! committed, and the checks of the histories hold across the restore.

use quorate_etcd_server::SYSTEM_GROUP;
use quorate_host::OldCopyGuard;
use quorate_node::PeerMessage;
use quorate_raft::{EntryId, Message, Term};
use quorate_vfs::CrashStyle;

use super::{LOOK_NS, old_copies::AGE_NS};
use crate::{
    cluster::{
        member::Running,
        plan::{MS, SECOND, one_of},
        step_for,
        world::{Event, TICK_NS, World},
    },
    core::world::{Judge, Violation, hold},
};

/// The time for which a disturbance is watched for its harm.
const WATCHED_NS: u64 = 3 * SECOND;
/// The time in which two members store each other's start, and hold no election.
const MEETING_NS: u64 = 400 * MS;
/// The time in which a cluster must serve once every voter runs: ten election timeouts.
const SERVES_WITHIN_NS: u64 = 10 * SECOND;

impl World {
    fn process_of(&self, member: usize) -> Option<&Running> {
        self.members.get(member)?.running.as_ref()
    }

    fn shuffled_members(&mut self) -> Vec<usize> {
        let mut members = self.present();
        members.sort_by_cached_key(|_| self.lasting.rng.draw());
        members
    }

    /// A member's term, and the end of its log if all of that is durable.
    fn log_end(&self, member: usize) -> Option<(Term, EntryId)> {
        let view = self.process_of(member)?.raft.view(SYSTEM_GROUP)?;
        (view.durable == view.last.index).then_some((view.term, view.last))
    }

    /// Crashes all members at a moment at which each has the whole log, and returns its end.
    fn stop_all_in_step(
        &mut self,
        members: &[usize],
    ) -> Result<Option<(Term, EntryId)>, Violation> {
        let common_end = |world: &Self| {
            let ends = members.iter().map(|member| world.log_end(*member));
            ends.reduce(|one, other| one.filter(|_| one == other)).flatten()
        };
        self.wait_until("all members to have the same log", |world| common_end(world).is_some())?;
        let end = common_end(self);
        for member in members {
            self.hold_down(*member);
        }
        Ok(end)
    }

    /// Puts back a copy whose log is a prefix of the cluster's, so that all checks still apply.
    fn put_back_prefix(&mut self, member: usize) {
        self.put_back(member);
        self.lasting.old_copies.remove(&member);
        self.checker.forget(member);
        self.forget_arrivals(member);
    }

    /// Runs the world for `lasts_ns`, in which none of `members` may end. With `keeps_vote`, none
    /// may count as an old copy either.
    fn watch_stay_up(
        &mut self,
        members: &[usize],
        keeps_vote: bool,
        lasts_ns: u64,
    ) -> Result<(), Violation> {
        let end = self.now + lasts_ns;
        while self.now < end {
            self.step()?;
            for member in members {
                let guard = self.process_of(*member).map(|it| OldCopyGuard::of(it.handle.host()));
                hold(guard.is_some(), Judge::Liveness, || {
                    format!("member {member} has ended, and nobody can replace it")
                })?;
                hold(!keeps_vote || guard.is_some_and(|it| !it.is_old()), Judge::Liveness, || {
                    format!("member {member} has served with a majority, and has lost its vote")
                })?;
            }
        }
        Ok(())
    }

    /// Starts copies of some running members. They dial the real peers, and nobody dials them.
    pub(super) fn start_copies(&mut self) -> Result<(), Violation> {
        let members = self.shuffled_members();
        let count = self.lasting.rng.pick(&[1, 2, members.len()]).copied().unwrap_or(1);
        let further = (self.group_config(), self.groups.ledger.clone());
        let mut copies = Vec::new();
        for member in members.iter().copied().take(count) {
            let Some(one) = self.members.get_mut(member) else { continue };
            let disk = one.disk.crashed_copy(CrashStyle::KeepAll, 0);
            // The real process keeps its events, which name its boot.
            let boots = one.boots;
            let started = one.start_on(&disk, self.now, &further);
            one.boots = boots;
            let failed =
                |error| Violation::new(Judge::Recovery, format!("a copy fails: {error:#}"));
            copies.push((member, started.map_err(failed)?));
            self.chronicle.fault(self.now, Some(member), "a copy of it starts".into(), None);
        }
        for _ in 0..WATCHED_NS / TICK_NS {
            for (member, copy) in &mut copies {
                self.run_copy(*member, copy);
            }
            self.watch_stay_up(&members, true, TICK_NS)?;
        }
        Ok(())
    }

    /// Lets a started copy dial its peers again, and delivers what it sends.
    fn run_copy(&mut self, from: usize, copy: &mut Running) {
        for (peer, _) in copy.handle.host().admitted_peers() {
            copy.handle.peer_connected(peer);
        }
        copy.tasks.tick();
        // What becomes of the copy is of no concern.
        drop(copy.raft.round());
        copy.backlog.take().into_iter().for_each(|job| job());
        let peer_info = copy.handle.peer_info();
        for (to, message) in copy.outbox.take() {
            let Some(to) = self.numbers.get(&to).copied() else { continue };
            let at = self.now + self.lasting.rng.below(LOOK_NS);
            self.put(at, Event::Arrival { from, to, peer_info, message: Box::new(message) });
        }
    }

    /// Snapshots the volumes one after the other, perhaps around an election, and puts all back.
    /// The old ones are a majority. One of them may start late.
    pub(super) fn restore_snapshots(&mut self) -> Result<(), Violation> {
        let members = self.shuffled_members();
        let counts = [members.len() / 2 + 1, members.len() - 1];
        let count = self.lasting.rng.pick(&counts).copied().unwrap_or_default();
        let (old, newest) = members.split_at(count);
        for member in old {
            let gap_ns = one_of(&mut self.lasting.rng, &[0, 300 * MS, SECOND, 3 * SECOND]);
            step_for(self, gap_ns)?;
            self.copy_volume(*member);
        }
        if let Some(leader) = self.leader().filter(|_| self.lasting.rng.chance(500_000)) {
            self.crash(leader);
            self.wait_until("a restarted member to serve", |world| world.serves(leader))?;
        }
        step_for(self, AGE_NS)?;
        self.stop_all_in_step(&members)?;
        for member in old {
            self.put_back_prefix(*member);
        }
        // Old copies that do not meet the newest volume cannot know what they are.
        let mut order = newest.iter().chain(old).copied().collect::<Vec<_>>();
        let late = order.pop_if(|_| self.lasting.rng.chance(500_000));
        for member in &order {
            self.release(*member);
            let gap_ns = one_of(&mut self.lasting.rng, &[MS, 100 * MS]);
            step_for(self, gap_ns)?;
        }
        if let Some(late) = late {
            self.watch_stay_up(&order, false, WATCHED_NS)?;
            self.release(late);
        }
        let end = self.now + SERVES_WITHIN_NS;
        while !newest.iter().all(|member| self.serves(*member)) {
            hold(self.now < end, Judge::Liveness, || {
                "every voter runs, and no log contradicts the newest, but nobody serves".to_owned()
            })?;
            step_for(self, LOOK_NS)?;
        }
        self.wait_until("the old copies to catch up", |world| {
            let has_vote = |it: &Running| !OldCopyGuard::of(it.handle.host()).is_old();
            old.iter().all(|it| world.serves(*it) && world.process_of(*it).is_some_and(has_vote))
        })
    }

    /// Puts back a majority, which serves before the member starts that has seen it later.
    pub(super) fn start_late_member(&mut self) -> Result<(), Violation> {
        let members = self.shuffled_members();
        let Some((&late, majority)) = members.split_last() else { return Ok(()) };
        let end = self.stop_all_in_step(&members)?;
        let mut is_unchanged = true;
        for member in majority {
            self.copy_volume(*member);
        }
        for member in majority {
            let pair = [*member, late];
            for one in pair {
                self.release(one);
            }
            step_for(self, MEETING_NS)?;
            for one in pair {
                is_unchanged &= self.log_end(one) == end;
                self.hold_down(one);
            }
        }
        for member in majority {
            // After an election there would be two histories, and the checks know only one.
            if is_unchanged {
                self.put_back_prefix(*member);
            }
            self.release(*member);
        }
        self.wait_until("a majority to serve", |it| majority.iter().all(|one| it.serves(*one)))?;
        self.release(late);
        self.watch_stay_up(majority, true, WATCHED_NS)
    }

    /// Checks that a member grants one candidate its vote in a term, whatever it has forgotten.
    ///
    /// # Errors
    /// It has voted for another.
    pub(in crate::cluster) fn check_vote(
        &mut self,
        from: usize,
        to: usize,
        message: &PeerMessage,
    ) -> Result<(), Violation> {
        let PeerMessage::Raft { group: SYSTEM_GROUP, message } = message else { return Ok(()) };
        let Message::RequestVoteReply { term, pre_vote: false, granted: true } = message else {
            return Ok(());
        };
        if !self.lasting.has_begun {
            return Ok(());
        }
        let voter = self.members.get(from).map_or_default(|one| one.id);
        let first = *self.lasting.votes.entry((voter, *term)).or_insert(to);
        hold(first == to, Judge::ElectionSafety, || {
            format!("member {from} votes for {first} and for {to} in term {term}")
        })
    }
}
