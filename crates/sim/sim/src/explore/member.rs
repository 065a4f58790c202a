//! One member and its environment: the real core, its disk, and a driver that carries out the
//! core's effects.
//!
//! The disk has two parts: durable data, and pending writes in order. A crash keeps the durable
//! part and any number of the oldest writes, as a real disk may. Messages that wait for a write
//! stay in the outbox until that write is done. The state machine is volatile: after a crash
//! everything committed is applied again.
//!
//! A log keeps its compacted entries for the checkers to compare; the core does not see them. They
//! are durably in the state machine, and a snapshot consists of all applied entries. It travels as
//! one message, and its sender is notified of success or failure at any later moment.
//!
//! Left out: disk faults, transfers that a client asks for, snapshots that are announced first.

use std::collections::VecDeque;

use quorate_raft::{
    AppendOutcome, Config, Core, Effects, EntryId, EntryRange, Event, HardState, Index, Io,
    IoToken, Message, NOW, NodeId, Origin, Past, ReadContext, ReadGrant, Recovered, Reject,
    SnapshotMeta, Term, Timer, Verdict,
};

use super::bound::Bug;
use super::entry::{Entry, MemberBits, memberships, metas, newest_seats, number_of};
use super::hash::rename;
use super::parcel;
use super::spec::Server;

/// A message with its entries, between two members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Parcel {
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) message: Message<Vec<Entry>>,
    /// A snapshot's content: all entries that it covers.
    pub(super) state: Vec<Entry>,
}

/// An input to one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Input<'a> {
    /// A message arrives. `silent` means that the receiver has not heard from its leader for a
    /// while.
    Deliver { parcel: &'a Parcel, silent: bool },
    /// A timer is due.
    Fire(Timer),
    /// A client proposes an entry.
    Propose,
    /// An operator changes the voters.
    Change(MemberBits),
    /// A client reads.
    Read(ReadContext),
    /// The oldest write is durable.
    Synced,
    /// The process dies; this many of its unfinished writes survive; it starts again.
    Crash { kept: usize },
    /// The driver saw that messages to a peer are lost.
    Unreachable(NodeId),
    /// The applied entries are saved in the state machine, and compacted from the log.
    Compact,
    /// A snapshot transfer to this peer succeeded or failed.
    Sent { to: NodeId, failed: bool },
}

/// A pending write.
#[derive(Clone, Debug)]
struct Write {
    hard_state: Option<HardState>,
    append: Option<(Index, Vec<Entry>)>,
    install: Option<Vec<Entry>>,
}

/// The data that survives a crash.
#[derive(Clone, Debug, Default)]
struct Disk {
    hard_state: HardState,
    log: Vec<Entry>,
    /// The number of compacted entries, which are in the state machine.
    base: usize,
}

/// A member of the group.
#[derive(Clone, Debug)]
pub(super) struct Member {
    core: Core,
    disk: Disk,
    /// The core's log, from the first entry on.
    log: Vec<Entry>,
    unsynced: VecDeque<Write>,
    /// Messages and the number of the unfinished write that each waits for, from 1.
    outbox: Vec<(u64, Parcel)>,
    /// The snapshots in flight: each one's receiver and last entry.
    sending: Vec<(NodeId, EntryId)>,
    /// The group's initial membership.
    initial_members: MemberBits,
    /// The number of restarts.
    starts: u64,
    /// The same member in the executable specification of the paper.
    spec: Server,
}

/// The result of an input.
#[derive(Debug)]
pub(super) struct Stepped {
    pub(super) member: Member,
    pub(super) sent: Vec<Parcel>,
    pub(super) grants: Vec<ReadGrant>,
    pub(super) dropped: Vec<ReadContext>,
}

fn configuration(id: NodeId, bug: Bug) -> Config {
    let config = Config { id, append_entries_max: 2, inflight_appends_max: 2, ..Config::default() };
    #[cfg(feature = "mutants")]
    if let Bug::Core(id) = bug {
        return Config { mutant: quorate_raft::Mutant::from_id(id), ..config };
    }
    #[cfg(not(feature = "mutants"))]
    let _ = bug;
    config
}

fn recover(
    id: NodeId,
    disk: &Disk,
    initial_members: MemberBits,
    starts: u64,
    bug: Bug,
) -> Result<Core, String> {
    let (state, entries) = disk.log.split_at(disk.base);
    let snapshot = snapshot_of(state, initial_members);
    let recovered = Recovered {
        hard_state: disk.hard_state,
        entries: metas(snapshot.last.term, entries),
        memberships: memberships(entries),
        applied: snapshot.last,
        snapshot,
    };
    let mut core = Core::recover(configuration(id, bug), recovered, NOW, starts)
        .map_err(|refused| format!("member {id} can't start again: {refused}"))?;
    core.explore_normalize();
    Ok(core)
}

/// The snapshot metadata for a log that starts at the first entry.
fn snapshot_of(log: &[Entry], initial_members: MemberBits) -> SnapshotMeta {
    let term = log.last().map_or_default(|entry| entry.term);
    let last = EntryId { term, index: Index(log.len() as u64) };
    SnapshotMeta { last, membership: newest_seats(log, initial_members).membership() }
}

/// Checks that no member reports lost entries: no disk loses acknowledged data in these worlds.
fn check_honest(sent: &[Parcel]) -> Result<(), String> {
    let is_loss = |message: &Message<_>| {
        matches!(message, Message::AppendEntriesReply { outcome: AppendOutcome::Lost { .. }, .. })
    };
    match sent.iter().find(|parcel| is_loss(&parcel.message)) {
        Some(parcel) => {
            Err(format!("member {} takes its log for one that lost something", parcel.from))
        }
        None => Ok(()),
    }
}

/// Converts a log index to a position in a list; logs are short here.
fn place(index: Index) -> usize {
    usize::try_from(index.0.saturating_sub(1)).unwrap_or(usize::MAX)
}

impl Disk {
    fn apply(&mut self, write: Write) {
        self.hard_state = write.hard_state.unwrap_or(self.hard_state);
        if let Some((first, entries)) = write.append {
            self.log.truncate(place(first));
            self.log.extend(entries);
        }
        if let Some(state) = write.install {
            self.base = state.len();
            self.log = state;
        }
    }
}

impl Member {
    /// A member that has never run.
    ///
    /// # Errors
    /// The core refuses to start.
    pub(super) fn fresh(id: NodeId, initial_members: MemberBits, bug: Bug) -> Result<Self, String> {
        let disk = Disk::default();
        let core = recover(id, &disk, initial_members, 0, bug)?;
        Ok(Self {
            core,
            disk,
            log: Vec::new(),
            unsynced: VecDeque::new(),
            outbox: Vec::new(),
            sending: Vec::new(),
            starts: 0,
            initial_members,
            spec: Server::fresh(id, initial_members),
        })
    }

    pub(super) fn core(&self) -> &Core {
        &self.core
    }

    /// The newest membership in a log of this group.
    pub(super) fn seats_of(&self, log: &[Entry]) -> MemberBits {
        newest_seats(log, self.initial_members)
    }

    /// Its log from the first entry on.
    pub(super) fn log(&self) -> &[Entry] {
        &self.log
    }

    /// Its durable log.
    pub(super) fn disk_log(&self) -> &[Entry] {
        &self.disk.log
    }

    /// The term on its disk.
    pub(super) fn disk_term(&self) -> Term {
        self.disk.hard_state.term
    }

    /// The number of pending writes.
    pub(super) fn unsynced(&self) -> usize {
        self.unsynced.len()
    }

    /// The peers with a snapshot in flight, as a bit set.
    pub(super) fn sending(&self) -> u8 {
        self.sending.iter().fold(0, |bits, (to, _)| bits | 1 << number_of(*to))
    }

    /// Whether its log has applied and durable entries that are not compacted yet.
    pub(super) fn can_compact(&self) -> bool {
        let view = self.core.view();
        view.compacted.index < view.emitted && view.emitted <= view.durable
    }

    /// Applies one input, and checks the result.
    ///
    /// # Errors
    /// The rule that the core or the driver broke.
    pub(super) fn step(&self, input: Input<'_>, bug: Bug) -> Result<Stepped, String> {
        let (mut stepped, verdict) = self.advance(input, bug)?;
        if !matches!(input, Input::Crash { .. }) {
            stepped.member.judge(self, verdict)?;
            check_honest(&stepped.sent)?;
            stepped.member.spec = self.spec.after(&input, &stepped.member)?;
        }
        Ok(stepped)
    }

    /// Applies one input without checking the result.
    ///
    /// # Errors
    /// The core or the driver can't go on at all.
    pub(super) fn advance(&self, input: Input<'_>, bug: Bug) -> Result<(Stepped, Verdict), String> {
        let mut next = self.clone();
        let mut out = Effects::default();
        let verdict = match input {
            Input::Crash { kept } => return Ok((next.crash(kept, bug)?, Verdict::Ok)),
            Input::Deliver { parcel, silent } => next.deliver(parcel, silent, &mut out),
            Input::Fire(timer) => {
                next.core.explore_due(timer);
                next.core.step(NOW, Event::Wake, &mut out)
            }
            Input::Propose => next.core.step(NOW, Event::Propose { sizes: &[1] }, &mut out),
            Input::Change(target) => {
                let membership = &target.membership();
                next.core.step(NOW, Event::ChangeMembership { membership }, &mut out)
            }
            Input::Read(context) if bug == Bug::ReadLocally => {
                let index = next.core.view().commit;
                out.reads.push(ReadGrant { context, index });
                Verdict::Ok
            }
            Input::Read(context) => next.core.step(NOW, Event::Read { context }, &mut out),
            Input::Synced => next.synced(bug, &mut out),
            Input::Unreachable(node) => next.core.step(NOW, Event::Unreachable { node }, &mut out),
            Input::Compact => next.compact(&mut out),
            Input::Sent { to, failed } => next.report_sent(to, failed, &mut out),
        };
        next.perform(&mut out, input, bug)?;
        next.send_snapshots(&mut out, self.core.view().emitted);
        let sent = next.leave();
        let stepped = Stepped { member: next, sent, grants: out.reads, dropped: out.reads_dropped };
        Ok((stepped, verdict))
    }

    fn deliver(&mut self, parcel: &Parcel, silent: bool, out: &mut Effects) -> Verdict {
        if silent {
            self.core.explore_due(Timer::Silence);
        }
        if let Message::InstallSnapshot { term, snapshot } = &parcel.message {
            let from = parcel.from;
            let term = *term;
            return self.core.step(NOW, Event::SnapshotReceived { from, term, snapshot }, out);
        }
        let entries = parcel::entries(&parcel.message);
        let metas = parcel::metas_of(&parcel.message);
        let memberships = memberships(entries);
        let message = parcel.message.clone().map_entries(|_| &*metas);
        let from = parcel.from;
        let memberships = &*memberships;
        self.core.step(NOW, Event::Message { from, message: &message, memberships }, out)
    }

    fn synced(&mut self, bug: Bug, out: &mut Effects) -> Verdict {
        if let Some(write) = self.unsynced.pop_front().filter(|_| bug != Bug::LoseWrites) {
            self.disk.apply(write);
        }
        self.core.step(NOW, Event::IoDone { token: IoToken(1) }, out)
    }

    fn compact(&mut self, out: &mut Effects) -> Verdict {
        let upto = self.core.view().emitted;
        let verdict = self.core.step(NOW, Event::Compacted { upto }, out);
        self.disk.base = place(upto.next());
        verdict
    }

    fn report_sent(&mut self, to: NodeId, failed: bool, out: &mut Effects) -> Verdict {
        let last = self.sending.iter().find(|(node, _)| *node == to).map(|(_, last)| *last);
        self.sending.retain(|(node, _)| *node != to);
        let snapshot = last
            .filter(|_| !failed)
            .map(|last| self.log.get(..place(last.index.next())).unwrap_or_default())
            .map(|state| snapshot_of(state, self.initial_members));
        let event = Event::SnapshotSent { to, snapshot: snapshot.as_ref() };
        self.core.step(NOW, event, out)
    }

    /// Sends the state from before this step to the peers whose entries are compacted.
    fn send_snapshots(&mut self, out: &mut Effects, applied: Index) {
        let view = self.core.view();
        let from = view.id;
        let term = view.term;
        let state = self.log.get(..place(applied.next())).unwrap_or_default();
        for to in out.snapshots.drain(..) {
            let snapshot = snapshot_of(state, self.initial_members);
            self.sending.retain(|(node, _)| *node != to);
            self.sending.push((to, snapshot.last));
            let message = Message::InstallSnapshot { term, snapshot };
            self.outbox.push((0, Parcel { from, to, message, state: state.to_vec() }));
        }
    }

    fn crash(mut self, kept: usize, bug: Bug) -> Result<Stepped, String> {
        for write in self.unsynced.drain(..).take(kept) {
            self.disk.apply(write);
        }
        if bug == Bug::ForgetVote {
            self.disk.hard_state.vote = None;
        }
        self.outbox.clear();
        self.sending.clear();
        self.starts += 1;
        self.log.clone_from(&self.disk.log);
        self.core =
            recover(self.core.view().id, &self.disk, self.initial_members, self.starts, bug)?;
        self.spec = self.spec.restarted(&self);
        let sent = Vec::new();
        let grants = Vec::new();
        let dropped = Vec::new();
        Ok(Stepped { member: self, sent, grants, dropped })
    }

    /// Carries out the core's effects: queues writes, and holds messages until their writes are
    /// done.
    fn perform(&mut self, out: &mut Effects, input: Input<'_>, bug: Bug) -> Result<(), String> {
        for io in out.io.drain(..) {
            let write = match io {
                Io::Install { hard_state, .. } => self.begin_install(hard_state, input)?,
                Io::Save { hard_state, append, .. } => {
                    let append = append.map(|append| {
                        let seats = MemberBits::of(self.core.view().membership);
                        let entries = appended(append.origin, append.range, input, seats);
                        self.log.truncate(place(append.range.first));
                        self.log.extend(&entries);
                        (append.range.first, entries)
                    });
                    Write { hard_state, append, install: None }
                }
            };
            self.unsynced.push_back(write);
        }
        let from = self.core.view().id;
        let shift = self.core.explore_normalize();
        for (token, _) in &mut self.outbox {
            *token = token.saturating_sub(shift);
        }
        for send in out.send.drain(..) {
            let entries = |range: EntryRange| {
                let places = place(range.first)..place(range.last.next());
                self.log.get(places).unwrap_or_default().to_vec()
            };
            let parcel = Parcel {
                from,
                to: send.to,
                message: send.message.map_entries(entries),
                state: Vec::new(),
            };
            let after = send.after.filter(|_| bug != Bug::AckBeforeDurable);
            let item = (after.map_or(0, |token| token.0.saturating_sub(shift)), parcel);
            if !self.outbox.contains(&item) {
                self.outbox.push(item);
            }
        }
        Ok(())
    }

    /// The snapshot that has just arrived becomes the log.
    fn begin_install(&mut self, hard_state: HardState, input: Input<'_>) -> Result<Write, String> {
        let Input::Deliver { parcel, .. } = input else {
            return Err("a snapshot is installed that did not arrive".to_owned());
        };
        self.log.clone_from(&parcel.state);
        let install = Some(parcel.state.clone());
        Ok(Write { hard_state: Some(hard_state), append: None, install })
    }

    /// Takes the messages that wait for no write.
    fn leave(&mut self) -> Vec<Parcel> {
        let ready = |(token, _): &mut (u64, Parcel)| *token == 0;
        self.outbox.extract_if(.., ready).map(|(_, parcel)| parcel).collect()
    }

    /// Checks the invariants of one member across one step.
    fn judge(&self, before: &Self, verdict: Verdict) -> Result<(), String> {
        let id = self.core.view().id;
        if let Verdict::Rejected(
            why @ (Reject::Malformed(_) | Reject::Conflict { .. } | Reject::UnknownPeer(_)),
        ) = verdict
        {
            return Err(format!("member {id} refuses what a correct member sent: {why}"));
        }
        let past = Past::of(&before.core);
        let checks = self.core.check().and_then(|()| past.check(&self.core));
        checks.map_err(|broken| format!("member {id}: {broken}"))?;
        let old = before.disk.hard_state;
        let new = self.disk.hard_state;
        if new.term < old.term
            || (new.term == old.term && old.vote.is_some() && new.vote != old.vote)
        {
            return Err(format!("member {id}: term and vote went back on its disk"));
        }
        if MemberBits::of(self.core.view().membership) != self.seats_of(&self.log) {
            return Err(format!("member {id} goes by another membership than its log's newest"));
        }
        let durable = place(self.core.view().durable.next());
        if self.disk.log.get(..durable) != self.log.get(..durable) {
            return Err(format!("member {id} holds for durable what is not on its disk"));
        }
        Ok(())
    }

    /// Encodes all state that affects this member's future behaviour, with members renamed.
    pub(super) fn words(&self, renaming: usize, out: &mut Vec<u64>) {
        let name = |node: NodeId| rename(renaming, node);
        self.core.explore_words(&name, out);
        self.spec.words(&name, out);
        let hard_state = |saved: HardState| {
            [saved.term.0, saved.vote.map_or(0, |node| name(node).0), saved.commit.0]
        };
        out.extend(hard_state(self.disk.hard_state));
        out.extend([self.starts, self.disk.log.len() as u64, self.unsynced.len() as u64]);
        out.push(self.disk.base as u64);
        out.extend(self.disk.log.iter().map(|entry| entry.word(renaming)));
        for write in &self.unsynced {
            out.extend(write.hard_state.map_or([u64::MAX; 3], hard_state));
            let (first, entries) =
                write.append.as_ref().map_or((0, &[][..]), |(first, entries)| (first.0, entries));
            out.extend([first, entries.len() as u64]);
            out.extend(entries.iter().map(|entry| entry.word(renaming)));
            let install = write.install.as_deref().unwrap_or_default();
            out.push(install.len() as u64);
            out.extend(install.iter().map(|entry| entry.word(renaming)));
        }
        let mut sending: Vec<[u64; 3]> = self
            .sending
            .iter()
            .map(|(to, last)| [name(*to).0, last.term.0, last.index.0])
            .collect();
        sending.sort_unstable();
        out.push(sending.len() as u64);
        out.extend(sending.into_iter().flatten());
        let mut waiting: Vec<Vec<u64>> = self
            .outbox
            .iter()
            .map(|(token, parcel)| {
                let mut words = vec![*token];
                parcel::words(parcel, renaming, &mut words);
                words
            })
            .collect();
        waiting.sort_unstable();
        out.extend(waiting.into_iter().flatten());
    }

    /// A one-line summary.
    pub(super) fn summary(&self) -> String {
        let view = self.core.view();
        let vote = view.vote.map_or("-".to_owned(), |node| node.to_string());
        let terms = |log: &[Entry]| {
            let named = log.iter().map(|entry| match entry.seats {
                Some(seats) => format!("{}({})", entry.term, seats.text()),
                None => entry.term.to_string(),
            });
            named.collect::<Vec<_>>().join(" ")
        };
        let base = match view.compacted.index {
            Index(0) => String::new(),
            index => format!(" from {index}"),
        };
        format!(
            "{:?} term {} vote {vote} log [{}]{base} disk [{}] commit {} writes {}",
            view.role,
            view.term,
            terms(&self.log),
            terms(&self.disk.log),
            view.commit,
            self.unsynced.len()
        )
    }
}

/// The entries to append; `seats` is the core's membership after the append.
fn appended(origin: Origin, range: EntryRange, input: Input<'_>, seats: MemberBits) -> Vec<Entry> {
    match (origin, input) {
        (Origin::Noop { term }, _) => vec![Entry::plain(term)],
        (Origin::Membership { term }, _) => vec![Entry { term, seats: Some(seats) }],
        (Origin::Proposed { term }, _) => {
            (range.first.0..=range.last.0).map(|_| Entry::plain(term)).collect()
        }
        (Origin::Received { skip }, Input::Deliver { parcel, .. }) => {
            parcel::entries(&parcel.message).iter().skip(skip).copied().collect()
        }
        (Origin::Received { .. }, _) => Vec::new(),
    }
}
