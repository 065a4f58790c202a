//! The cluster's wait-for graph. It is advice: a cycle that it misses ends when a wait times out.

use std::collections::{BTreeMap, BTreeSet, VecDeque, btree_map::Entry};

use bytes::Bytes;
use quorate_tikv_proto::{deadlock::WaitForEntry, kvrpcpb::Deadlock};

/// The edges in the graph; further ones are checked but not kept.
const WAIT_EDGES_MAX: usize = 16_384;

/// An edge outlives the longest wait, and expires if its removal is lost.
const EDGE_TTL_MS: u64 = 3000;

/// The waiting transaction, the one that it waits for, and the key's hash.
type Edge = (u64, u64, u64);

/// Finds cycles of transactions that wait for each other's locks.
#[derive(Debug, Default)]
pub struct DeadlockDetector {
    /// With the expiry.
    edges: BTreeMap<Edge, (u64, WaitForEntry)>,
    expiries: BTreeSet<(u64, Edge)>,
}

impl DeadlockDetector {
    /// An empty graph.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds `wait`, unless it closes a cycle: then its transaction is the victim. `now_ms` is from
    /// any monotonic clock.
    pub fn detect(&mut self, wait: &WaitForEntry, now_ms: u64) -> Option<Deadlock> {
        while let Some(&(_, edge)) = self.expiries.first().filter(|(ms, _)| *ms <= now_ms) {
            self.remove_edge(edge);
        }
        self.remove(wait);
        if let Some(mut wait_chain) = self.path(wait.wait_for_txn, wait.txn) {
            // The last edge waits for a key that the victim holds.
            let held = wait_chain.last().unwrap_or(wait).clone();
            wait_chain.push(wait.clone());
            return Some(Deadlock {
                lock_ts: wait.wait_for_txn,
                lock_key: wait.key.clone(),
                deadlock_key_hash: held.key_hash,
                deadlock_key: held.key,
                wait_chain,
            });
        }
        if self.edges.len() < WAIT_EDGES_MAX {
            let edge = (wait.txn, wait.wait_for_txn, wait.key_hash);
            let expiry_ms = now_ms.saturating_add(EDGE_TTL_MS);
            // Copies, so that the edge does not pin the buffer of a whole request.
            let [key, resource_group_tag] =
                [&wait.key, &wait.resource_group_tag].map(|it| Bytes::copy_from_slice(it));
            self.edges.insert(edge, (expiry_ms, WaitForEntry { key, resource_group_tag, ..*wait }));
            self.expiries.insert((expiry_ms, edge));
        }
        None
    }

    /// Removes a wait that has ended.
    pub fn remove(&mut self, wait: &WaitForEntry) {
        self.remove_edge((wait.txn, wait.wait_for_txn, wait.key_hash));
    }

    fn remove_edge(&mut self, edge: Edge) {
        if let Some((expiry_ms, _)) = self.edges.remove(&edge) {
            self.expiries.remove(&(expiry_ms, edge));
        }
    }

    /// A shortest chain of waits from the transaction `from` to the transaction `to`.
    fn path(&self, from: u64, to: u64) -> Option<Vec<WaitForEntry>> {
        let mut reached_by = BTreeMap::from([(from, None)]);
        let mut queue = VecDeque::from([from]);
        while !reached_by.contains_key(&to) {
            let txn = queue.pop_front()?;
            for (&edge, (_, wait)) in self.edges.range((txn, 0, 0)..=(txn, u64::MAX, u64::MAX)) {
                if let Entry::Vacant(entry) = reached_by.entry(edge.1) {
                    entry.insert(Some(wait));
                    queue.push_back(edge.1);
                }
            }
        }
        let mut chain = Vec::new();
        let mut last = to;
        while let Some(&Some(wait)) = reached_by.get(&last) {
            chain.push(wait.clone());
            last = wait.txn;
        }
        chain.reverse();
        Some(chain)
    }
}
