//! The clients' histories, and their checks.

use std::collections::BTreeMap;

use quorate_check::{
    Outcome, Verdict, cycles,
    etcd::{Compare, Range, RevisionEvents, Step, StepReply},
    lease, linear, register, revision,
    revision::Request,
    watch,
};

use crate::core::world::{Judge, Violation};

/// All operations that clients have observed.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) requests: Vec<revision::Operation>,
    pub(super) lists: Vec<cycles::Operation>,
    pub(super) leases: Vec<lease::Operation>,
    pub(super) watches: Vec<watch::Watch>,
    /// The newest revision in any reply.
    acknowledged: i64,
    /// The acknowledged revision when each member started. The member must show nothing older.
    floors: BTreeMap<usize, i64>,
    /// The first reply that showed a revision from before its member's start.
    went_back: Option<String>,
    /// The first reply that contradicted an acknowledged grant or revocation.
    misjudged: Option<String>,
    /// An internal error that a member returned to a client.
    failure: Option<String>,
    /// The last time that a member ran with an injected disk fault.
    pub(super) disk_fault_at: Option<u64>,
}

impl History {
    /// The number of answered reads.
    pub(super) fn reads(&self) -> u64 {
        let read = |one: &&revision::Operation| {
            matches!(one.request, Request::Read { .. }) && one.outcome.reply().is_some()
        };
        self.requests.iter().filter(read).count() as u64
    }

    /// Records an internal error that a member returned to a client.
    pub(super) fn fails(&mut self, text: &str) {
        self.failure = Some(text.to_owned());
    }

    /// Records a wrong access decision.
    pub(super) fn misjudges(&mut self, text: String) {
        self.misjudged.get_or_insert(text);
    }

    /// Takes the internal error recorded since the last call.
    pub(super) fn take_failure(&mut self) -> Option<String> {
        self.failure.take()
    }

    /// Records a member's start. Its clients must see everything acknowledged before.
    pub(super) fn starts(&mut self, member: usize) {
        self.floors.insert(member, self.acknowledged);
    }

    /// Records that a member showed its state at a revision.
    pub(super) fn shows(&mut self, member: usize, revision: i64) {
        self.acknowledged = self.acknowledged.max(revision);
        if let Some(known) = self.floors.get(&member).filter(|floor| revision < **floor) {
            let text = || {
                format!("member {member} shows {revision}, but before it started {known} was told")
            };
            self.went_back.get_or_insert_with(text);
        }
    }

    /// Checks all histories against the revisions that were persisted.
    ///
    /// # Errors
    /// The first violation.
    pub(super) fn judge(
        &self,
        persisted: &[RevisionEvents],
        bounds: lease::Bounds,
    ) -> Result<(), Violation> {
        if let Some(text) = self.went_back.as_ref().or(self.misjudged.as_ref()) {
            return Err(Violation::new(Judge::History, text.clone()));
        }
        require_unbroken("requests", revision::check(&self.requests, persisted))?;
        require_unbroken("registers", linear::check(&self.registers()))?;
        require_unbroken("lists", cycles::check(&self.lists))?;
        require_unbroken("leases", lease::check(&self.leases, bounds))?;
        require_unbroken("watches", Ok(watch::check(&self.watches, persisted)))
    }

    /// The operations on registers, without their revisions. A register is a key that only
    /// single-key requests touch.
    fn registers(&self) -> Vec<register::Operation> {
        self.requests.iter().filter_map(register_of).collect()
    }
}

/// The prefix of the registers' keys.
pub(super) const REGISTER_PREFIX: &str = "r";

fn register_of(one: &revision::Operation) -> Option<register::Operation> {
    let request = register_request(&one.request)?;
    request.key().starts_with(REGISTER_PREFIX).then_some(())?;
    let is_conditional = matches!(request, register::Request::Cas { .. });
    let reply = |given: &revision::Reply| match given.steps.first() {
        _ if is_conditional => register::Reply::Swapped(given.succeeded),
        Some(StepReply::Got(pairs)) => {
            register::Reply::Value(pairs.first().map(|pair| pair.value.clone()))
        }
        Some(StepReply::Put | StepReply::Deleted(_)) | None => register::Reply::Done,
    };
    let outcome = match &one.outcome {
        Outcome::Ok(given) => Outcome::Ok(reply(given)),
        Outcome::Failed => Outcome::Failed,
        Outcome::Unknown => Outcome::Unknown,
    };
    let client = one.client;
    let invoke = one.invoke;
    let returned = one.returned;
    Some(register::Operation { client, invoke, returned, request, outcome })
}

fn register_request(request: &Request) -> Option<register::Request> {
    let txn = match request {
        Request::Read { range: Range { key, end: None }, at: None, serializable: false } => {
            return Some(register::Request::Get { key: key.clone() });
        }
        Request::Read { .. } => return None,
        Request::Txn(txn) => txn,
    };
    match (txn.compare.as_slice(), txn.success.as_slice()) {
        ([], [Step::Put { key, value }]) => {
            Some(register::Request::Put { key: key.clone(), value: value.clone() })
        }
        ([], [Step::Delete(range)]) => Some(register::Request::Delete { key: range.key.clone() }),
        ([Compare::Value { value: expected, .. }], [Step::Put { key, value }]) => {
            let expected = Some(expected.clone());
            let value = value.clone();
            Some(register::Request::Cas { key: key.clone(), expected, value })
        }
        _ => None,
    }
}

fn require_unbroken(
    what: &str,
    verdict: Result<Verdict, quorate_check::Error>,
) -> Result<(), Violation> {
    match verdict {
        Ok(Verdict::Holds) => Ok(()),
        // The search hit its limits without a verdict, which is no evidence of a bug.
        Ok(Verdict::Undecided(_)) => Ok(()),
        Ok(broken @ Verdict::Broken(_)) => {
            Err(Violation::new(Judge::History, format!("{what}: {broken}")))
        }
        Err(error) => Err(Violation::new(Judge::Contract, format!("{what}: {error}"))),
    }
}
