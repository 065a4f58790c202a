//! One round of a repair: finds the peers that understand the question, and asks them in turn for
//! each damaged range, one page at a time. It ends when all were asked for all ranges in vain.

use std::{collections::VecDeque, sync::Arc, task::Poll, time::Duration};

use quorate_etcd_kv::{
    Error, Store,
    repair::{NoRows, Patched, Rows, RowsRequest},
};
use quorate_host::nanoseconds;
use quorate_raft::{Mono, NodeId};

use super::exchange::Exchange;
use crate::messages::{Answer, Call, serves_rows};
use crate::shared::Shared;

/// What the repair knows beyond one round.
#[derive(Clone, Copy, Debug)]
pub(super) struct Situation {
    pub(super) is_stalled: bool,
    pub(super) is_stuck: bool,
    /// The entries after the applied one and up to this index have no command.
    pub(super) unchanged_until: u64,
    pub(super) page_wait: Duration,
}

pub(super) enum Progress {
    Waiting,
    /// A range was replaced. The round goes on with the damage that is left.
    Patched,
    Failed(Failure),
}

/// What a round has learned of the peers.
#[derive(Debug, Default)]
pub(super) struct Failure {
    /// The peers that understand the question.
    pub(super) sources: Vec<NodeId>,
    /// The peers that do not.
    pub(super) earlier_releases: Vec<NodeId>,
    /// No rows can serve at the applied entry: the peers have moved on too far.
    pub(super) is_passed: bool,
    /// A page did not come in time.
    pub(super) was_late: bool,
    /// A peer that was silent or behind may have the rows in a later round.
    may_change: bool,
}

#[derive(Debug)]
pub(super) struct Round {
    /// The questions whether a peer serves rows.
    probes: Vec<Exchange>,
    /// The ranges that are left; `None` until the store is asked for them.
    requests: Option<VecDeque<RowsRequest>>,
    /// The members that were asked for the first of them.
    asked: Vec<NodeId>,
    awaited: Option<Awaited>,
    learned: Failure,
}

#[derive(Debug)]
enum Awaited {
    Page(Exchange),
    /// The entries that the page's source had applied, until this time.
    Entries(NodeId, Box<Rows>, Mono),
}

impl Round {
    pub(super) fn begin(shared: &Arc<Shared>) -> Self {
        let me = shared.host.identity.me;
        let members = shared.replica.members().members();
        let peers = members.into_iter().filter(|peer| *peer != me && !peer.is_witness());
        let wait = shared.config.election_timeout;
        Self {
            probes: peers.map(|peer| Exchange::call(shared, peer, &Call::Inspect, wait)).collect(),
            requests: None,
            asked: Vec::new(),
            awaited: None,
            learned: Failure::default(),
        }
    }

    /// Takes the answers that have come, and asks the next question.
    pub(super) fn advance(
        &mut self,
        shared: &Arc<Shared>,
        store: &mut Store,
        situation: Situation,
    ) -> Result<Progress, Error> {
        let now = shared.host.clock.now();
        self.take_probes(now);
        if store.needs_snapshot() {
            self.learned.is_passed = true;
            self.awaited = None;
            self.requests = Some(VecDeque::new());
        }
        if self.requests.is_none() {
            if store.repair_engine_records()? {
                return Ok(Progress::Patched);
            }
            self.requests = Some(store.request_rows().into());
        }
        while let Some(request) = self.requests.as_ref().and_then(VecDeque::front).cloned() {
            let (source, page, deadline) = match self.awaited.take() {
                None if self.ask_next(shared, store, &request, situation) => continue,
                None => return Ok(Progress::Waiting),
                Some(Awaited::Entries(source, page, deadline)) => (source, page, deadline),
                Some(Awaited::Page(exchange)) => {
                    let Poll::Ready(answer) = exchange.poll(now) else {
                        self.awaited = Some(Awaited::Page(exchange));
                        return Ok(Progress::Waiting);
                    };
                    let Some(page) = self.page_in(shared, exchange.callee, answer) else {
                        continue;
                    };
                    (exchange.callee, page, now.after(nanoseconds(situation.page_wait)))
                }
            };
            match store.patch(&request, &page, situation.unchanged_until) {
                Ok(Patched::Done) => return Ok(self.go_on(source, &request, &page)),
                Ok(Patched::Early) if situation.is_stalled => self.learned.is_passed = true,
                Ok(Patched::Early) if now < deadline => {
                    self.awaited = Some(Awaited::Entries(source, page, deadline));
                    return Ok(Progress::Waiting);
                }
                Ok(Patched::Early) => {
                    self.learned.was_late = true;
                    self.learned.may_change = true;
                }
                Ok(Patched::Outdated) => self.learned.may_change = true,
                Ok(Patched::Refused(why)) => warn_of_refusal(source, why),
                // The check of the page has found damage in the index, which the next round
                // repairs.
                Err(error) if error.is_damage() => self.learned.may_change = true,
                Err(error) => return Err(error),
            }
        }
        Ok(if self.probes.is_empty() {
            Progress::Failed(std::mem::take(&mut self.learned))
        } else {
            Progress::Waiting
        })
    }

    fn take_probes(&mut self, now: Mono) {
        let Self { probes, learned, .. } = self;
        probes.retain(|probe| {
            let Poll::Ready(answer) = probe.poll(now) else { return true };
            match answer.and_then(serves_rows) {
                Some(true) => learned.sources.push(probe.callee),
                Some(false) => learned.earlier_releases.push(probe.callee),
                None => learned.may_change = true,
            }
            false
        });
    }

    /// Asks the next source for `request`, or gives that range up. Returns false if that depends on
    /// a peer that has not answered its probe.
    fn ask_next(
        &mut self,
        shared: &Arc<Shared>,
        store: &Store,
        request: &RowsRequest,
        situation: Situation,
    ) -> bool {
        let Failure { sources, may_change, is_passed, .. } = &self.learned;
        let peer = sources.iter().find(|peer| !self.asked.contains(peer));
        // The member's own rows come last: they take a long read, and lack the authors.
        let is_urgent = situation.is_stalled && situation.is_stuck;
        let takes_own = !self.asked.contains(&shared.host.identity.me)
            && (is_urgent || !(*may_change || *is_passed))
            && !shared.replica.receives_snapshot();
        let exchange = if let Some(peer) = peer {
            let call = Call::Rows(shared.host.identity.cluster_id, Box::new(request.clone()));
            Exchange::call(shared, *peer, &call, situation.page_wait)
        } else if !self.probes.is_empty() {
            return false;
        } else if takes_own {
            let reader = store.reader();
            let request = request.clone();
            Exchange::job(shared, move || reader.own_rows(&request).into())
        } else {
            self.requests.as_mut().and_then(VecDeque::pop_front);
            self.asked.clear();
            return true;
        };
        self.asked.push(exchange.callee);
        self.awaited = Some(Awaited::Page(exchange));
        true
    }

    /// The page in an answer. Any other answer is noted.
    fn page_in(
        &mut self,
        shared: &Shared,
        source: NodeId,
        answer: Option<Answer>,
    ) -> Option<Box<Rows>> {
        match answer {
            Some(Answer::Rows(page)) if page.is_page() || source == shared.host.identity.me => {
                return Some(page);
            }
            Some(Answer::Rows(_)) => warn_of_refusal(source, "the page is too large"),
            Some(Answer::NoRows(NoRows::Foreign)) => {
                warn_of_refusal(source, "its log has another history");
            }
            Some(Answer::NoRows(NoRows::Unreadable)) => {}
            Some(Answer::NoRows(NoRows::Purged)) => self.learned.is_passed = true,
            Some(_) => self.learned.may_change = true,
            None => (self.learned.was_late, self.learned.may_change) = (true, true),
        }
        None
    }

    /// Starts over with the damage that a page of `source` has left, and asks that source first.
    fn go_on(&mut self, source: NodeId, request: &RowsRequest, page: &Rows) -> Progress {
        let from = format!("{:x}", source.0);
        tracing::info!(
            from,
            table = request.table,
            rows = page.rows.len(),
            "replaced damaged keys"
        );
        self.learned.sources.sort_by_key(|peer| *peer != source);
        self.learned.is_passed = false;
        self.requests = None;
        self.asked.clear();
        Progress::Patched
    }
}

fn warn_of_refusal(source: NodeId, why: &str) {
    tracing::warn!(from = format!("{:x}", source.0), why, "a member's rows are of no use");
}
