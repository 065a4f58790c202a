//! Engines on a network without delay, driven step by step.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "support for tests")]

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_bft::{
    Commit, Config, Effect, Engine, Error, Event, Genesis, MemberId, Now, Refusal, State, Status,
    protocol::{Block, Message, Proposal, Signer, Statement, TimeoutCert},
};
use quorate_bft_sim::stand_in::{CLUSTER, StandInKey, genesis};

pub(crate) struct Member {
    pub(crate) engine: Engine<StandInKey>,
    pub(crate) records: Vec<Bytes>,
    pub(crate) commits: Vec<Commit>,
    pub(crate) anchor: Option<Bytes>,
}

pub(crate) struct Cluster {
    pub(crate) genesis: Genesis,
    pub(crate) members: BTreeMap<MemberId, Member>,
    /// Members that neither send nor receive.
    pub(crate) cut: BTreeSet<MemberId>,
    /// Members whose host answers no checkpoint.
    pub(crate) unhashed: BTreeSet<MemberId>,
    /// A member whose host's state is wrong.
    pub(crate) diverging: MemberId,
    /// Every message between members: sender, receiver, bytes.
    pub(crate) sent: Vec<(MemberId, MemberId, Bytes)>,
    pub(crate) errors: Vec<(MemberId, Error)>,
    /// The random number of the next start.
    pub(crate) entropy: u32,
    pending: VecDeque<(MemberId, Event)>,
    now_ms: u64,
}

impl Cluster {
    pub(crate) fn new() -> Self {
        Self::of(genesis(4))
    }

    pub(crate) fn checkpointing(blocks: u64) -> Self {
        Self::of(Genesis { checkpoint_blocks: blocks, ..genesis(4) })
    }

    fn of(genesis: Genesis) -> Self {
        let mut cluster = Self {
            genesis,
            members: BTreeMap::new(),
            cut: BTreeSet::new(),
            unhashed: BTreeSet::new(),
            diverging: 0,
            sent: Vec::new(),
            errors: Vec::new(),
            entropy: 0,
            pending: VecDeque::new(),
            now_ms: 0,
        };
        (1..=4).for_each(|id| cluster.start(id, None));
        cluster
    }

    /// Starts a member, or restarts it with its records.
    pub(crate) fn start(&mut self, id: MemberId, anchor: Option<Bytes>) {
        let records = self.members.remove(&id).map_or_default(|old| old.records);
        let mut config = Config::new(id, self.genesis.clone());
        let mut out = Vec::new();
        config.entropy = self.entropy;
        let key = StandInKey(id);
        let now = self.now();
        let engine = Engine::start(config, key, anchor.clone(), records.clone(), now, &mut out);
        let member = Member { engine: engine.unwrap(), records, commits: Vec::new(), anchor };
        self.members.insert(id, member);
        self.carry_out(id, out);
    }

    /// Gives one member an event, and runs until all are quiet.
    pub(crate) fn step(&mut self, id: MemberId, event: Event) {
        self.pending.push_back((id, event));
        while let Some((id, event)) = self.pending.pop_front() {
            let now = self.now();
            let mut out = Vec::new();
            let Some(member) = self.members.get_mut(&id) else { continue };
            if let Err(error) = member.engine.step(now, event, &mut out) {
                self.errors.push((id, error));
            }
            self.carry_out(id, out);
        }
    }

    pub(crate) fn submit(&mut self, id: MemberId, request: &'static str) {
        self.step(id, Event::Submit(vec![request.into()]));
    }

    pub(crate) fn wait(&mut self, ms: u64) {
        for _ in 0..ms / 100 {
            self.now_ms += 100;
            for id in self.members.keys().copied().collect::<Vec<_>>() {
                self.step(id, Event::Tick);
            }
        }
    }

    /// Delivers bytes, and returns the refusal that was counted for them.
    pub(crate) fn deliver(
        &mut self,
        from: MemberId,
        to: MemberId,
        bytes: Bytes,
    ) -> Option<Refusal> {
        let before = self.members[&to].engine.refusals().clone();
        self.step(to, Event::Message { from, bytes });
        let mut after = self.members[&to].engine.refusals().iter();
        after.find(|(key, count)| before.get(key) != Some(count)).map(|((_, reason), _)| *reason)
    }

    pub(crate) fn tell(&mut self, from: MemberId, to: MemberId, what: &Message) -> Option<Refusal> {
        self.deliver(from, to, what.encode(CLUSTER))
    }

    pub(crate) fn status(&self, id: MemberId) -> Status {
        self.members[&id].engine.status()
    }

    pub(crate) fn executed(&self, id: MemberId) -> Vec<Bytes> {
        let batches = self.members[&id].commits.iter().flat_map(|commit| &commit.batches);
        batches.flat_map(|batch| batch.requests.clone()).collect()
    }

    pub(crate) fn signer(&self, id: MemberId) -> Signer<StandInKey> {
        Signer::new(&self.genesis, StandInKey(id)).unwrap()
    }

    /// Every message that a member has sent, in order.
    pub(crate) fn messages(&self, of: MemberId) -> impl Iterator<Item = Message> {
        let sent = self.sent.iter().filter(move |(from, ..)| *from == of);
        sent.map(|(.., bytes)| Message::decode(CLUSTER, bytes).unwrap())
    }

    pub(crate) fn proposals(&self, of: MemberId) -> Vec<Proposal> {
        let proposal = |message| {
            let Message::Proposal { proposal } = message else { return None };
            Some(proposal)
        };
        let mut proposals: Vec<_> = self.messages(of).filter_map(proposal).collect();
        proposals.dedup();
        proposals
    }

    /// A proposal of any block, signed by `id`.
    pub(crate) fn proposal(&self, id: MemberId, block: Block, tc: Option<TimeoutCert>) -> Message {
        let signer = self.signer(id);
        let signature = signer.sign(Statement::Proposal { subject: block.subject(&signer) });
        Message::Proposal { proposal: Proposal { block, tc, signature } }
    }

    fn now(&self) -> Now {
        Now { mono_ms: self.now_ms, wall_ms: 1_000_000 + self.now_ms }
    }

    fn carry_out(&mut self, id: MemberId, effects: Vec<Effect>) {
        let member = self.members.get_mut(&id).unwrap();
        for effect in effects {
            match effect {
                Effect::Persist { record, .. } => member.records.push(record),
                Effect::Send { to, bytes, .. } => {
                    self.sent.push((id, to, bytes.clone()));
                    if to == id || !(self.cut.contains(&id) || self.cut.contains(&to)) {
                        self.pending.push_back((to, Event::Message { from: id, bytes }));
                    }
                }
                Effect::Commit(commit) => member.commits.push(commit),
                Effect::Checkpoint { height } if !self.unhashed.contains(&id) => {
                    let state = State { hash: [(id == self.diverging).into(); 32], bytes: height };
                    self.pending.push_back((id, Event::Checkpointed { height, state }));
                }
                Effect::Stable { anchor, .. } => member.anchor = Some(anchor),
                Effect::Checkpoint { .. }
                | Effect::Members { .. }
                | Effect::NeedSnapshot { .. } => {}
            }
        }
    }
}
