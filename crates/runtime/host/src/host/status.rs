//! The status of a group that the Raft loop publishes for other threads.

use std::sync::{
    Arc,
    atomic::{
        AtomicBool, AtomicU64,
        Ordering::{Relaxed, SeqCst},
    },
};

use arc_swap::ArcSwap;
use quorate_node::RoleChange;
use quorate_raft::{Mono, NodeId, Role, Term};

/// A group's status as the Raft loop last saw it.
#[derive(Debug)]
pub struct RaftStatus {
    /// Swapped as a whole, so that a term is always read with its own leader.
    leadership: ArcSwap<Leadership>,
    commit: AtomicU64,
    applied: AtomicU64,
    /// The Raft loop wants to be woken when more is applied.
    wants_applied: AtomicBool,
}

/// The term and its leader, as far as this process knows.
#[derive(Clone, Copy, Debug)]
pub struct Leadership {
    /// The newest term known.
    pub term: Term,
    /// The leader of that term, if known.
    pub leader: Option<NodeId>,
    /// This process is the leader.
    leads: bool,
    /// Since when no leader is known; `None` if there is one.
    leaderless_since: Option<Mono>,
}

impl RaftStatus {
    /// The status of a group that has applied entries up to `applied` and knows no leader.
    pub(crate) fn new(now: Mono, applied: u64) -> Self {
        let leadership =
            Leadership { term: Term(0), leader: None, leads: false, leaderless_since: Some(now) };
        Self {
            leadership: ArcSwap::from_pointee(leadership),
            commit: AtomicU64::new(applied),
            applied: AtomicU64::new(applied),
            wants_applied: AtomicBool::new(false),
        }
    }

    /// The term and its leader. Use this to read both consistently.
    pub fn leadership(&self) -> Leadership {
        **self.leadership.load()
    }

    /// The newest term known.
    pub fn term(&self) -> Term {
        self.leadership().term
    }

    /// The leader, if known.
    pub fn leader(&self) -> Option<NodeId> {
        self.leadership().leader
    }

    /// The term in which this process leads, if it does.
    pub fn leads(&self) -> Option<Term> {
        let Leadership { term, leads, .. } = self.leadership();
        leads.then_some(term)
    }

    /// The last index that is committed and durable here.
    pub fn commit(&self) -> u64 {
        self.commit.load(Relaxed)
    }

    /// The last index that is applied and visible here.
    pub fn applied(&self) -> u64 {
        self.applied.load(SeqCst)
    }

    /// Since when no leader is known; `None` if there is one.
    pub fn leaderless_since(&self) -> Option<Mono> {
        self.leadership().leaderless_since
    }

    pub(crate) fn set_commit(&self, commit: u64) {
        self.commit.store(commit, Relaxed);
    }

    /// Sets the term that was recovered from the log.
    pub(crate) fn recovered(&self, term: Term) {
        self.leadership.store(Arc::new(Leadership { term, ..self.leadership() }));
    }

    /// Publishes a role change. Only the Raft loop may call this.
    pub fn set_role(&self, now: Mono, change: &RoleChange) {
        let RoleChange { role, term, leader, .. } = *change;
        // A leaderless period keeps its start.
        let since = self.leaderless_since().unwrap_or(now);
        let leaderless_since = leader.is_none().then_some(since);
        let leads = role == Role::Leader;
        self.leadership.store(Arc::new(Leadership { term, leader, leads, leaderless_since }));
    }

    /// Clears the leader, because this process has left the group or is stopping.
    pub(crate) fn end(&self, now: Mono) {
        let Leadership { term, leaderless_since, .. } = self.leadership();
        let leaderless_since = leaderless_since.or(Some(now));
        self.leadership.store(Arc::new(Leadership {
            term,
            leader: None,
            leads: false,
            leaderless_since,
        }));
    }

    /// Publishes the applied index. Returns whether the Raft loop wants to be woken.
    pub(crate) fn set_applied(&self, applied: u64) -> bool {
        self.applied.store(applied, SeqCst);
        self.wants_applied.swap(false, SeqCst)
    }

    /// Asks for a wake-up when more than `known` is applied. Returns whether that is already so.
    pub(crate) fn want_applied(&self, known: u64) -> bool {
        self.wants_applied.store(true, SeqCst);
        self.applied.load(SeqCst) > known
    }
}
