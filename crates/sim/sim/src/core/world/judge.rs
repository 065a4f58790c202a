//! The invariants over all members, checked after every step of any of them.
//!
//! All checks are incremental: a step's cost is proportional to what it changed. The history is
//! indexed by position, term or proposal, so that a check is an array access.
//!
//! Three checks are stronger than the Raft paper's figure 3, and find most bugs before they do
//! harm: *no message is sent before what it promises is durable* (checked when it leaves), *a
//! committed entry is in the durable logs of a quorum* (when it is first committed, and whenever a
//! disk replaces one), and *a read sees everything that was committed anywhere when it began*.
//!
//! The checker counts quorums itself, without the core's arithmetic, and by the membership that the
//! leader's log had when it counted.

use std::collections::BTreeMap;

use quorate_raft::{
    EntryId, EntryRange, HardState, Index, Message, NodeId, Past, ReadGrant, Role, Term,
};

use super::disk::{Image, Snapshot, Write};
use super::entry::Entry;
use super::member::{Member, Wire, acknowledged_index};
use super::seat_of;
use super::seats::MemberBits;
use super::violation::{Judge as Property, Violation, hold};
use crate::rng::mix;

/// The known content of an entry id, and the term of the entry before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Variant {
    term: Term,
    payload: u64,
    before: Term,
}

/// One committed position.
#[derive(Clone, Copy, Debug)]
struct Committed {
    term: Term,
    payload: u64,
    state: u64,
    /// The membership at that position.
    seats: MemberBits,
    /// The term of the leader that committed it: no less than its own.
    by: Term,
}

/// One proposed payload.
#[derive(Clone, Copy, Debug)]
struct Proposal {
    /// The commit index when it was proposed.
    behind: Index,
    /// The index at which it was committed; 0 until then.
    at: Index,
}

#[derive(Clone, Copy, Debug)]
struct OpenRead {
    node: NodeId,
    context: u64,
    least: Index,
}

/// Counts of notable events. A run in which nothing happens proves nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Leaders that took office.
    pub elections: u64,
    /// Entries committed.
    pub commits: u64,
    /// Reads granted.
    pub grants: u64,
    /// Snapshots installed.
    pub installs: u64,
    /// Crashes.
    pub crashes: u64,
}

/// The history that the properties are checked against.
#[derive(Debug, Default)]
pub struct Checker {
    /// The counts of notable events.
    pub counts: Counts,
    /// The group's initial membership.
    beginners: MemberBits,
    leaders: Vec<Option<NodeId>>,
    first: Vec<Option<Variant>>,
    others: BTreeMap<EntryId, Variant>,
    committed: Vec<Committed>,
    proposals: Vec<Proposal>,
    reads: Vec<OpenRead>,
    /// A summary of each member's disk at its last write.
    disks: Vec<(HardState, EntryId, Snapshot)>,
    /// The membership by which a term's leader counted in the step that it did not finish.
    last_counted: BTreeMap<Term, MemberBits>,
}

fn place(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

/// The state machine: returns the state after `payload` is applied at `index`.
pub(super) fn advance(state: u64, index: Index, payload: u64) -> u64 {
    mix(state ^ mix(index.0 ^ payload.rotate_left(32)))
}

impl Checker {
    /// A checker for a group with this initial membership.
    pub fn new(beginners: MemberBits) -> Self {
        Self { beginners, ..Self::default() }
    }

    /// The highest commit index of any member.
    pub fn commit_index(&self) -> Index {
        Index(self.committed.len() as u64)
    }

    /// The last committed entry.
    pub fn last_committed(&self) -> EntryId {
        let term = self.committed.last().map_or(Term(0), |entry| entry.term);
        EntryId { term, index: self.commit_index() }
    }

    /// Registers `count` new proposals, and returns the first one's number.
    pub fn propose(&mut self, count: u64) -> u64 {
        let proposal = Proposal { behind: self.commit_index(), at: Index(0) };
        let first = self.proposals.len() as u64 + 1;
        self.proposals.extend((0..count).map(|_| proposal));
        first
    }

    /// A read begins now: it must see everything committed so far.
    pub fn read(&mut self, node: NodeId, context: u64) {
        self.reads.push(OpenRead { node, context, least: self.commit_index() });
    }

    /// The number of reads at `node` that wait for an answer.
    pub fn reads_open(&self, node: NodeId) -> usize {
        self.reads.iter().filter(|read| read.node == node).count()
    }

    fn committed_at(&self, index: Index) -> Option<&Committed> {
        self.committed.get(place(index.0.checked_sub(1)?))
    }

    /// Checks the entries in `range`, which a member has appended to its log.
    pub fn appended(&mut self, member: &Member, range: EntryRange) -> Result<(), Violation> {
        (range.first.0..=range.last.0).try_for_each(|index| self.check_entry(member, Index(index)))
    }

    fn check_entry(&mut self, member: &Member, index: Index) -> Result<(), Violation> {
        let before = member.log.term_at(index.previous());
        let (Some(entry), Some(before)) = (member.log.get(index), before) else { return Ok(()) };
        let seen = Variant { term: entry.meta.term, payload: entry.payload, before };
        let known = self.variant(index, seen);
        hold(known == seen, Property::LogMatching, || {
            format!("node {} has {seen:?} at {index}, known is {known:?}", member.id())
        })
    }

    /// The known variant with the id of `seen`. If there is none, `seen` is recorded and returned.
    fn variant(&mut self, index: Index, seen: Variant) -> Variant {
        let at = place(index.0);
        if self.first.len() <= at {
            self.first.resize(at + 1, None);
        }
        match self.first.get_mut(at) {
            Some(slot @ None) => *slot.insert(seen),
            Some(Some(known)) if known.term == seen.term => *known,
            _ => *self.others.entry(EntryId { term: seen.term, index }).or_insert(seen),
        }
    }

    /// Whether a member is the only voter. No membership change here leads to or from a single
    /// voter.
    fn is_lone(&self, node: NodeId) -> bool {
        self.beginners.is_lone() && self.beginners.voters == 1 << seat_of(node)
    }

    /// Forgets a lone voter's entries of terms after `kept`. It leads and appends before its term
    /// is durable; no other member has seen what it loses in a crash, and it may lead that term
    /// again.
    pub fn forget_term_behind(&mut self, lone: NodeId, kept: Term) {
        if !self.is_lone(lone) {
            return;
        }
        for slot in &mut self.first {
            *slot = slot.filter(|variant| variant.term <= kept);
        }
        self.others.retain(|id, _| id.term <= kept);
    }

    /// Forgets the entries that a lone voter lost in a term that it may continue to lead.
    pub fn forget_entries_behind(&mut self, lone: NodeId, last: Index) {
        if self.is_lone(lone) {
            self.first.truncate(place(last.0 + 1));
            self.others.retain(|id, _| id.index <= last);
        }
    }

    /// Records that `node` has stopped, and drops its pending reads.
    pub fn crashed(&mut self, node: NodeId) {
        self.counts.crashes += 1;
        self.reads.retain(|read| read.node != node);
    }

    /// Records that a member dies within a step. What it commits there as the leader is first seen
    /// at a follower, whose log may lack the membership that the leader counted by.
    pub fn dies_within_step(&mut self, member: &Member) {
        let view = member.core.as_ref().map(quorate_raft::Core::view);
        if let Some(view) = view.filter(|view| view.role == Role::Leader) {
            self.last_counted.insert(view.term, member.counted);
        }
    }

    /// Checks the member that has just made a step. Its log holds what the step appended, but none
    /// of that is applied yet.
    pub fn after_step(&mut self, members: &[Member], seat: usize) -> Result<(), Violation> {
        let Some(member) = members.get(seat) else { return Ok(()) };
        let Some(core) = &member.core else { return Ok(()) };
        core.check().map_err(|broken| Violation::new(Property::CoreState, broken))?;
        if let Some(past) = &member.past {
            past.check(core).map_err(|broken| convict_past(broken, member.id()))?;
        }
        let view = core.view();
        hold(view.last == member.log.last(), Property::Contract, || {
            format!("the core's log ends at {}, the driver's at {}", view.last, member.log.last())
        })?;
        if view.role == Role::Leader {
            self.check_leader(members, member, view.term)?;
        }
        if view.commit > self.commit_index() {
            let of = member.log.term_at(view.commit);
            hold(view.role != Role::Leader || of == Some(view.term), Property::CommitRule, || {
                format!("{} commits {} of term {of:?} in term {}", view.id, view.commit, view.term)
            })?;
            self.check_commit(members, member, view.commit, view.term)?;
        }
        Ok(())
    }

    /// Checks that a quorum durably voted for a new leader. A member that has moved on to a later
    /// term counts, since its vote is no longer known.
    fn check_votes(members: &[Member], leader: &Member, term: Term) -> Result<(), Violation> {
        let id = leader.id();
        let votes = |seat: usize| {
            members.get(seat).is_some_and(|member: &Member| member.disk.voted(term, id))
        };
        let elects = leader.counted.is_lone() || leader.counted.is_quorum(votes);
        hold(elects, Property::ElectionSafety, || {
            let count = (0..members.len()).filter(|seat| votes(*seat)).count();
            format!("{id} leads term {term} with {count} durable votes of {:?}", leader.counted)
        })
    }

    fn check_leader(
        &mut self,
        members: &[Member],
        member: &Member,
        term: Term,
    ) -> Result<(), Violation> {
        let at = place(term.0);
        if self.leaders.len() <= at {
            self.leaders.resize(at + 1, None);
        }
        let Some(slot) = self.leaders.get_mut(at) else { return Ok(()) };
        let id = member.id();
        match *slot {
            Some(leader) if leader == id => return Ok(()),
            Some(leader) => {
                let detail = format!("{leader} and {id} both lead term {term}");
                return Err(Violation::new(Property::ElectionSafety, detail));
            }
            None => *slot = Some(id),
        }
        self.counts.elections += 1;
        Self::check_votes(members, member, term)?;
        let last = self.last_committed_before(term);
        hold(member.log.holds(last), Property::LeaderCompleteness, || {
            format!("{id} leads term {term} without the committed entry {last}")
        })
    }

    /// The last entry committed by a leader of a term before `term`. Leaders of later terms may
    /// have committed more by the time a candidate of this term learns that it won.
    fn last_committed_before(&self, term: Term) -> EntryId {
        let earlier = |entry: &Committed| entry.by < term;
        let count = self.committed.iter().rposition(earlier).map_or(0, |at| at + 1);
        let last = count.checked_sub(1).and_then(|at| self.committed.get(at));
        EntryId { term: last.map_or(Term(0), |entry| entry.term), index: Index(count as u64) }
    }

    fn check_commit(
        &mut self,
        members: &[Member],
        member: &Member,
        commit: Index,
        term: Term,
    ) -> Result<(), Violation> {
        while self.commit_index() < commit {
            let index = self.commit_index().next();
            let Some(entry) = member.log.get(index).copied() else {
                let detail = format!("{index} is first committed at {} without it", member.id());
                return Err(Violation::new(Property::Contract, detail));
            };
            let id = EntryId { term: entry.meta.term, index };
            check_quorum(members, member, self.last_counted.get(&term).copied(), id)?;
            check_later_leaders(members, id, term)?;
            self.record_commit(index, entry, term)?;
        }
        Ok(())
    }

    fn record_commit(&mut self, index: Index, entry: Entry, by: Term) -> Result<(), Violation> {
        let before = self.committed.last();
        let (state, seats) =
            before.map_or((0, self.beginners), |before| (before.state, before.seats));
        let state = advance(state, index, entry.payload);
        let seats = MemberBits::from_payload(entry.payload).unwrap_or(seats);
        let Entry { meta, payload } = entry;
        self.committed.push(Committed { term: meta.term, payload, state, seats, by });
        self.counts.commits += 1;
        if entry.payload == 0 || MemberBits::from_payload(entry.payload).is_some() {
            return Ok(());
        }
        let Some(proposal) = self.proposals.get_mut(place(entry.payload - 1)) else {
            let detail = format!("{index} holds {}, which nobody proposed", entry.payload);
            return Err(Violation::new(Property::WriteLinearizability, detail));
        };
        let behind = proposal.behind;
        let before = std::mem::replace(&mut proposal.at, index);
        hold(before == Index(0) && index > behind, Property::WriteLinearizability, || {
            format!("{} made behind {behind} is at {index}, and was at {before}", entry.payload)
        })
    }

    /// Checks the entry that a member applied at `index`, and its resulting `state`.
    pub fn applied(
        &self,
        node: NodeId,
        index: Index,
        entry: &Entry,
        state: u64,
    ) -> Result<(), Violation> {
        let known = self.committed_at(index);
        let same = known.is_some_and(|known| {
            known.term == entry.meta.term && known.payload == entry.payload && known.state == state
        });
        hold(same, Property::StateMachineSafety, || {
            format!("node {node} applies {entry:?} at {index}, committed is {known:?}")
        })
    }

    /// Checks a snapshot that a member installs.
    pub fn installed(&mut self, node: NodeId, snapshot: Snapshot) -> Result<(), Violation> {
        self.counts.installs += 1;
        let known = self.committed_at(snapshot.last.index);
        let same = known.is_some_and(|known| {
            let Snapshot { last, state, seats } = snapshot;
            (known.term, known.state, known.seats) == (last.term, state, seats)
        });
        hold(same, Property::StateMachineSafety, || {
            format!("node {node} installs {snapshot:?}, committed is {known:?}")
        })
    }

    /// Checks a granted read.
    pub fn granted(&mut self, node: NodeId, grant: ReadGrant) -> Result<(), Violation> {
        let least = self.close_read(node, grant.context.0)?;
        self.counts.grants += 1;
        hold(grant.index >= least, Property::ReadLinearizability, || {
            format!("a read of node {node} is served at {}, {least} was committed", grant.index)
        })
    }

    /// Closes a read that will get no answer.
    pub fn dropped(&mut self, node: NodeId, context: u64) -> Result<(), Violation> {
        self.close_read(node, context).map(|_| ())
    }

    fn close_read(&mut self, node: NodeId, context: u64) -> Result<Index, Violation> {
        let open = |read: &OpenRead| read.node == node && read.context == context;
        let Some(at) = self.reads.iter().position(open) else {
            let detail = format!("read {context} of node {node} is answered, but not under way");
            return Err(Violation::new(Property::Contract, detail));
        };
        Ok(self.reads.swap_remove(at).least)
    }

    /// Records a disk's contents.
    pub fn wrote(&mut self, seat: usize, image: &Image) {
        if self.disks.len() <= seat {
            self.disks.resize(seat + 1, Default::default());
        }
        if let Some(disk) = self.disks.get_mut(seat) {
            *disk = image.summary();
        }
    }

    /// Checks that the disk from which a member starts holds everything that was durable.
    pub fn check_disk(&self, seat: usize, image: &Image) -> Result<(), Violation> {
        let found = image.summary();
        let known = self.disks.get(seat).copied().unwrap_or_default();
        hold(found == known, Property::DiskMonotony, || {
            format!("the disk at seat {seat} held {known:?}, and now {found:?}")
        })
    }

    /// Checks a write that is about to become durable.
    pub fn check_write(&self, node: NodeId, image: &Image, write: &Write) -> Result<(), Violation> {
        if let Some(new) = write.hard_state {
            let old = image.hard_state;
            let keeps = new.term > old.term || old.vote.is_none() || new.vote == old.vote;
            let rises = new.term >= old.term && keeps && new.commit >= old.commit;
            hold(rises, Property::DiskMonotony, || {
                format!("node {node}: {old:?} becomes {new:?}")
            })?;
        }
        if let Some(snapshot) = write.install {
            hold(
                snapshot.last.index >= image.checkpoint.last.index,
                Property::DiskMonotony,
                || format!("node {node}: {:?} becomes {snapshot:?}", image.checkpoint),
            )?;
        }
        let Some((first, entries)) = &write.append else { return Ok(()) };
        let Some(known) = self.committed_at(*first) else { return Ok(()) };
        let held = image.log.term_at(*first) == Some(known.term);
        let stays = entries.first().is_some_and(|entry| entry.meta.term == known.term);
        // A leader from before the entry's commit may have lacked it, and that leader's write may
        // reach the disk late.
        let is_older = write.hard_state.unwrap_or(image.hard_state).term < known.by;
        hold(!held || stays || is_older, Property::DurableQuorum, || {
            format!("node {node} replaces the committed entry {}/{first} on disk", known.term)
        })
    }
}

fn convict_past(broken: quorate_raft::Broken, node: NodeId) -> Violation {
    let judge =
        if broken.0.contains("leader") { Property::LeaderAppendOnly } else { Property::CoreState };
    Violation::new(judge, format!("node {node}: {broken}"))
}

/// Checks that an entry first committed at `leader` is durable on a quorum. A step that leaves a
/// joint configuration may count by the old membership or the new. If the term's leader has died
/// within a step, `leader` is a follower, and `last_counted` is what that step counted by.
fn check_quorum(
    members: &[Member],
    leader: &Member,
    last_counted: Option<MemberBits>,
    id: EntryId,
) -> Result<(), Violation> {
    let holds =
        |seat: usize| members.get(seat).is_some_and(|member: &Member| member.disk.vouches_for(id));
    let all_seats = [leader.counted, leader.log.seats(), last_counted.unwrap_or(leader.counted)];
    hold(all_seats.iter().any(|seats| seats.is_quorum(holds)), Property::DurableQuorum, || {
        let copies = (0..members.len()).filter(|seat| holds(*seat)).count();
        format!("{id} is committed with {copies} durable copies, members are {:?}", all_seats[0])
    })
}

/// Checks that the leaders of later terms hold `id`, although they were elected before its commit.
fn check_later_leaders(members: &[Member], id: EntryId, term: Term) -> Result<(), Violation> {
    for member in members {
        let Some(view) = member.core.as_ref().map(quorate_raft::Core::view) else { continue };
        let lacks = view.role == Role::Leader && view.term > term && !member.log.holds(id);
        hold(!lacks, Property::LeaderCompleteness, || {
            format!(
                "{id} is committed in term {term}, node {} leads {} without it",
                view.id, view.term
            )
        })?;
    }
    Ok(())
}

/// Checks that everything a message promises is durable at its sender when it leaves.
/// `acknowledged` is the term of the entry that it acknowledges, if any.
pub(crate) fn check_promise(
    member: &Member,
    to: NodeId,
    wire: &Wire,
    acknowledged: Option<Term>,
) -> Result<(), Violation> {
    let image = &member.disk.image;
    let term = wire.term();
    let own = image.hard_state.term;
    let rehearsal = matches!(
        wire,
        Message::RequestVote { pre_vote: true, .. }
            | Message::RequestVoteReply { pre_vote: true, .. }
    );
    hold(rehearsal || term <= own, Property::Promise, || {
        format!("node {} speaks in term {term}, durable is {own}: {wire:?}", member.id())
    })?;
    let kept = if term != own {
        true
    } else if let Message::RequestVoteReply { pre_vote: false, granted: true, .. } = wire {
        image.hard_state.vote == Some(to)
    } else if let Message::RequestVote { pre_vote: false, .. } = wire {
        image.hard_state.vote == Some(member.id())
    } else if let Some(index) = acknowledged_index(wire) {
        is_durable(member, index, acknowledged)
    } else {
        true
    };
    hold(kept, Property::Promise, || {
        format!("node {} says to {to} what its disk does not hold: {wire:?}", member.id())
    })
}

fn is_durable(member: &Member, index: Index, term: Option<Term>) -> bool {
    let log = &member.disk.image.log;
    index < log.base().index
        || index < member.log.base().index
        || (log.term_at(index).is_some() && log.term_at(index) == term)
}

/// Saves the core's state, against which its next one is checked.
pub(crate) fn remember(member: &mut Member) {
    member.past = member.core.as_ref().map(Past::of);
}
