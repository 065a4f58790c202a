//! The invariants that are checked after every step of a world of servers.
//!
//! | Invariant | Meaning |
//! |---|---|
//! | election safety | one leader in a term |
//! | disk monotony | term and commit of a running member never go back; what it reported durable survives a crash |
//! | durable quorum | every entry known to be committed is on a quorum's disks |
//! | log and state agree | the log's entry at a member's applied index has the term of the entry that was applied |
//! | state machine safety | the same applied index shows the same state, every revision the same events, on every member |
//! | exact usage | the usage of each quota equals a recount of its prefix |

use std::collections::{BTreeMap, BTreeSet};

use quorate_check::etcd::RevisionEvents;
use quorate_etcd_kv::{ReadError, Reader, RequestError};
use quorate_etcd_server::SYSTEM_GROUP;
use quorate_raft::{Index, Membership, NodeId, Role, View};

use super::{member::Member, usage, wire};
use crate::core::world::{Judge, Violation};

/// States are compared in full once in this many applied entries.
const HASH_EVERY: u64 = 16;
/// The most bytes of events that are read at once.
const EVENTS_BYTES: usize = 1 << 20;

/// The checker's observations so far.
#[derive(Debug, Default)]
pub(super) struct Checker {
    leaders: BTreeMap<u64, usize>,
    seen: Vec<Seen>,
    /// The highest commit index of any member.
    committed: u64,
    /// The state after each entry: its term, the revisions, and for some a hash.
    states: BTreeMap<u64, State>,
    hashes: BTreeMap<u64, u32>,
    /// Every revision, as the first member to apply it produced it.
    revisions: Vec<RevisionEvents>,
    /// The number of states whose usage was compared with a recount.
    pub(super) recounts: u64,
}

type State = (u64, i64, i64);

/// The state that a member has reported durable: the end of its log, its term and its vote.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Told {
    pub(super) durable: u64,
    pub(super) term: u64,
    pub(super) vote: Option<NodeId>,
}

/// The last observation of a member.
#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    id: NodeId,
    boot: u64,
    term: u64,
    commit: u64,
    durable: u64,
    last_term: u64,
    vote: Option<NodeId>,
    applied: u64,
    revision: i64,
    /// The last entry after which all its quotas were counted and compared.
    recounted: u64,
}

impl Checker {
    pub(super) fn new(members: usize) -> Self {
        Self { seen: vec![Seen::default(); members], ..Self::default() }
    }

    /// Every revision from an empty store on.
    pub(super) fn revisions(&self) -> &[RevisionEvents] {
        &self.revisions
    }

    /// The number of terms that had a leader.
    pub(super) fn leaders(&self) -> u64 {
        self.leaders.len() as u64
    }

    /// The highest commit index of any member.
    pub(super) fn committed(&self) -> u64 {
        self.committed
    }

    /// The state that a member has reported durable.
    pub(super) fn told(&self, member: usize) -> Told {
        let seen = self.seen.get(member).copied().unwrap_or_default();
        Told { durable: seen.durable, term: seen.term, vote: seen.vote }
    }

    /// Forgets what a member has reported, since a new member has taken its place.
    pub(super) fn forget(&mut self, member: usize) {
        if let Some(seen) = self.seen.get_mut(member) {
            *seen = Seen::default();
        }
    }

    /// Records how much of a member's log is durable, without checking the member.
    pub(super) fn note_durable(&mut self, member: &Member) {
        let view = member.running.as_ref().and_then(|running| running.raft.view(SYSTEM_GROUP));
        if let (Some(seen), Some(view)) = (self.seen.get_mut(member.number), view) {
            seen.durable = seen.durable.max(view.durable.0);
        }
    }

    /// Checks a member after a step. An `excused` member has an injected disk fault, and may be
    /// unreadable.
    ///
    /// # Errors
    /// The invariant that it violated.
    pub(super) fn look(&mut self, member: &Member, excused: bool) -> Result<(), Violation> {
        let Some(running) = &member.running else { return Ok(()) };
        if let Some(view) = running.raft.view(SYSTEM_GROUP) {
            self.look_at_log(member, &view)?;
        }
        look_at_both(member)?;
        match self.look_at_state(member).and_then(|()| self.look_at_usage(member)) {
            Err(Look::Unreadable(_)) if excused => Ok(()),
            looked => looked.map_err(Look::into_violation),
        }
    }

    fn look_at_log(&mut self, member: &Member, view: &View<'_>) -> Result<(), Violation> {
        let number = member.number;
        let boot = member.boots;
        let Some(seen) = self.seen.get_mut(number) else { return Ok(()) };
        let term = view.term.0;
        let commit = view.commit.0;
        let durable = view.durable.0;
        if seen.boot != boot {
            let had = seen.durable;
            let has = view.last.index.0;
            // A later leader may have replaced what this member did not know to be committed, in
            // the very step in which it died. Within a term nothing is ever replaced.
            let is_kept = has >= had.min(seen.commit) && view.last.term.0 != seen.last_term;
            hold(has >= had || is_kept, Judge::DiskMonotony, || {
                format!("member {number} told that {had} is durable and starts again with {has}")
            })?;
            *seen = Seen { boot, term, commit, durable, ..Seen::default() };
        }
        hold(term >= seen.term && commit >= seen.commit, Judge::DiskMonotony, || {
            let before = (seen.term, seen.commit);
            format!("member {number} goes from {before:?} back to {:?}", (term, commit))
        })?;
        (seen.term, seen.commit, seen.durable) = (term, commit, durable);
        (seen.last_term, seen.vote, seen.id) = (view.last.term.0, view.vote, view.id);
        if view.role == Role::Leader {
            let leader = *self.leaders.entry(term).or_insert(number);
            hold(leader == number, Judge::ElectionSafety, || {
                format!("members {leader} and {number} lead term {term}")
            })?;
        }
        self.look_at_quorum(commit, view.membership)
    }

    /// Checks that a new commit index is durable on a quorum. A member that knows a later
    /// membership than the one that committed it still has at least one voter set that overlaps
    /// with that one.
    fn look_at_quorum(&mut self, commit: u64, members: &Membership) -> Result<(), Violation> {
        if commit <= self.committed {
            return Ok(());
        }
        self.committed = commit;
        let holds =
            |id: &&NodeId| self.seen.iter().any(|seen| seen.id == **id && seen.durable >= commit);
        let holders = |voters: &BTreeSet<NodeId>| voters.iter().filter(holds).count();
        let has_quorum = |voters: &BTreeSet<NodeId>| holders(voters) > voters.len() / 2;
        let new = &members.voters;
        let old = &members.voters_outgoing;
        hold(has_quorum(new) || has_quorum(old), Judge::DurableQuorum, || {
            format!("{commit} is committed and durable at {} of {new:?}, {old:?}", holders(new))
        })
    }

    fn look_at_state(&mut self, member: &Member) -> Result<(), Look> {
        if member.id.is_witness() {
            // A witness's state differs from that of all other members.
            return Ok(());
        }
        // An incomplete state waits for its damaged records, and is shown to no client.
        let Some(reader) = member.reader().filter(|it| !it.is_incomplete()) else { return Ok(()) };
        let Some(seen) = self.seen.get_mut(member.number) else { return Ok(()) };
        let number = member.number;
        let applied = reader.applied();
        if applied.index == seen.applied {
            return Ok(());
        }
        hold(applied.index > seen.applied, Judge::StateMachineSafety, || {
            format!("member {number} goes from entry {} back to {}", seen.applied, applied.index)
        })?;
        seen.applied = applied.index;
        let state = (applied.term, reader.revision(), reader.compact_revision());
        let known = *self.states.entry(applied.index).or_insert(state);
        hold(known == state, Judge::StateMachineSafety, || {
            format!("after {} somebody saw {known:?}, member {number} {state:?}", applied.index)
        })?;
        let from = std::mem::replace(&mut seen.revision, reader.revision());
        self.look_at_revisions(number, from, &reader)?;
        if applied.index.is_multiple_of(HASH_EVERY) {
            self.look_at_hash(number, &reader)?;
        }
        Ok(())
    }

    /// Compares the usage of the quotas with a recount, once for each state.
    fn look_at_usage(&mut self, member: &Member) -> Result<(), Look> {
        let Some(seen) = self.seen.get_mut(member.number) else { return Ok(()) };
        if seen.recounted == seen.applied {
            return Ok(());
        }
        let Some(reader) = usage::newest_with_quotas(member) else { return Ok(()) };
        if usage::compare(member.number, &reader)? {
            seen.recounted = seen.applied;
            self.recounts += 1;
        }
        Ok(())
    }

    /// Compares the whole state with what others showed after the same entry.
    ///
    /// # Errors
    /// They differ.
    pub(super) fn look_at_hash(&mut self, member: usize, reader: &Reader) -> Result<(), Look> {
        let index = reader.applied().index;
        let hash = reader.hash_kv(0)?.hash;
        let known = *self.hashes.entry(index).or_insert(hash);
        hold(known == hash, Judge::StateMachineSafety, || {
            format!("the state after {index} is {known:08x}, but {hash:08x} at member {member}")
        })?;
        Ok(())
    }

    /// Compares the revisions that a member has applied since it was last seen.
    fn look_at_revisions(&mut self, member: usize, from: i64, reader: &Reader) -> Result<(), Look> {
        let mut next = (from + 1).max(reader.compact_revision() + 1).max(2);
        while next <= reader.revision() {
            let events = match reader.events(next, 256, EVENTS_BYTES) {
                Ok(events) => events,
                Err(ReadError::Request(RequestError::Compacted)) => return Ok(()),
                Err(error) => return Err(error.into()),
            };
            let Some(last) = events.last() else { break };
            next = last.revision + 1;
            for one in &events {
                self.compare_revision(member, wire::revision_events(one))?;
            }
        }
        Ok(())
    }

    fn compare_revision(&mut self, member: usize, one: RevisionEvents) -> Result<(), Violation> {
        let place = usize::try_from(one.revision - 2).unwrap_or(usize::MAX);
        if let Some(known) = self.revisions.get(place) {
            return hold(*known == one, Judge::StateMachineSafety, || {
                format!("revision {} was {known:?}, at member {member} {one:?}", one.revision)
            });
        }
        let expected = self.revisions.len();
        hold(place == expected, Judge::Contract, || {
            format!("revision {} is seen before {}", one.revision, expected + 2)
        })?;
        self.revisions.push(one);
        Ok(())
    }
}

/// Compares the last applied entry with the log's at the same index, where the log still has it.
fn look_at_both(member: &Member) -> Result<(), Violation> {
    let Some(applied) = member.reader().map(|reader| reader.applied()) else { return Ok(()) };
    let raft = member.running.as_ref().map(|running| &running.raft);
    let found = raft.and_then(|raft| raft.term_at(SYSTEM_GROUP, Index(applied.index)));
    hold(found.is_none_or(|found| found.0 == applied.term), Judge::StateMachineSafety, || {
        let number = member.number;
        let index = applied.index;
        let term = applied.term;
        format!(
            "member {number} has applied entry {index} of term {term}, its log has {found:?} there"
        )
    })
}

/// The reason why the check of a state failed.
#[derive(Debug)]
pub(super) enum Look {
    /// The state cannot be read from the disk.
    Unreadable(ReadError),
    Broken(Violation),
}

impl Look {
    /// Converts to a violation, counting an unreadable state as one.
    pub(super) fn into_violation(self) -> Violation {
        match self {
            Self::Unreadable(error) => {
                Violation::new(Judge::Contract, format!("a state can't be read: {error}"))
            }
            Self::Broken(violation) => violation,
        }
    }
}

impl From<ReadError> for Look {
    fn from(error: ReadError) -> Self {
        Self::Unreadable(error)
    }
}

impl From<Violation> for Look {
    fn from(violation: Violation) -> Self {
        Self::Broken(violation)
    }
}

fn hold(holds: bool, judge: Judge, detail: impl FnOnce() -> String) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation::new(judge, detail())) }
}
