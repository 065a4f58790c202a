//! Leases: a key expires with its lease, neither before the lease can have run out nor long after.
//!
//! The server renews a lease at some instant between a renewal's invocation and its return. So a
//! key may be gone, at the earliest, one time-to-live after the *invocation* of the last
//! acknowledged renewal, and it must be gone, at the latest, one time-to-live after the *return* of
//! the last renewal that can have counted, plus the allowed slack. A renewal that finds no such
//! lease also counts as an observation. A reported remaining time must be no less than the same
//! renewals guarantee.
//!
//! Left out: renewals of unknown outcome can reach the server at any later time, so from the first
//! one on that lease is never reported as late. A change of leader lengthens leases in etcd: that
//! belongs in [`Bounds::late`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    history::{self, Error, Outcome},
    verdict::{Finding, Rule, Verdict},
};

/// A request about a lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Grants the lease with keys attached, or renews it.
    Renew {
        /// The lease id.
        lease: i64,
    },
    /// Revokes the lease, or deletes its keys.
    Revoke {
        /// The lease id.
        lease: i64,
    },
    /// Reads the lease's keys.
    Look {
        /// The lease id.
        lease: i64,
    },
    /// Queries the remaining time-to-live.
    TimeToLive {
        /// The lease id.
        lease: i64,
    },
}

/// The reply to a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// To a renewal: the time-to-live that was granted, in nanoseconds.
    Granted(u64),
    /// To a renewal: there is no such lease.
    Gone,
    /// To a revocation.
    Revoked,
    /// To a look: whether the keys were there.
    Present(bool),
    /// To a time-to-live query: an upper bound, in nanoseconds. etcd truncates to whole seconds, so
    /// round its value up.
    Left(u64),
}

/// One request about a lease. Looks must be linearizable reads.
pub type Operation = history::Operation<Request, Reply>;

/// The tolerances for a lease's expiry.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// The most that the servers' clocks may gain on the clients' in one time-to-live, in
    /// nanoseconds.
    pub early: u64,
    /// The time that a lease may outlive its end, in nanoseconds. Expiry is checked periodically,
    /// and a new leader restarts the timers.
    pub late: u64,
}

/// Whether every lease ended in time.
///
/// # Errors
/// [`Error::Time`] or [`Error::ReplyKind`] if the history is malformed.
pub fn check(history: &[Operation], bounds: Bounds) -> Result<Verdict, Error> {
    history::check_times(history)?;
    let mut leases: BTreeMap<i64, Vec<(usize, &Operation)>> = BTreeMap::new();
    for (id, one) in history.iter().enumerate() {
        check_kind(id, one)?;
        leases.entry(lease_of(&one.request)).or_default().push((id, one));
    }
    let findings = leases.iter().flat_map(|(lease, part)| judge(*lease, part, bounds));
    Ok(Verdict::of(findings.collect()))
}

fn lease_of(request: &Request) -> i64 {
    match request {
        Request::Renew { lease }
        | Request::Revoke { lease }
        | Request::Look { lease }
        | Request::TimeToLive { lease } => *lease,
    }
}

fn check_kind(operation: usize, one: &Operation) -> Result<(), Error> {
    match (&one.request, one.outcome.reply()) {
        (_, None)
        | (Request::Renew { .. }, Some(Reply::Granted(_) | Reply::Gone))
        | (Request::Revoke { .. }, Some(Reply::Revoked))
        | (Request::Look { .. }, Some(Reply::Present(_)))
        | (Request::TimeToLive { .. }, Some(Reply::Left(_))) => Ok(()),
        (_, Some(_)) => Err(Error::ReplyKind { operation }),
    }
}

fn judge(lease: i64, part: &[(usize, &Operation)], bounds: Bounds) -> Vec<Finding> {
    let found = part.iter().filter_map(|(id, one)| {
        let returned = one.returned?;
        let (rule, cause, what) = match one.outcome.reply()? {
            Reply::Present(true) => late(part, one.invoke, bounds),
            Reply::Present(false) | Reply::Gone => early(part, returned, bounds),
            Reply::Left(left) => short(part, one.invoke, returned, *left, bounds),
            Reply::Granted(_) | Reply::Revoked => None,
        }?;
        let from = part.iter().find(|(id, _)| *id == cause).map_or(0, |(_, one)| one.invoke);
        let finding = Finding::new(rule, format!("lease {lease}: {what}"));
        Some(finding.of([cause, *id]).within(from, returned))
    });
    found.collect()
}

type Breach = (Rule, usize, String);

/// Checks keys that were gone at `seen`. That is too early if an acknowledged renewal or the grant
/// still protected the lease, and no client had requested its revocation.
fn early(part: &[(usize, &Operation)], seen: u64, bounds: Bounds) -> Option<Breach> {
    if was_ended(part, seen) {
        return None;
    }
    let (end, cause) = protected(part, seen)?;
    let what = format!("gone at {seen} ns, protected to {end} ns");
    (seen.saturating_add(bounds.early) < end).then_some((Rule::LeaseEarly, cause, what))
}

/// Checks a reported remaining time of `left`. It is too short if an earlier acknowledged renewal
/// protects the lease for longer.
fn short(
    part: &[(usize, &Operation)],
    invoke: u64,
    returned: u64,
    left: u64,
    bounds: Bounds,
) -> Option<Breach> {
    if was_ended(part, returned) {
        return None;
    }
    let (end, cause) = protected(part, invoke)?;
    let told = returned.saturating_add(left);
    let what = format!("reported to end at {told} ns, protected to {end} ns");
    (told.saturating_add(bounds.early) < end).then_some((Rule::LeaseEarly, cause, what))
}

/// Whether a client may have revoked the lease by `seen`.
fn was_ended(part: &[(usize, &Operation)], seen: u64) -> bool {
    part.iter().any(|(_, one)| {
        matches!(one.request, Request::Revoke { .. })
            && one.outcome != Outcome::Failed
            && one.invoke <= seen
    })
}

/// The latest expiry that renewals acknowledged by `seen` guarantee, and the renewal that does.
fn protected(part: &[(usize, &Operation)], seen: u64) -> Option<(u64, usize)> {
    let renewed = part.iter().filter_map(|(id, one)| match one.outcome.reply()? {
        Reply::Granted(ttl) if one.returned? <= seen => {
            Some((one.invoke.saturating_add(*ttl), *id))
        }
        Reply::Granted(_) | Reply::Gone | Reply::Revoked | Reply::Present(_) | Reply::Left(_) => {
            None
        }
    });
    renewed.max()
}

/// Checks keys that were present at `seen`, the invocation of a look. That is too late if the last
/// renewal that can have counted expired long before, or if the lease had been revoked.
fn late(part: &[(usize, &Operation)], seen: u64, bounds: Bounds) -> Option<Breach> {
    let revoked = part.iter().find(|(_, one)| {
        matches!(one.outcome, Outcome::Ok(Reply::Revoked))
            && one.returned.is_some_and(|at| at < seen)
    });
    if let Some((cause, _)) = revoked {
        return Some((
            Rule::LeaseLate,
            *cause,
            format!("there at {seen} ns, after it was revoked"),
        ));
    }
    let open = |one: &Operation| {
        matches!(one.request, Request::Renew { .. }) && one.outcome == Outcome::Unknown
    };
    if part.iter().any(|(_, one)| open(one) && one.invoke <= seen) {
        return None;
    }
    let renewed =
        part.iter().filter(|(_, one)| one.invoke <= seen).filter_map(|(id, one)| {
            match one.outcome.reply()? {
                Reply::Granted(ttl) => Some((one.returned?.saturating_add(*ttl), *id)),
                Reply::Gone | Reply::Revoked | Reply::Present(_) | Reply::Left(_) => None,
            }
        });
    let (end, cause) = renewed.max()?;
    let what = format!("there at {seen} ns, but it ended at {end} ns");
    (end.saturating_add(bounds.late) < seen).then_some((Rule::LeaseLate, cause, what))
}
