//! One member with everything a driver provides for the core: entry contents, a disk, held-back
//! messages and a state machine.

use std::collections::VecDeque;

use quorate_raft::{
    Append, AppendOutcome, Config, Core, Effects, EntryId, EntryKind, EntryMeta, EntryRange, Event,
    Fault, HardState, Index, Io, IoToken, Membership, Message, Mono, NodeId, Origin, Past,
    ReadContext, RecoverError, Recovered, SnapshotMeta, Term, Verdict, View,
};

use super::disk::{Disk, Snapshot, Write};
use super::entry::{Entry, Shelf, size_of};
use super::judge::{Checker, advance, check_promise};
use super::seats::MemberBits;
use super::violation::{Judge as Property, Violation, hold};
use crate::mutants::driver as bugs;

/// A message with its entries.
pub type Wire = Message<Vec<Entry>>;

/// The content of a parcel between members.
#[derive(Clone, Debug)]
pub enum Body {
    /// A message of the core.
    Message(Wire),
    /// A whole snapshot.
    Snapshot {
        /// The sender's term.
        term: Term,
        /// The state.
        snapshot: Snapshot,
    },
}

/// A message or snapshot in flight.
#[derive(Clone, Debug)]
pub struct Parcel {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The content.
    pub body: Body,
}

/// An event, including the contents that the core does not see.
#[derive(Clone, Debug)]
pub enum Input {
    /// The core's deadline has come.
    Wake,
    /// A parcel arrived.
    Arrival {
        /// The sender.
        from: NodeId,
        /// The content.
        body: Body,
    },
    /// `count` payloads from `first` on.
    Propose {
        /// The first payload.
        first: u64,
        /// The number of payloads.
        count: u64,
    },
    /// A linearizable read.
    Read(u64),
    /// Writes are durable.
    Synced(IoToken),
    /// The disk failed.
    Fault(Fault),
    /// The disk was repaired.
    Repaired,
    /// Messages to this peer are being lost.
    Unreachable(NodeId),
    /// [`Event::Gone`].
    Gone(NodeId),
    /// [`Event::Silent`].
    Silent(NodeId),
    /// A snapshot transfer has ended.
    SnapshotSent {
        /// The receiver.
        to: NodeId,
        /// The snapshot's last entry, if it arrived.
        last: Option<EntryId>,
    },
    /// Saves the state, and compacts the log up to this index.
    Compact(Index),
    /// Transfers leadership.
    Transfer(NodeId),
    /// Changes the membership.
    Change(MemberBits),
}

#[derive(Debug)]
struct Held {
    after: IoToken,
    parcel: Parcel,
    /// The term of the acknowledged entry when the acknowledgement was made. A later leader may
    /// have replaced that entry in memory, while the disk still holds what was acknowledged.
    acknowledged: Option<Term>,
}

/// The position up to which a message says that the sender's log is durable.
pub(super) fn acknowledged_index(wire: &Wire) -> Option<Index> {
    let Message::AppendEntriesReply { outcome: AppendOutcome::Matched(index), .. } = wire else {
        return None;
    };
    Some(*index)
}

/// A member.
#[derive(Debug)]
pub struct Member {
    /// Its settings.
    pub config: Config,
    /// Its core, while it runs.
    pub core: Option<Core>,
    /// The previous state, against which its next one is checked.
    pub past: Option<Past>,
    /// Its disk.
    pub disk: Disk,
    /// Its log in memory.
    pub log: Shelf,
    /// Its state machine in memory.
    pub state: Snapshot,
    /// The number of effects of its next step after which it crashes.
    pub doom: Option<u32>,
    /// Whether it is down permanently.
    pub is_gone: bool,
    /// A bug of the driver that is switched on, by its number; see [`mutants`](crate::mutants).
    pub bug: u16,
    /// The membership in its log before its last step.
    pub counted: MemberBits,
    held: VecDeque<Held>,
    metas: Vec<EntryMeta>,
    sizes: Vec<u32>,
}

impl Member {
    /// A fresh member that does not run yet.
    pub fn new(config: Config, first: MemberBits) -> Self {
        Self {
            config,
            core: None,
            past: None,
            disk: Disk::new(first),
            log: Shelf::default(),
            state: Snapshot::default(),
            doom: None,
            is_gone: false,
            bug: 0,
            counted: first,
            held: VecDeque::new(),
            metas: Vec::new(),
            sizes: Vec::new(),
        }
    }

    /// The member's id.
    pub fn id(&self) -> NodeId {
        self.config.id
    }

    /// Starts the member from its disk.
    ///
    /// # Errors
    /// The disk breaks an invariant.
    pub fn start(&mut self, now: Mono, seed: u64) -> Result<(), RecoverError> {
        if self.bug == bugs::LOSE_TAIL {
            self.disk.image.log.drop_last();
        }
        if self.disk.damage.take().is_some() {
            self.disk.image.cut_in_the_middle();
        }
        let image = &self.disk.image;
        let membership = image.log.first_seats().membership();
        let snapshot = SnapshotMeta { last: image.log.base(), membership };
        let recovered = Recovered {
            hard_state: image.hard_state,
            snapshot,
            entries: image.log.entries().map(|entry| entry.meta).collect(),
            memberships: image.log.all_seats().map(MemberBits::membership).collect(),
            applied: image.checkpoint.last,
        };
        let core = Core::recover(self.config.clone(), recovered, now, seed)?;
        self.log = image.log.clone();
        self.state = image.checkpoint;
        self.past = Some(Past::of(&core));
        self.core = Some(core);
        Ok(())
    }

    /// Stops the process, which loses everything in memory.
    pub fn stop(&mut self) {
        self.core = None;
        self.past = None;
        self.doom = None;
        self.held.clear();
        self.disk.forget();
        self.log = Shelf::default();
    }

    /// Gives one event to the core.
    pub(crate) fn give(
        &mut self,
        now: Mono,
        input: &mut Input,
        out: &mut Effects,
    ) -> Option<Verdict> {
        let core = self.core.as_mut()?;
        let metas = &mut self.metas;
        let mut step = |event: Event<'_>| Some(core.step(now, event, out));
        match input {
            Input::Wake => step(Event::Wake),
            Input::Arrival { from, body: Body::Message(wire) } => {
                let (verdict, entries) = {
                    metas.clear();
                    let mut memberships = Vec::new();
                    if let Message::AppendEntries { entries, .. } = &*wire {
                        metas.extend(entries.iter().map(|entry| entry.meta));
                        let all_seats = entries
                            .iter()
                            .filter_map(|entry| MemberBits::from_payload(entry.payload));
                        memberships.extend(all_seats.map(MemberBits::membership));
                    }
                    let mut kept = Vec::new();
                    let taken = std::mem::replace(wire, Message::TimeoutNow { term: Term(0) });
                    let message = taken.map_entries(|entries| {
                        kept = entries;
                        metas.as_slice()
                    });
                    let verdict = step(Event::Message {
                        from: *from,
                        message: &message,
                        memberships: &memberships,
                    });
                    (verdict, message.map_entries(|_| kept))
                };
                *wire = entries;
                verdict
            }
            Input::Arrival { from, body: Body::Snapshot { term, snapshot } } => {
                let meta = meta_of(snapshot);
                step(Event::SnapshotReceived { from: *from, term: *term, snapshot: &meta })
            }
            Input::Propose { first, count } => {
                self.sizes.clear();
                self.sizes.extend((*first..*first + *count).map(size_of));
                step(Event::Propose { sizes: &self.sizes })
            }
            Input::Read(context) => step(Event::Read { context: ReadContext(*context) }),
            Input::Synced(token) => step(Event::IoDone { token: *token }),
            Input::Fault(fault) => step(Event::Fault(*fault)),
            Input::Repaired => step(Event::Repaired),
            Input::Unreachable(node) => step(Event::Unreachable { node: *node }),
            Input::Gone(node) => step(Event::Gone { node: *node }),
            Input::Silent(node) => step(Event::Silent { node: *node }),
            Input::SnapshotSent { to, last } => {
                let meta = last.map(|last| SnapshotMeta { last, ..SnapshotMeta::default() });
                step(Event::SnapshotSent { to: *to, snapshot: meta.as_ref() })
            }
            Input::Compact(upto) => step(Event::Compacted { upto: *upto }),
            Input::Transfer(to) => step(Event::TransferLeader { to: *to }),
            Input::Change(to) => step(Event::ChangeMembership { membership: &to.membership() }),
        }
    }

    /// Makes `count` of the oldest writes durable, and returns the newest token.
    pub(crate) fn sync(
        &mut self,
        count: usize,
        checker: &Checker,
    ) -> Result<Option<IoToken>, Violation> {
        let mut newest = None;
        if self.bug == bugs::LYING_SYNC {
            self.disk.platter = Some(self.disk.image.clone());
        }
        if self.bug == bugs::OUT_OF_ORDER && self.disk.queue.len() > 1 {
            self.disk.queue.swap(0, 1);
        }
        for _ in 0..count.min(self.disk.queue.len()) {
            let Some(write) = self.disk.queue.pop_front() else { break };
            checker.check_write(self.id(), &self.disk.image, &write)?;
            hold(self.disk.image.keep(&write), Property::Contract, || {
                format!("node {}: {write:?} leaves a gap on disk", self.id())
            })?;
            newest = Some(write.token);
        }
        self.disk.syncing = 0;
        if let Some(token) = newest {
            self.disk.done = token;
        }
        Ok(newest)
    }

    /// Queues a write on the disk, and puts its entries into the log in memory. Returns the
    /// appended range.
    pub(crate) fn begin_write(
        &mut self,
        io: &Io,
        input: &Input,
        checker: &mut Checker,
    ) -> Result<Option<EntryRange>, Violation> {
        let token = io.token();
        match io {
            Io::Save { hard_state, append, .. } => {
                let range = append.map(|append| append.range);
                let append = append.map(|append| self.put(append, input)).transpose()?;
                let saved = hard_state.or_else(|| self.hard_state());
                let saved = saved.filter(|_| self.bug != bugs::NO_HARD_STATE);
                self.disk.queue.push_back(Write {
                    token,
                    hard_state: saved,
                    append,
                    install: None,
                });
                Ok(range)
            }
            Io::Install { hard_state, snapshot, .. } => {
                let Input::Arrival { body: Body::Snapshot { snapshot: arrived, .. }, .. } = input
                else {
                    return Err(self.broke("a snapshot is installed that did not arrive"));
                };
                hold(
                    meta_of(arrived) == *snapshot,
                    Property::Contract,
                    || "another snapshot is installed",
                )?;
                checker.installed(self.id(), *arrived)?;
                self.log = Shelf::new(arrived.last, arrived.seats);
                self.state = *arrived;
                let install = Some(*arrived);
                self.disk.queue.push_back(Write {
                    token,
                    hard_state: Some(*hard_state),
                    append: None,
                    install,
                });
                Ok(None)
            }
        }
    }

    /// The hard state, which `quorate-node` includes in every write.
    fn hard_state(&self) -> Option<HardState> {
        let View { term, vote, commit, .. } = self.core.as_ref()?.view();
        Some(HardState { term, vote, commit })
    }

    fn broke(&self, what: &str) -> Violation {
        Violation::new(Property::Contract, format!("node {}: {what}", self.id()))
    }

    fn put(&mut self, append: Append, input: &Input) -> Result<(Index, Vec<Entry>), Violation> {
        let first = append.range.first;
        let newest = self.core.as_ref().map(|core| core.view().membership.clone());
        let entries = content(append, input, &newest.unwrap_or_default());
        let entries = entries.ok_or_else(|| self.broke("content comes from nowhere"))?;
        if entries.len() as u64 != append.range.len() || !self.log.put(first, &entries) {
            return Err(self.broke("an append does not fit the log"));
        }
        Ok((first, entries))
    }

    /// Sends a message now, or holds it back until its write is durable.
    pub(crate) fn send(
        &mut self,
        send: quorate_raft::Send,
        outbox: &mut Vec<Parcel>,
    ) -> Result<(), Violation> {
        let mut missing = false;
        let wire = send.message.map_entries(|range| {
            self.log.slice(range).unwrap_or_else(|| {
                missing = true;
                Vec::new()
            })
        });
        hold(!missing, Property::Contract, || {
            format!("node {}: {wire:?} names entries that it lacks", self.id())
        })?;
        let acknowledged = acknowledged_index(&wire).and_then(|index| self.log.term_at(index));
        let parcel = Parcel { from: self.id(), to: send.to, body: Body::Message(wire) };
        let waits = |token: &IoToken| *token > self.disk.done && self.bug != bugs::HASTY_SEND;
        match send.after.filter(waits) {
            Some(after) => self.held.push_back(Held { after, parcel, acknowledged }),
            None => self.leave(parcel, acknowledged, outbox)?,
        }
        Ok(())
    }

    fn leave(
        &self,
        parcel: Parcel,
        acknowledged: Option<Term>,
        outbox: &mut Vec<Parcel>,
    ) -> Result<(), Violation> {
        if let Body::Message(wire) = &parcel.body {
            check_promise(self, parcel.to, wire, acknowledged)?;
        }
        outbox.push(parcel);
        Ok(())
    }

    /// Releases the held messages whose writes are now durable.
    pub(crate) fn let_go(&mut self, outbox: &mut Vec<Parcel>) -> Result<(), Violation> {
        for _ in 0..self.held.len() {
            let Some(held) = self.held.pop_front() else { break };
            if held.after <= self.disk.done {
                self.leave(held.parcel, held.acknowledged, outbox)?;
            } else {
                self.held.push_back(held);
            }
        }
        Ok(())
    }

    /// Sends the state to a peer whose next entry has been compacted.
    pub(crate) fn send_snapshot(&self, to: NodeId, announce: bool, outbox: &mut Vec<Parcel>) {
        let Some(core) = &self.core else { return };
        let term = core.view().term;
        let mut snapshot = self.state;
        if self.bug == bugs::OLD_SNAPSHOT {
            snapshot.state = self.disk.image.checkpoint.state;
        }
        if announce {
            let message = Message::InstallSnapshot { term, snapshot: meta_of(&snapshot) };
            outbox.push(Parcel { from: self.id(), to, body: Body::Message(message) });
        }
        outbox.push(Parcel { from: self.id(), to, body: Body::Snapshot { term, snapshot } });
    }

    /// Applies committed entries.
    pub(crate) fn apply(&mut self, range: EntryRange, checker: &Checker) -> Result<(), Violation> {
        for index in (range.first.0..=range.last.0).map(Index) {
            let Some(entry) = self.log.get(index) else {
                return Err(self.broke("it applies what it lacks"));
            };
            if index != self.state.last.index.next() {
                return Err(self.broke("commits do not follow each other"));
            }
            let id = EntryId { term: entry.meta.term, index };
            if !self.disk.image.log.holds(id) {
                return Err(self.broke("it applies what is not durable here"));
            }
            let state = advance(self.state.state, index, entry.payload);
            checker.applied(self.id(), index, entry, state)?;
            let seats = MemberBits::from_payload(entry.payload).unwrap_or(self.state.seats);
            self.state = Snapshot { last: id, state, seats };
        }
        Ok(())
    }

    /// Saves the state, and compacts the log up to `upto`.
    pub(crate) fn compact(&mut self, upto: Index) {
        let before = self.disk.image.checkpoint.state;
        self.disk.image.checkpoint = self.state;
        if self.bug == bugs::APPLIED_APART {
            self.disk.image.checkpoint.state = before;
        }
        self.disk.image.log.compact(upto);
        self.log.compact(upto);
    }
}

/// A snapshot's metadata, as the core sees it.
fn meta_of(snapshot: &Snapshot) -> SnapshotMeta {
    SnapshotMeta { last: snapshot.last, membership: snapshot.seats.membership() }
}

/// The entries of an append: those from the same step's input, or the core's own. A membership
/// entry holds `newest`.
fn content(append: Append, input: &Input, newest: &Membership) -> Option<Vec<Entry>> {
    let entry =
        |term, kind, payload, bytes| Entry { meta: EntryMeta { term, kind, bytes }, payload };
    match (append.origin, input) {
        (Origin::Noop { term }, _) => Some(vec![entry(term, EntryKind::Noop, 0, 0)]),
        (Origin::Membership { term }, _) => {
            let payload = MemberBits::of(newest).to_payload();
            Some(vec![entry(term, EntryKind::Membership, payload, newest.content_bytes())])
        }
        (Origin::Proposed { term }, Input::Propose { first, count }) => {
            let normal = |payload| entry(term, EntryKind::Normal, payload, size_of(payload));
            Some((*first..*first + *count).map(normal).collect())
        }
        (
            Origin::Received { skip },
            Input::Arrival { body: Body::Message(Message::AppendEntries { entries, .. }), .. },
        ) => entries.get(skip..).map(<[Entry]>::to_vec),
        (Origin::Proposed { .. } | Origin::Received { .. }, _) => None,
    }
}
