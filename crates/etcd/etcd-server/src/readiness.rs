//! When a member that has just started serves clients.
//!
//! At its start a member's state is its last checkpoint, or empty if it has just joined. Such a
//! state may lack acknowledged writes and may say that authentication is off, so no client is
//! served from it, however long catching up takes. The member serves once
//!
//! 1. a linearizable read of its own has completed, so it has applied all that was committed when
//!    it started (under certified commits, that must have its certificate too),
//! 2. the log has the [`directories`] of the initial members that it has met,
//! 3. authentication is on, if [`initial_auth`] is to turn it on or requires it, and
//! 4. the member list shows its name and client URLs, from which clients take their endpoints.
//!
//! Until then a request waits for [`cluster_ready_wait`](crate::ServerConfig::cluster_ready_wait),
//! which covers an election, and is then refused. A member that has had a leader for that long is
//! in a long transfer and refuses at once, so that clients try another member. So does one whose
//! disk has no room for its snapshot.
//!
//! A member that [pauses](crate::room) is not ready, and afterwards catches up in the same way. If
//! it has served before, it still answers from its own state while it is paused or knows no leader.
//!
//! Source: etcd serves clients once its own publish request is applied (`server/embed/serve.go`,
//! `server/etcdserver/server.go`).

use std::{
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::Command;
use quorate_etcd_member::Bug;
use quorate_host::{
    Waiter,
    oneshot::{Wait, WakeBatch},
};
use quorate_node::Scope;

use crate::shared::Shared;
use crate::{directories, initial_auth, members, new_cluster};

/// Why a member that has paused for its full disk is not ready.
pub(crate) const PAUSED: &str = "its disk is full, so it takes no entries; use another member";

/// Why a member that stays up without a vote is not ready.
pub(crate) const OLD_COPY: &str = "its data directory is an old copy; use another member";

/// Refuses a call that needs the other members while this one is paused.
pub(crate) fn refuse_if_paused(shared: &Shared) -> Result<(), ServerError> {
    #[cold]
    fn refusal() -> ServerError {
        ServerError::CatchingUp(PAUSED.to_owned())
    }
    if shared.readiness.is_closed() { Err(refusal()) } else { Ok(()) }
}

/// Resolves once the member serves clients.
///
/// # Errors
/// [`ServerError::CatchingUp`] when it does not in time; [`ServerError::TooManyRequests`] when
/// too many requests wait already.
pub(crate) async fn wait(shared: &Shared) -> Result<(), ServerError> {
    let cannot_catch_up =
        || shared.readiness.is_closed() || shared.replica.status.leader().is_none();
    if shared.readiness.serves() || (shared.readiness.has_served() && cannot_catch_up()) {
        return Ok(());
    }
    if shared.replica.snapshot_without_room().is_none()
        && let Some(slot) = shared.readiness.enqueue(shared.host.clock.now())?
    {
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
    Some(if shared.readiness.is_closed() {
        PAUSED.to_owned()
    } else if shared.old_copy.is_without_vote() {
        OLD_COPY.to_owned()
    } else if shared.replica.snapshot_without_room().is_some() {
        "its disk has no room for the snapshot that it needs; use another member".to_owned()
    } else if shared.replica.receives_snapshot() {
        "it is receiving a snapshot".to_owned()
    } else if shared.damage.is_stalled.load(SeqCst) {
        "its state is damaged, and it waits for another member's copy; its log says more".to_owned()
    } else if status.leader().is_some()
        && shared.readiness.has_caught_up()
        && initial_auth::due(shared).is_some()
    {
        "it is enabling authentication".to_owned()
    } else if status.leader().is_some() {
        format!("it has applied the log up to index {}", status.applied())
    } else if let Some(count) = initial_members(shared) {
        // Clients read these words, with `cause::founding_members`.
        format!("it is founding a cluster of {count} members, and knows no leader")
    } else {
        "it knows no leader".to_owned()
    })
}

/// How many members the cluster has, if this is one of them and none has served clients yet.
fn initial_members(shared: &Shared) -> Option<usize> {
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
    let readiness = &shared.readiness;
    let now = shared.host.clock.now();
    if readiness.is_closed() || (readiness.serves() && readiness.has_caught_up()) {
        return;
    }
    if readiness.pass_time(now, shared.replica.status.leader().is_some())
        && let Some(reason) = obstacle(shared)
    {
        let seconds = Duration::from_nanos(now.since(*readiness.started_at.lock())).as_secs();
        tracing::warn!(seconds, reason, "still catching up; clients are not served");
    }
    advance(shared);
}

/// Asks for the linearizable read, or publishes after it, unless either is under way.
fn advance(shared: &Arc<Shared>) {
    // An incomplete state knows no users.
    if shared.state.reader.load().is_incomplete() || shared.readiness.is_busy.swap(true, SeqCst) {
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
    let server = Arc::clone(shared);
    let then = Waiter::Call(Box::new(then));
    let confirmed = move |outcome: Result<(), _>| match outcome {
        Ok(()) => server.certified.await_applied(then),
        Err(error) => then.give(Err(error), &mut WakeBatch::default()),
    };
    shared.replica.read_surely(Waiter::Call(Box::new(confirmed)));
}

/// Serves clients as soon as the member list shows this member's attributes.
/// The initial members' directories come first, since they tell this log from another cluster's.
fn publish(shared: &Arc<Shared>) {
    new_cluster::caught_up(shared);
    let Some(command) = directories::due_for_founders(shared) else { return raise_level(shared) };
    let server = Arc::clone(shared);
    let then = move |applied: Result<_, _>| {
        if applied.is_ok() {
            return raise_level(&server);
        }
        server.readiness.is_busy.store(false, SeqCst);
    };
    shared.propose(&command, Scope::Anywhere, Some(Waiter::Call(Box::new(then))));
}

/// Raises a new cluster's level, so that its first client finds that level, and then goes on.
fn raise_level(shared: &Arc<Shared>) {
    let server = Arc::clone(shared);
    let then = move |may_read| {
        if may_read {
            enable_auth(&server);
        } else {
            server.readiness.is_busy.store(false, SeqCst);
        }
    };
    new_cluster::raise(shared, Box::new(then));
}

/// Proposes the changes of `--initial-auth` one by one, and then publishes.
fn enable_auth(shared: &Arc<Shared>) {
    let Some(command) = initial_auth::due(shared) else {
        if initial_auth::refusal(shared).is_some() {
            return shared.readiness.is_busy.store(false, SeqCst);
        }
        initial_auth::warn_if_off(shared);
        return publish_attributes(shared);
    };
    propose_initial(shared, &command);
}

fn propose_initial(shared: &Arc<Shared>, command: &Command) {
    let server = Arc::clone(shared);
    let proposed = command.clone();
    let then = move |applied: Result<_, _>| {
        // The change is refused if another member was quicker, so only the state tells of progress.
        if applied.is_ok() && initial_auth::due(&server).as_ref() != Some(&proposed) {
            return match initial_auth::due_for_tikv(&server).filter(|next| *next != proposed) {
                Some(next) => propose_initial(&server, &next),
                None => enable_auth(&server),
            };
        }
        server.readiness.is_busy.store(false, SeqCst);
    };
    shared.propose(command, Scope::Anywhere, Some(Waiter::Call(Box::new(then))));
}

fn publish_attributes(shared: &Arc<Shared>) {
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
