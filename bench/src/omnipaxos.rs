//! Three members of crate `omnipaxos` 0.2. It is another protocol (Omni-Paxos), and its members make no vote durable.

use std::collections::VecDeque;

use ::omnipaxos::{
    ClusterConfig, OmniPaxos, ServerConfig, macros::Entry, messages::Message, util::LogEntry,
};
use bytes::Bytes;
use omnipaxos_storage::memory_storage::MemoryStorage;

const TRIM_EVERY: usize = 65_536;

/// What a client proposes; a copy for a follower shares its content.
#[derive(Clone, Debug, Entry)]
pub struct Proposal(Bytes);

/// Three members, of which the first leads.
pub struct Trio {
    nodes: Vec<OmniPaxos<Proposal, MemoryStorage<Proposal>>>,
    queue: VecDeque<Message<Proposal>>,
    applied: [usize; 3],
    trimmed: usize,
    touched: u64,
    messages: u64,
}

impl Trio {
    /// Has member 1 lead.
    pub fn new() -> Self {
        let nodes = (1..=3).map(|pid| {
            let cluster = ClusterConfig {
                configuration_id: 1,
                nodes: vec![1, 2, 3],
                ..ClusterConfig::default()
            };
            let server = ServerConfig { pid, ..ServerConfig::default() };
            cluster
                .build_for_server(server, MemoryStorage::default())
                .expect("a valid configuration")
        });
        let mut trio = Self {
            nodes: nodes.collect(),
            queue: VecDeque::new(),
            applied: [0; 3],
            trimmed: 0,
            touched: 0,
            messages: 0,
        };
        trio.nodes[0].try_become_leader();
        trio.deliver_all();
        assert_eq!(trio.nodes[0].get_current_leader().map(|(leader, _)| leader), Some(1));
        trio
    }

    fn deliver_all(&mut self) {
        let mut outgoing = Vec::new();
        loop {
            for at in 0..self.nodes.len() {
                self.nodes[at].take_outgoing_messages(&mut outgoing);
                self.queue.extend(outgoing.drain(..));
                self.apply(at);
            }
            if self.queue.is_empty() {
                return;
            }
            for message in std::mem::take(&mut self.queue) {
                self.messages += 1;
                let to = message.get_receiver() as usize - 1;
                self.nodes[to].handle_incoming(message);
            }
        }
    }

    fn apply(&mut self, at: usize) {
        let decided = self.nodes[at].get_decided_idx();
        if decided == self.applied[at] {
            return;
        }
        let entries =
            self.nodes[at].read_decided_suffix(self.applied[at]).expect("decided entries");
        for entry in &entries {
            if let LogEntry::Decided(Proposal(content)) = entry {
                self.touched += content.first().copied().map_or(0, u64::from);
            }
        }
        self.applied[at] = decided;
    }

    fn trim(&mut self) {
        if self.applied[0] >= self.trimmed + TRIM_EVERY {
            self.trimmed = self.applied[0];
            self.nodes[0].trim(Some(self.trimmed)).expect("all members have it");
            self.deliver_all();
        }
    }
}

impl super::Cluster for Trio {
    fn round(&mut self, count: usize) -> u64 {
        let before = self.applied[0];
        for _ in 0..count {
            self.nodes[0].append(Proposal(Bytes::from(vec![7; 16]))).expect("append");
        }
        self.deliver_all();
        self.trim();
        (self.applied[0] - before) as u64
    }

    fn messages(&self) -> u64 {
        self.messages
    }
}
