//! One simulated member: a Raft core, its disk, its chain and its accountant.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_raft::{
    Config, Core, Effects, EntryId, EntryKind, EntryMeta, Event, HardState, Index, Io, IoToken,
    Membership, Message, Mono, NodeId, Notice, Origin, Recovered, SnapshotMeta, Term,
};

use super::keys::{SimKey, name};
use crate::{
    accountant::{Accountant, AccountantEffects, AccountedCluster, needs_signature},
    bugs::AccountBug,
    chain::{ChainFeed, ChainHash, ChainHead},
    journal::JournalRecord,
    registry::KeyRegistry,
    statement::Signatory,
};

const CLUSTER: u64 = 7;

/// An entry, whose content is a number.
pub(crate) type Entry = (EntryMeta, u64);

#[derive(Clone, Debug)]
pub(crate) enum Wire {
    Raft(Message<Vec<Entry>>),
    Snapshot(Term, ChainHead),
    Packet(Vec<u8>),
}

#[derive(Clone, Debug, Default)]
struct Log {
    hard_state: HardState,
    start: EntryId,
    entries: Vec<Entry>,
}

impl Log {
    /// The number of entries up to and including `index`.
    fn offset(&self, index: u64) -> usize {
        usize::try_from(index.saturating_sub(self.start.index.0)).unwrap_or(usize::MAX)
    }

    fn get(&self, index: u64) -> Option<Entry> {
        self.entries.get(self.offset(index).checked_sub(1)?).copied()
    }

    fn compact(&mut self, upto: EntryId) {
        self.entries.drain(..self.offset(upto.index.0).min(self.entries.len()));
        self.start = upto;
    }
}

/// The state that survives a crash.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    log: Log,
    state: ChainHead,
    pub(crate) journal: Vec<JournalRecord>,
}

impl Disk {
    pub(crate) fn with_journal(self, journal: Vec<JournalRecord>) -> Self {
        Self { journal, ..self }
    }
}

/// The parts of a member that do not change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setup {
    pub(crate) id: u64,
    pub(crate) voters: u64,
    /// Differs after each restore of the cluster.
    pub(crate) directory: u64,
    pub(crate) election_ms: u64,
    pub(crate) certifies: bool,
    pub(crate) bug: Option<AccountBug>,
}

pub(crate) struct View(Setup, (u64, Option<u64>));

impl AccountedCluster for View {
    fn leadership(&self) -> (u64, Option<u64>) {
        self.1
    }

    fn admits(&self, by: Signatory, certified: &str) -> bool {
        by.directory == self.0.directory && certified == name(by.member)
    }

    fn voters(&self) -> BTreeSet<u64> {
        (1..=self.0.voters).collect()
    }

    fn name(&self, member: u64) -> Option<String> {
        Some(name(member))
    }

    fn met(&self) -> BTreeMap<u64, u64> {
        self.voters().into_iter().map(|member| (member, self.0.directory)).collect()
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) setup: Setup,
    pub(crate) core: Core,
    pub(crate) accountant: Accountant,
    pub(crate) disk: Disk,
    log: Log,
    pub(crate) head: ChainHead,
    /// The index and the content of the proposals that this process has applied.
    pub(crate) applied: Vec<(u64, u64)>,
    /// The chain's hash at each entry that this member has ever applied, and has ever served.
    pub(crate) hashes: BTreeSet<(u64, ChainHash)>,
    pub(crate) served: BTreeSet<(u64, ChainHash)>,
    /// The applied entries that wait for a certificate.
    unserved: Vec<(u64, ChainHash)>,
    unsynced: Option<IoToken>,
    held: Vec<(u64, Wire)>,
    pub(crate) effects: AccountantEffects,
    /// Messages for one member, or for all peers.
    pub(crate) outbox: Vec<(Option<u64>, Wire)>,
    /// The numbers of its log truncations and snapshot installations.
    pub(crate) events: (u64, u64),
}

fn entry_id(head: &ChainHead) -> EntryId {
    EntryId { term: Term(head.last.term), index: Index(head.last.index) }
}

impl Setup {
    fn snapshot(self, last: EntryId) -> SnapshotMeta {
        SnapshotMeta { last, membership: Membership::of_voters((1..=self.voters).map(NodeId)) }
    }

    pub(crate) fn signatory(self) -> Signatory {
        Signatory { cluster: CLUSTER, member: self.id, directory: self.directory }
    }
}

impl Member {
    /// `None`: the core refuses the disk.
    pub(crate) fn start(setup: Setup, disk: Disk, now: Mono, seed: u64) -> Option<Self> {
        let config = Config {
            id: NodeId(setup.id),
            heartbeat_interval_ns: 40_000_000,
            election_timeout_ns: setup.election_ms * 1_000_000,
            append_entries_max: 3,
            ..Config::default()
        };
        let recovered = Recovered {
            hard_state: disk.log.hard_state,
            snapshot: setup.snapshot(disk.log.start),
            entries: disk.log.entries.iter().map(|(meta, _)| *meta).collect(),
            memberships: Vec::new(),
            applied: entry_id(&disk.state),
        };
        let core = Core::recover(config, recovered, now, seed).ok()?;
        let me = setup.signatory();
        let key = Arc::new(SimKey::of(setup.id));
        let mut accountant = Accountant::recover(me, key, SimKey::root(), disk.journal.clone());
        let mut feed = ChainFeed::default();
        feed.restart(disk.state);
        accountant.bug = setup.bug;
        // The new journal has these records.
        let out = &mut AccountantEffects::default();
        accountant.follow(feed, out);
        let certifies_from = setup.certifies.then_some(0);
        accountant.follow_registry(&KeyRegistry { certifies_from, ..KeyRegistry::default() }, out);
        Some(Self {
            setup,
            core,
            log: disk.log.clone(),
            head: disk.state,
            disk: Disk { journal: accountant.records(), ..disk },
            accountant,
            applied: Vec::new(),
            hashes: BTreeSet::new(),
            served: BTreeSet::new(),
            unserved: Vec::new(),
            unsynced: None,
            held: Vec::new(),
            effects: AccountantEffects::default(),
            outbox: Vec::new(),
            events: (0, 0),
        })
    }

    pub(crate) fn view(&self) -> View {
        let view = self.core.view();
        View(self.setup, (view.term.0, view.leader.map(|leader| leader.0)))
    }

    pub(crate) fn propose(&mut self, now: Mono, value: u64) {
        let meta = EntryMeta { term: self.core.view().term, kind: EntryKind::Normal, bytes: 8 };
        self.step(now, Event::Propose { sizes: &[8] }, &[(meta, value)], None);
    }

    pub(crate) fn wake(&mut self, now: Mono) {
        if self.core.next_deadline().is_some_and(|due| due <= now) {
            self.step(now, Event::Wake, &[], None);
        }
    }

    pub(crate) fn sync(&mut self, now: Mono) {
        let Some(token) = self.unsynced.take() else { return };
        self.disk.log = self.log.clone();
        for (to, wire) in std::mem::take(&mut self.held) {
            self.send(to, wire);
        }
        self.step(now, Event::IoDone { token }, &[], None);
    }

    /// Makes the state durable, and cuts the log behind it.
    pub(crate) fn compact(&mut self, now: Mono) {
        let upto = entry_id(&self.head);
        if upto.index > self.log.start.index {
            self.disk.state = self.head;
            self.disk.log.compact(upto);
            self.log.compact(upto);
            self.step(now, Event::Compacted { upto: upto.index }, &[], None);
        }
    }

    pub(crate) fn tick(&mut self) {
        let view = self.view();
        // Simulated keys always sign.
        let _ = self.accountant.tick(&view, &mut self.effects);
        self.carry_out();
    }

    /// Does the work that newly applied entries cause under certified commits.
    pub(crate) fn certify(&mut self) {
        if !self.setup.certifies {
            return;
        }
        let view = self.view();
        let _ = self.accountant.acknowledge(&view, &mut self.effects);
        let _ = self.accountant.sign_next_batch(&view, &mut self.effects);
        self.carry_out();
        let serves_all = AccountBug::ServesUncertified.is(self.setup.bug);
        let end = if serves_all { u64::MAX } else { self.accountant.attested_index() };
        self.served.extend(self.unserved.extract_if(.., |(index, _)| *index <= end));
    }

    /// Makes the whole journal durable.
    pub(crate) fn stop_cleanly(&mut self) {
        self.disk.journal.append(&mut self.effects.records);
    }

    pub(crate) fn receive(&mut self, now: Mono, from: u64, wire: Wire) {
        match wire {
            Wire::Raft(message) => self.step_message(now, from, &message),
            Wire::Snapshot(term, head) => {
                let snapshot = &self.setup.snapshot(entry_id(&head));
                let event = Event::SnapshotReceived { from: NodeId(from), term, snapshot };
                self.step(now, event, &[], Some(head));
            }
            Wire::Packet(packet) => {
                let view = self.view();
                self.accountant.receive(from, &packet, &view, &mut self.effects);
                let _ = self.accountant.acknowledge(&view, &mut self.effects);
                self.carry_out();
                for (from, vote) in std::mem::take(&mut self.effects.votes) {
                    self.step_message(now, from, &vote.map_entries(|()| Vec::new()));
                }
            }
        }
    }

    fn carry_out(&mut self) {
        if std::mem::take(&mut self.effects.must_sync) {
            self.disk.journal.append(&mut self.effects.records);
        }
        let packets = self.effects.packets.drain(..);
        self.outbox.extend(packets.map(|(to, packet)| (to, Wire::Packet(packet))));
    }

    fn send(&mut self, to: u64, wire: Wire) {
        if let Wire::Raft(message) = &wire
            && needs_signature(message)
        {
            let _ = self.accountant.send_vote(to, message, &mut self.effects);
            return self.carry_out();
        }
        self.outbox.push((Some(to), wire));
    }

    fn step_message(&mut self, now: Mono, from: u64, message: &Message<Vec<Entry>>) {
        let entries = if let Message::AppendEntries { entries, .. } = message {
            entries.as_slice()
        } else {
            &[]
        };
        let metas: Vec<_> = entries.iter().map(|(meta, _)| *meta).collect();
        let message = &message.clone().map_entries(|_| metas.as_slice());
        let event = Event::Message { from: NodeId(from), message, memberships: &[] };
        self.step(now, event, entries, None);
    }

    fn step(&mut self, now: Mono, event: Event<'_>, given: &[Entry], snapshot: Option<ChainHead>) {
        let mut effects = Effects::default();
        let mut feed = ChainFeed::default();
        self.core.step(now, event, &mut effects);
        for io in &effects.io {
            self.unsynced = Some(io.token());
            self.write(io, given);
            if let (Io::Install { .. }, Some(head)) = (io, snapshot) {
                self.accountant.await_snapshot(&mut self.effects);
                self.carry_out();
                self.unserved.clear();
                (self.head, self.disk.state, self.disk.log) = (head, head, self.log.clone());
                self.events.1 += 1;
                feed.restart(head);
            }
        }
        let truncates = |notice: &Notice| matches!(notice, Notice::LogTruncated { .. });
        self.events.0 += u64::from(effects.notices.iter().any(truncates));
        for index in effects.commit.iter().flat_map(|range| range.first.0..=range.last.0) {
            let Some((meta, value)) = self.log.get(index) else { break };
            let mut link = self.head.append(meta.term.0, meta.kind, &value.to_be_bytes());
            if meta.kind == EntryKind::Normal {
                link.write = Some((value.cast_signed(), value.to_be_bytes().into()));
                self.applied.push((index, value));
            }
            self.hashes.insert((index, self.head.hash));
            self.unserved.push((index, self.head.hash));
            feed.extend(vec![link], self.head);
        }
        self.accountant.follow(feed, &mut self.effects);
        for send in effects.send {
            let wire = Wire::Raft(send.message.map_entries(|range| {
                (range.first.0..=range.last.0).filter_map(|index| self.log.get(index)).collect()
            }));
            if send.after.is_some() && self.unsynced.is_some() {
                self.held.push((send.to.0, wire));
            } else {
                self.send(send.to.0, wire);
            }
        }
        for to in effects.snapshots {
            self.send(to.0, Wire::Snapshot(self.core.view().term, self.head));
            let snapshot = self.setup.snapshot(entry_id(&self.head));
            self.step(now, Event::SnapshotSent { to, snapshot: Some(&snapshot) }, &[], None);
        }
    }

    fn write(&mut self, io: &Io, given: &[Entry]) {
        let append = match io {
            Io::Install { hard_state, snapshot, .. } => {
                self.log = Log { hard_state: *hard_state, start: snapshot.last, entries: vec![] };
                return;
            }
            Io::Save { hard_state, append, .. } => {
                self.log.hard_state = hard_state.unwrap_or(self.log.hard_state);
                append
            }
        };
        let Some(append) = append else { return };
        self.log.entries.truncate(self.log.offset(append.range.first.0 - 1));
        match append.origin {
            Origin::Noop { term } | Origin::Membership { term } => {
                self.log.entries.push((EntryMeta { term, kind: EntryKind::Noop, bytes: 0 }, 0));
            }
            Origin::Proposed { .. } => self.log.entries.extend(given),
            Origin::Received { skip } => self.log.entries.extend(given.iter().skip(skip)),
        }
    }
}
