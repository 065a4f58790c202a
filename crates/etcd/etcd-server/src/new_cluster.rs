//! Raises the feature level of a new cluster, which has no earlier build to return to.
//!
//! The initial members may run different builds, so every log begins at the first level. A member
//! raises it if it started with an empty state, caught up before any member had served a client,
//! and has met every initial member and no build without stores. It stops at the highest level
//! that all of them support. A restart forgets these facts, which errs on the side of keeping the
//! way back: the operator then raises the level.

use std::sync::Arc;

use quorate_etcd_kv::{Command, FEATURE_LEVEL_STORES};
use quorate_host::Waiter;
use quorate_node::{PeerInfo, Scope};
use quorate_raft::NodeId;

use crate::shared::{BootstrapState, Shared};

/// Notes how this process starts.
pub(crate) fn begin(shared: &Shared) {
    let identity = &shared.host.identity;
    let is_empty = shared.state.reader.load().applied().index == 0;
    *shared.bootstrap.lock() = BootstrapState {
        may_be_new: is_empty && !shared.config.joins && !identity.me.is_witness(),
        unmet: identity.members.keys().copied().filter(|node| *node != identity.me).collect(),
        level_max: shared.config.new_cluster_level,
        ..BootstrapState::default()
    };
}

/// Notes an admitted peer's handshake.
pub(crate) fn met(shared: &Shared, peer: NodeId, info: PeerInfo) {
    let mut bootstrap = shared.bootstrap.lock();
    let needed = shared.config.new_cluster_level.min(FEATURE_LEVEL_STORES);
    bootstrap.may_be_new &= info.command_version >= needed;
    bootstrap.level_max = bootstrap.level_max.min(info.command_version);
    bootstrap.unmet.remove(&peer);
}

/// Judges the state of a member that has caught up and is about to publish its attributes.
pub(crate) fn caught_up(shared: &Shared) {
    let reader = shared.state.reader.load();
    let is_unused = reader.revision() == 1
        && reader.member_infos().is_ok_and(|infos| infos.iter().all(|it| it.attributes.is_none()));
    let mut bootstrap = shared.bootstrap.lock();
    bootstrap.saw_unused |= is_unused;
    bootstrap.may_be_new &= bootstrap.saw_unused;
}

/// Whether this member will raise the level once the initial members have all connected.
pub(crate) fn is_pending(shared: &Shared) -> bool {
    let bootstrap = shared.bootstrap.lock();
    bootstrap.may_be_new && bootstrap.saw_unused
}

/// Raises the level step by step, if that is due, and calls `then` when it has ended or failed.
/// Its argument says whether it may read the state.
pub(crate) fn raise(shared: &Arc<Shared>, then: Box<dyn FnOnce(bool) + Send>) {
    let is_due = is_pending(shared) && {
        let mut bootstrap = shared.bootstrap.lock();
        bootstrap.unmet.is_empty() && !std::mem::replace(&mut bootstrap.is_raising, true)
    };
    if !is_due {
        return then(true);
    }
    let level = shared.state.reader.load().feature_level().unwrap_or(u8::MAX);
    step(shared, level, then);
}

fn step(shared: &Arc<Shared>, level: u8, then: Box<dyn FnOnce(bool) + Send>) {
    let level_max = shared.bootstrap.lock().level_max;
    if level >= level_max {
        *shared.bootstrap.lock() = BootstrapState::default();
        return then(true);
    }
    let server = Arc::clone(shared);
    let applied = move |outcome: Result<_, _>| {
        if outcome.is_ok() {
            return step(&server, level + 1, then);
        }
        server.bootstrap.lock().is_raising = false;
        // A failure is told on the Raft thread.
        server.host.beside(then);
    };
    let waiter = Waiter::Call(Box::new(applied));
    shared.propose(&Command::RaiseLevel(level + 1), Scope::Anywhere, Some(waiter));
}
