//! The blocks in memory: the uncommitted ones as a tree, and the recent committed ones.
//!
//! Every block of the tree descends from the last committed block. It is either certified or the
//! first valid proposal of a round that this member was in, so liars alone cannot make it grow.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_sorted::SharedSort;

use crate::{
    Hash,
    protocol::{Block, BlockSubject, QuorumCert},
};

#[derive(Debug, Clone)]
pub(crate) struct Held {
    pub(crate) subject: BlockSubject,
    pub(crate) block: Block,
    /// The QC for this block, once one was seen.
    pub(crate) cert: Option<QuorumCert>,
}

#[derive(Debug, Clone)]
pub(crate) struct Tree {
    /// The last committed block.
    root: Hash,
    open: BTreeMap<Hash, Held>,
    /// Consecutive committed blocks that end at the root, kept for members that lag.
    committed: VecDeque<Held>,
}

impl Tree {
    pub(crate) fn new(root: Hash) -> Self {
        Self { root, open: BTreeMap::new(), committed: VecDeque::new() }
    }

    pub(crate) fn len(&self) -> usize {
        self.open.len() + self.committed.len()
    }

    /// Whether a block can be built on this one.
    pub(crate) fn holds(&self, hash: &Hash) -> bool {
        *hash == self.root || self.open.contains_key(hash)
    }

    pub(crate) fn of_round(&self, round: u64) -> Option<&Held> {
        self.open.values().find(|held| held.subject.round == round)
    }

    /// Adds a block whose parent is held.
    pub(crate) fn insert(&mut self, subject: BlockSubject, block: Block) {
        self.open.entry(subject.hash).or_insert(Held { subject, block, cert: None });
    }

    pub(crate) fn certify(&mut self, qc: &QuorumCert) {
        if let Some(held) = self.open.get_mut(&qc.subject.hash) {
            held.cert.get_or_insert_with(|| qc.clone());
        }
    }

    /// The uncommitted blocks up to this one, oldest first; none if it is not in the tree.
    pub(crate) fn path(&self, hash: &Hash) -> Vec<&Held> {
        let parent = |held: &&Held| self.open.get(&held.subject.parent);
        let mut path: Vec<_> = std::iter::successors(self.open.get(hash), parent).collect();
        path.reverse();
        path
    }

    /// Commits a child of the root, and returns it. [`Self::prune`] must follow.
    pub(crate) fn commit(&mut self, hash: &Hash) -> Option<&Held> {
        self.committed.push_back(self.open.remove(hash)?);
        self.root = *hash;
        self.committed.back()
    }

    /// Drops the forks that do not descend from the root.
    pub(crate) fn prune(&mut self) {
        let mut subjects: Vec<_> = self.open.values().map(|held| held.subject).collect();
        subjects.shared_sort_by_key(|subject| subject.height);
        let mut alive = BTreeSet::from([self.root]);
        for subject in subjects {
            if alive.contains(&subject.parent) {
                alive.insert(subject.hash);
            } else {
                self.open.remove(&subject.hash);
            }
        }
    }

    /// Drops the committed blocks up to a height.
    pub(crate) fn forget(&mut self, height: u64) {
        let count = self.committed.partition_point(|held| held.subject.height <= height);
        self.committed.drain(..count);
    }

    /// The chain from above a height to the highest certified block. It begins higher if the
    /// blocks are forgotten.
    pub(crate) fn chain_above(&self, height: u64) -> impl Iterator<Item = &Held> {
        let certified = self.open.values().filter(|held| held.cert.is_some());
        let tip = certified.max_by_key(|held| held.subject.round);
        let open = tip.map_or_default(|tip| self.path(&tip.subject.hash));
        let start = self.committed.partition_point(|held| held.subject.height <= height);
        let open = open.into_iter().filter(move |held| held.subject.height > height);
        self.committed.range(start..).chain(open)
    }
}
