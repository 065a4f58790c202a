//! When a member that has just started serves clients.
//!
//! At its start a member's state is its last checkpoint, or empty if it has just joined. Such a
//! state may lack acknowledged writes and may say that authentication is off, so no client is served
//! from it, however long catching up takes. The member serves once
//!
//! 1. a linearizable read of its own has completed, so it has applied all that was committed when
//!    it started, and
//! 2. the member list shows its name and client URLs, from which clients take their endpoints.
//!
//! Until then a request waits for [`cluster_ready_wait`](crate::ServerConfig::cluster_ready_wait),
//! which covers an election, and is then refused. A member that has had a leader for that long is
//! in a long transfer and refuses at once, so that clients try another member.
//!
//! Source: etcd serves clients once its own publish request is applied (`server/embed/serve.go`,
//! `server/etcdserver/server.go`).

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use parking_lot::Mutex;
use quorate_etcd::backend::ServerError;
use quorate_host::{
    LinePace, Waiter, nanoseconds,
    oneshot::{Slot, Wait, WakeBatch},
};
use quorate_kv::Command;
use quorate_node::Scope;
use quorate_raft::Mono;

use crate::{bugs::Bug, members, shared::Shared};

/// The most requests that wait for a member to serve.
const WAITING_MAX: usize = 65_536;
/// A start that takes longer than this is reported in the log.
const USUAL_START: Duration = Duration::from_secs(5);

/// Filled when the member serves, or when the request has waited long enough.
type Wakeup = Arc<Slot<()>>;

/// Whether a member serves clients, and the requests that wait for it.
#[derive(Debug)]
pub(crate) struct Readiness {
    /// Changes only under the lock of `starting`.
    serves: AtomicBool,
    /// A linearizable read has completed since the start.
    has_caught_up: AtomicBool,
    /// The read, or the publication of this member's attributes, is under way.
    is_busy: AtomicBool,
    started_at: Mono,
    request_wait_ns: u64,
    starting: Mutex<Starting>,
}

#[derive(Debug, Default)]
struct Starting {
    /// Requests with their deadlines, earliest first.
    requests: VecDeque<(Mono, Wakeup)>,
    /// Called when the member serves.
    listeners: Vec<Waiter<()>>,
    /// Since when a leader has been known without interruption.
    leader_since: Option<Mono>,
    log_pace: LinePace,
}

impl Readiness {
    /// For a member that starts `now` and keeps a request waiting for `request_wait`.
    pub(crate) fn new(now: Mono, request_wait: Duration) -> Self {
        Self {
            serves: AtomicBool::new(false),
            has_caught_up: AtomicBool::new(false),
            is_busy: AtomicBool::new(false),
            started_at: now,
            request_wait_ns: nanoseconds(request_wait),
            starting: Mutex::default(),
        }
    }

    /// Whether clients are served.
    pub(crate) fn serves(&self) -> bool {
        self.serves.load(SeqCst)
    }

    /// Whether a linearizable read has completed since the start.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.has_caught_up.load(SeqCst)
    }

    /// Calls `listener` when the member serves; at once if it does.
    pub(crate) fn announce(&self, listener: Waiter<()>) {
        let mut starting = self.starting.lock();
        if !self.serves() {
            return starting.listeners.push(listener);
        }
        drop(starting);
        listener.give(Ok(()), &mut WakeBatch::default());
    }

    /// Queues a request that arrives `now`. `None`: it need not or should not wait.
    fn enqueue(&self, now: Mono) -> Result<Option<Wakeup>, ServerError> {
        let mut starting = self.starting.lock();
        let led_ns = starting.leader_since.map_or(0, |since| now.since(since));
        if self.serves() || led_ns >= self.request_wait_ns {
            return Ok(None);
        }
        if starting.requests.len() >= WAITING_MAX {
            return Err(ServerError::TooManyRequests);
        }
        let slot = Slot::here();
        starting.requests.push_back((now.after(self.request_wait_ns), Arc::clone(&slot)));
        Ok(Some(slot))
    }

    /// Wakes the requests whose deadline has passed. Returns whether a log line is due.
    fn pass_time(&self, now: Mono, has_leader: bool) -> bool {
        let mut starting = self.starting.lock();
        starting.leader_since = has_leader.then(|| starting.leader_since.unwrap_or(now));
        let overdue = starting.requests.iter().take_while(|(due, _)| *due <= now).count();
        let mut batch = WakeBatch::default();
        let overdue: Vec<_> = starting.requests.drain(..overdue).collect();
        let is_slow = now.since(self.started_at) >= nanoseconds(USUAL_START);
        let is_line_due = is_slow && starting.log_pace.is_due(now);
        drop(starting);
        for (_, slot) in overdue {
            slot.fill((), &mut batch);
        }
        is_line_due
    }

    fn serve(&self) {
        let Starting { requests, listeners, .. } = {
            let mut starting = self.starting.lock();
            self.serves.store(true, SeqCst);
            std::mem::take(&mut *starting)
        };
        let mut batch = WakeBatch::default();
        for (_, slot) in requests {
            slot.fill((), &mut batch);
        }
        for listener in listeners {
            listener.give(Ok(()), &mut batch);
        }
    }
}

/// Resolves once the member serves clients.
///
/// # Errors
/// [`ServerError::CatchingUp`] when it does not in time; [`ServerError::TooManyRequests`] when
/// [`WAITING_MAX`] requests wait already.
pub(crate) async fn wait(shared: &Shared) -> Result<(), ServerError> {
    if shared.readiness.serves() {
        return Ok(());
    }
    if let Some(slot) = shared.readiness.enqueue(shared.host.clock.now())? {
        Wait(slot).await;
    }
    obstacle(shared).map_or(Ok(()), |why| Err(ServerError::CatchingUp(why)))
}

/// What the member waits for before it serves; `None` once it does. Unauthenticated callers read
/// it, so it tells no more than `/metrics`.
pub(crate) fn obstacle(shared: &Shared) -> Option<String> {
    if shared.readiness.serves() {
        return None;
    }
    let status = &shared.replica.status;
    Some(if shared.replica.receives_snapshot() {
        "it is receiving a snapshot".to_owned()
    } else if status.leader().is_some() {
        format!("it has applied the log up to index {}", status.applied())
    } else if let Some(count) = founders(shared) {
        // The Helm chart's start script looks for these words.
        format!("it is founding a cluster of {count} members, and knows no leader")
    } else {
        "it knows no leader".to_owned()
    })
}

/// How many members the cluster has, if this is one of them and none has served clients yet.
fn founders(shared: &Shared) -> Option<usize> {
    let members = members::list(shared);
    let is_listed = members.iter().any(|member| member.id == shared.host.identity.me.0);
    let is_new = members.iter().all(|member| member.client_ur_ls.is_empty());
    let status = &shared.replica.status;
    // Committed entries that are not applied yet may hold client URLs.
    (is_listed && is_new && status.applied() >= status.commit()).then_some(members.len())
}

/// Takes the first step towards serving.
pub(crate) fn begin(shared: &Arc<Shared>) {
    tracing::info!("catching up; clients are served once this member has what is committed");
    if shared.makes(Bug::ServesAtOnce) {
        shared.readiness.serve();
    }
    advance(shared);
}

/// Refuses overdue requests and repeats a step that failed. To be called at each tick.
pub(crate) fn tick(shared: &Arc<Shared>) {
    let (readiness, now) = (&shared.readiness, shared.host.clock.now());
    if readiness.serves() && readiness.has_caught_up() {
        return;
    }
    if readiness.pass_time(now, shared.replica.status.leader().is_some())
        && let Some(reason) = obstacle(shared)
    {
        let seconds = Duration::from_nanos(now.since(readiness.started_at)).as_secs();
        tracing::warn!(seconds, reason, "still catching up; clients are not served");
    }
    advance(shared);
}

/// Asks for the linearizable read, or publishes after it, unless either is under way.
fn advance(shared: &Arc<Shared>) {
    if shared.readiness.is_busy.swap(true, SeqCst) {
        return;
    }
    if shared.readiness.has_caught_up() {
        return publish(shared);
    }
    let server = Arc::clone(shared);
    let then = move |outcome: Result<(), _>| {
        if outcome.is_err() {
            return server.readiness.is_busy.store(false, SeqCst);
        }
        server.readiness.has_caught_up.store(true, SeqCst);
        // Publishing reads the state, which the Raft thread must not do.
        let host = Arc::clone(&server.host);
        host.beside(Box::new(move |has_room| {
            if has_room {
                publish(&server);
            } else {
                server.readiness.is_busy.store(false, SeqCst);
            }
        }));
    };
    shared.replica.read_surely(Waiter::Call(Box::new(then)));
}

/// Serves clients as soon as the member list shows this member's attributes.
fn publish(shared: &Arc<Shared>) {
    let me = shared.host.identity.me.0;
    let listed = members::list(shared).into_iter().find(|member| member.id == me);
    let Some(info) = listed.and_then(|listed| members::unpublished(shared, &listed)) else {
        return shared.readiness.serve();
    };
    let server = Arc::clone(shared);
    let then = move |applied: Result<_, _>| {
        if applied.is_ok() {
            server.readiness.serve();
        }
        server.readiness.is_busy.store(false, SeqCst);
    };
    shared.propose(&Command::MemberInfo(info), Scope::Anywhere, Some(Waiter::Call(Box::new(then))));
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn only_so_many_wait_for_the_start() {
        let readiness = Readiness::new(Mono(0), Duration::from_secs(5));
        let queued = (0..=WAITING_MAX).filter(|_| readiness.enqueue(Mono(0)).is_ok()).count();
        assert_eq!(queued, WAITING_MAX);
        readiness.pass_time(Mono(5 * SECOND), false);
        assert!(readiness.enqueue(Mono(5 * SECOND)).unwrap().is_some(), "overdue ones make room");
        readiness.serve();
        assert!(readiness.enqueue(Mono(5 * SECOND)).unwrap().is_none());
    }

    #[test]
    fn requests_do_not_wait_for_a_long_transfer() {
        let readiness = Readiness::new(Mono(0), Duration::from_secs(5));
        let waits = |second, has_leader| {
            readiness.pass_time(Mono(second * SECOND), has_leader);
            readiness.enqueue(Mono(second * SECOND)).unwrap().is_some()
        };
        assert!(waits(60, false) && waits(61, true) && waits(65, true));
        assert!(!waits(66, true));
        assert!(waits(67, false));
    }
}
