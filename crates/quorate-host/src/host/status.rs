//! What a group's Raft side last knew, for everybody else.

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

/// A group's standing as the Raft side last saw it.
#[derive(Debug)]
pub struct RaftStatus {
    /// One picture: a term goes with who leads it.
    leadership: ArcSwap<Leadership>,
    commit: AtomicU64,
    applied: AtomicU64,
    /// The Raft side wants to hear when more is applied.
    wants_applied: AtomicBool,
}

/// Who leads which term, as far as this process knows.
#[derive(Clone, Copy, Debug)]
pub struct Leadership {
    /// The newest term known.
    pub term: Term,
    /// Who leads it, if that is known.
    pub leader: Option<NodeId>,
    /// This process does.
    leads: bool,
    /// Since when nobody is known to; `None`: there is a leader.
    leaderless_since: Option<Mono>,
}

impl RaftStatus {
    /// Of a group that has applied entries up to `applied`, and whose leader is not known.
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

    /// Who leads which term. Whoever needs two of these asks once.
    pub fn leadership(&self) -> Leadership {
        **self.leadership.load()
    }

    /// The newest term known.
    pub fn term(&self) -> Term {
        self.leadership().term
    }

    /// Who leads, if that is known.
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

    /// Since when no leader is known; `None`: one is.
    pub fn leaderless_since(&self) -> Option<Mono> {
        self.leadership().leaderless_since
    }

    pub(crate) fn set_commit(&self, commit: u64) {
        self.commit.store(commit, Relaxed);
    }

    /// The term that the log gave back.
    pub(crate) fn recovered(&self, term: Term) {
        self.leadership.store(Arc::new(Leadership { term, ..self.leadership() }));
    }

    /// For the Raft side alone.
    pub fn set_role(&self, now: Mono, change: &RoleChange) {
        let RoleChange { role, term, leader, .. } = *change;
        // An earlier moment stays.
        let since = self.leaderless_since().unwrap_or(now);
        let leaderless_since = leader.is_none().then_some(since);
        let leads = role == Role::Leader;
        self.leadership.store(Arc::new(Leadership { term, leader, leads, leaderless_since }));
    }

    /// This process takes no part any more: it knows of no leader, least of all itself.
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

    /// More is applied; says whether the Raft side wants to hear of it.
    pub(crate) fn set_applied(&self, applied: u64) -> bool {
        self.applied.store(applied, SeqCst);
        self.wants_applied.swap(false, SeqCst)
    }

    /// The Raft side wants to hear when more than `known` is applied. Says whether that is so already.
    pub(crate) fn want_applied(&self, known: u64) -> bool {
        self.wants_applied.store(true, SeqCst);
        self.applied.load(SeqCst) > known
    }
}
