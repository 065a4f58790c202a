//! Explores every state of a parent, two sites and one prefix, within bounds.
//!
//! Any message may be lost, reordered or duplicated. The sites' clocks are as slow, and the
//! parent's as fast, as the protocol allows. In every state:
//!
//! - at most one cluster accepts writes, except for sites whose grant was revoked by force;
//! - each acknowledged write is in exactly one place: a backlog, the parent's keys, or stranded;
//! - the parent has applied writes in the order in which they were acknowledged;
//! - unless a grant was revoked by force or has expired, nothing is stranded and the owner has the
//!   last write.

use std::{
    collections::HashSet,
    hash::{DefaultHasher, Hash, Hasher},
    rc::Rc,
};

use bytes::Bytes;
use prost::Message;
use quorate_sites::{
    Absorption, KeyLocation, KeyWrite, SiteBug, SiteChange, SiteSpan, SyncRequest, WriteListing,
    parent, site, term::CLOCK_SKEW_MS,
};

use crate::cluster::{Cluster, grant, revoke};

const PREFIX: &str = "p/";
const KEY: Bytes = Bytes::from_static(b"p/k");
const TERM_MS: u64 = 100_000;
const START_MS: u64 = 1_000_000;
/// A reply carries one large key, or a small one and the next.
const REPLY_BYTES: usize = 40;
/// The parent, then the sites.
const NAMES: [&str; 3] = ["", "a", "b"];

/// The bounds of an exploration.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Scope {
    /// Whether site `a` owns the prefix at first. If not, the parent does, with two pages of keys.
    pub(crate) is_granted: bool,
    /// Grants to either site, and revocations with and without force.
    pub(crate) orders: u32,
    pub(crate) requests: u32,
    /// Requests that arrive a second time.
    pub(crate) repeats: u32,
    pub(crate) writes: u32,
    /// Clock steps of half a term each.
    pub(crate) ticks: u32,
    /// Whether the clusters have feature level 8, at which a load takes one more request.
    pub(crate) is_level_8: bool,
}

const FIRST_GRANT: Scope = Scope {
    is_granted: false,
    orders: 1,
    requests: 2,
    repeats: 1,
    writes: 2,
    ticks: 0,
    is_level_8: false,
};
const HANDOVER: Scope = Scope { is_granted: true, requests: 3, ..FIRST_GRANT };
const END_OF_TERM: Scope =
    Scope { is_granted: true, repeats: 0, writes: 1, ticks: 2, ..FIRST_GRANT };

pub(crate) const SCOPES: [Scope; 5] = [
    Scope { requests: 3, repeats: 0, is_level_8: true, ..FIRST_GRANT },
    Scope { writes: 2, is_level_8: true, ..END_OF_TERM },
    FIRST_GRANT,
    HANDOVER,
    END_OF_TERM,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Injected {
    Rule(SiteBug),
    /// A site counts its term from when the reply arrives.
    TermFromReply,
}

pub(crate) const BUGS: [Injected; 12] = [
    Injected::Rule(SiteBug::GrantsOverOwner),
    Injected::Rule(SiteBug::ParentWritesGranted),
    Injected::Rule(SiteBug::NoDriftMargin),
    Injected::Rule(SiteBug::IgnoresRenewals),
    Injected::Rule(SiteBug::TakesOldReply),
    Injected::Rule(SiteBug::ServesBeforeLoad),
    Injected::Rule(SiteBug::WritesAfterRelease),
    Injected::Rule(SiteBug::ReleaseBeforeDelivery),
    Injected::Rule(SiteBug::AppliesOldEpoch),
    Injected::Rule(SiteBug::DropsStranded),
    Injected::Rule(SiteBug::AppliesDuplicates),
    Injected::TermFromReply,
];

/// Clusters are named by their index in [`NAMES`], messages by theirs in the network.
#[derive(Clone, Copy, Debug)]
enum Action {
    Grant(usize),
    Revoke { is_forced: bool },
    Write(usize),
    Send(usize),
    Serve { request: usize, stays: bool },
    Absorb(usize),
    Tick,
    Expire,
}

#[derive(Clone, Hash)]
struct State {
    clusters: [Rc<Cluster>; 3],
    left: Scope,
    ticks: u64,
    /// Encoded messages with their site, sorted.
    requests: Vec<(usize, Bytes)>,
    replies: Vec<(usize, Bytes)>,
    /// The value of the last acknowledged write; they count from 1.
    acknowledged: u8,
    forced_epochs: Vec<u64>,
    has_expired: bool,
}

/// Explores the scope, and returns the number of its states, or the steps to a violation.
pub(crate) fn explore(scope: Scope, bug: Option<Injected>) -> Result<usize, String> {
    let mut seen = HashSet::new();
    State::first(scope, bug).visit(bug, &mut seen, &mut Vec::new())?;
    Ok(seen.len())
}

/// The first violation that a bug causes.
pub(crate) fn detect(bug: Injected) -> Option<String> {
    [FIRST_GRANT, END_OF_TERM, HANDOVER]
        .into_iter()
        .find_map(|scope| explore(scope, Some(bug)).err())
}

#[expect(clippy::indexing_slicing, reason = "actions are made from the state that takes them")]
impl State {
    fn first(scope: Scope, bug: Option<Injected>) -> Self {
        let mut parent = Cluster::default();
        parent.bug = if let Some(Injected::Rule(bug)) = bug { Some(bug) } else { None };
        let [mut a, mut b] = ["a", "b"].map(|name| Cluster::site_of(&mut parent, name, START_MS));
        for cluster in [&mut parent, &mut a, &mut b] {
            cluster.is_below_level_8 = !scope.is_level_8;
        }
        if scope.is_granted {
            parent.apply(START_MS, grant(PREFIX, "a", TERM_MS));
            (0..2).for_each(|_| a.sync(&mut parent, START_MS));
        } else {
            let _ = parent.change(KeyWrite::put("p/a", "the first page"), START_MS);
            parent.puts.clear();
        }
        Self {
            clusters: [parent, a, b].map(Rc::new),
            left: scope,
            ticks: 0,
            requests: Vec::new(),
            replies: Vec::new(),
            acknowledged: 0,
            forced_epochs: Vec::new(),
            has_expired: false,
        }
    }

    fn visit(
        &self,
        bug: Option<Injected>,
        seen: &mut HashSet<u64>,
        path: &mut Vec<Action>,
    ) -> Result<(), String> {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        if !seen.insert(hasher.finish()) {
            return Ok(());
        }
        let owners: Vec<usize> = (0..3).filter(|at| self.location(*at).is_some()).collect();
        self.check(&owners).map_err(|problem| format!("{problem}, after {path:?}"))?;
        for action in self.actions(&owners) {
            let mut next = self.clone();
            next.take(action, bug);
            path.push(action);
            next.visit(bug, seen, path)?;
            path.pop();
        }
        Ok(())
    }

    /// The parent's clock is 1 % fast, the sites' 1 % slow, and each jumps once.
    fn now_ms(&self, at: usize) -> u64 {
        let parent_ms = self.ticks * TERM_MS / 2;
        let site_ms =
            (parent_ms.saturating_sub(CLOCK_SKEW_MS) * 99 / 101).saturating_sub(CLOCK_SKEW_MS);
        START_MS + if at == 0 { parent_ms } else { site_ms }
    }

    fn location(&self, at: usize) -> Option<KeyLocation> {
        self.clusters[at].admit(&KEY, self.now_ms(at)).ok()
    }

    fn actions(&self, owners: &[usize]) -> Vec<Action> {
        let left = self.left;
        let mut actions = Vec::new();
        if left.orders > 0 {
            actions.extend([Action::Grant(1), Action::Grant(2)]);
            actions.extend([false, true].map(|is_forced| Action::Revoke { is_forced }));
        }
        actions.extend(owners.iter().filter(|_| left.writes > 0).map(|at| Action::Write(*at)));
        actions.extend([1, 2].into_iter().filter(|_| left.requests > 0).map(Action::Send));
        for request in 0..self.requests.len() {
            actions.push(Action::Serve { request, stays: false });
            actions.extend((left.repeats > 0).then_some(Action::Serve { request, stays: true }));
        }
        actions.extend((0..self.replies.len()).map(Action::Absorb));
        actions.extend((left.ticks > 0).then_some(Action::Tick));
        let is_due = parent::has_expired_grants(&*self.clusters[0], self.now_ms(0));
        actions.extend(is_due.then_some(Action::Expire));
        actions
    }

    fn apply(&mut self, at: usize, change: SiteChange) {
        let now_ms = self.now_ms(at);
        Rc::make_mut(&mut self.clusters[at]).apply(now_ms, change);
    }

    fn take(&mut self, action: Action, bug: Option<Injected>) {
        match action {
            Action::Grant(to) => {
                self.left.orders -= 1;
                self.apply(0, grant(PREFIX, NAMES[to], TERM_MS));
            }
            Action::Revoke { is_forced } => {
                self.left.orders -= 1;
                let grants = parent::grants_in(&*self.clusters[0], &SiteSpan::key(&KEY));
                self.forced_epochs.extend(grants.iter().filter(|_| is_forced).map(|it| it.epoch));
                self.apply(0, revoke(PREFIX, is_forced));
            }
            Action::Write(at) => {
                self.left.writes -= 1;
                self.acknowledged += 1;
                let write = KeyWrite::put(KEY, vec![self.acknowledged]);
                let now_ms = self.now_ms(at);
                let _ = Rc::make_mut(&mut self.clusters[at]).change(write, now_ms);
            }
            Action::Send(at) => {
                self.left.requests -= 1;
                let request = site::request(&*self.clusters[at], self.now_ms(at), true, 0);
                self.requests.push((at, request.unwrap_or_default().encode_to_vec().into()));
            }
            Action::Serve { request, stays } => {
                self.left.repeats -= u32::from(stays);
                let (at, request) = if stays {
                    self.requests[request].clone()
                } else {
                    self.requests.remove(request)
                };
                let request = SyncRequest::decode(request).unwrap_or_default();
                let now_ms = self.now_ms(0);
                let reply =
                    Rc::make_mut(&mut self.clusters[0]).serve(&request, now_ms, REPLY_BYTES);
                self.replies.push((at, Absorption::of(&request, reply).encode_to_vec().into()));
            }
            Action::Absorb(reply) => {
                let (at, reply) = self.replies.remove(reply);
                let mut absorption = Absorption::decode(reply).unwrap_or_default();
                if bug == Some(Injected::TermFromReply) {
                    absorption.sent_ms = self.now_ms(at);
                }
                self.apply(at, SiteChange::Absorb(absorption));
            }
            Action::Tick => (self.left.ticks, self.ticks) = (self.left.ticks - 1, self.ticks + 1),
            Action::Expire => {
                self.has_expired = true;
                self.apply(0, SiteChange::Expire(()));
            }
        }
        self.requests.sort();
        self.replies.sort();
    }

    fn check(&self, owners: &[usize]) -> Result<(), &'static str> {
        let is_forced = |at: &&usize| matches!(self.location(**at), Some(KeyLocation::Site(epochs)) if self.forced_epochs.contains(&epochs[0]));
        if owners.iter().filter(|at| !is_forced(at)).count() > 1 {
            return Err("two owners");
        }
        let parent = &*self.clusters[0];
        if !parent.puts.is_sorted_by(|older, newer| older < newer) {
            return Err("a write was applied twice, or over a newer one");
        }
        let mut stranded = Vec::new();
        let mut waiting = Vec::new();
        for (name, site) in NAMES.iter().zip(&self.clusters).skip(1) {
            let listing = WriteListing { site: (*name).to_owned(), ..WriteListing::default() };
            stranded.extend(parent::stranded_writes(parent, &listing).unwrap_or_default().writes);
            let delivered = parent::site(parent, name).unwrap_or_default().delivered.seq;
            let backlog = site::request(&**site, 0, false, usize::MAX).unwrap_or_default().batches;
            waiting.extend(
                backlog.into_iter().filter(|it| it.mark.seq > delivered).flat_map(|it| it.writes),
            );
        }
        let elsewhere = stranded.iter().chain(&waiting).map(|write| &write.value);
        let mut kept: Vec<u8> = parent.puts.iter().chain(elsewhere).map(|value| value[0]).collect();
        kept.sort_unstable();
        if !kept.into_iter().eq(1..=self.acknowledged) {
            return Err("a write is lost or kept twice");
        }
        if self.has_expired || !self.forced_epochs.is_empty() {
            return Ok(());
        }
        if !stranded.is_empty() {
            return Err("a planned handover stranded a write");
        }
        let has_last =
            |at: &usize| self.clusters[*at].get(&KEY).map_or(0, |it| it[0]) == self.acknowledged;
        if owners.iter().all(has_last) { Ok(()) } else { Err("the owner lacks the last write") }
    }
}
