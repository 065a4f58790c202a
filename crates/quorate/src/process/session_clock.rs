//! The ticks by which a leader lets sessions expire. They never run ahead of time: a count begins
//! when the last one was applied, and ends with the leader's term.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use quorate_host::Waiter;
use quorate_node::Scope;
use quorate_raft::{Mono, Term};

use super::{Group, Process};
use crate::command::{self, Command};

const TICK_NS: u64 = 1_000_000_000;
/// A group that may sleep gets this many entries in the timeout of its shortest session.
const ENTRIES_PER_TIMEOUT: u64 = 8;

/// A leader's count of time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum SessionClock {
    #[default]
    Stopped,
    /// It began when the entries up to `after` were applied.
    Running {
        term: Term,
        after: u64,
        since: Mono,
    },
    Proposing,
}

impl SessionClock {
    fn start(group: &Group, term: Term) -> Self {
        let after = group.replica.status.applied();
        Self::Running { term, after, since: group.replica.host.clock.now() }
    }
}

pub(super) fn tend(process: &Process, group: &Arc<Group>) {
    let has_sessions = group.is_open() && group.sessions.load(Relaxed) > 0;
    let leads = group.replica.status.leads().filter(|_| has_sessions);
    let mut clock = group.session_clock.lock();
    let (term, after, since) = match *clock {
        SessionClock::Proposing => return,
        SessionClock::Running { term, after, since } if leads == Some(term) => (term, after, since),
        SessionClock::Running { .. } | SessionClock::Stopped => {
            *clock = leads.map_or_default(|term| SessionClock::start(group, term));
            return;
        }
    };
    let count = process.host.clock.now().since(since) / TICK_NS;
    let (least, command) = if process.chooses(command::LINEAGE_VERSION) {
        (
            group.shortest_session.load(Relaxed) / ENTRIES_PER_TIMEOUT,
            Command::Ticks { count, after },
        )
    } else {
        (1, Command::Tick)
    };
    if count < least.max(1) {
        return;
    }
    *clock = SessionClock::Proposing;
    drop(clock);
    let behind = Arc::downgrade(group);
    let done = move |_| {
        if let Some(group) = behind.upgrade() {
            *group.session_clock.lock() = SessionClock::start(&group, term);
        }
    };
    group.propose(&command, Scope::LeaderOf(term), Some(Waiter::Call(Box::new(done))));
}
