//! [`Handle`], through which the rest of the process reaches a running member.
//!
//! | File | Caller |
//! |---|---|
//! | `backend` | etcd's services: proposals, reads, leases, members, maintenance |
//! | `layers` | `backend`, for the checks of optional features |
//! | `account` | the extension `accountable` |
//! | `forwarding` | `backend`, for calls that only the leader can answer |
//! | `consultation` | `backend`, for the operator's calls at a member that has paused |
//! | `peers` | the peer transport |
//! | `stores` | the store of regions |
//! | `advice` | the adviser |
//! | `sites` | the layer of sites |
//! | `standby` | the follower of a standby |
//! | `settings` | the keeper of the archive's promise |
//! | `features` | the commands and drivers that enable a feature |
//! | `space` | the watcher of the disk |
//! | `console` | the web console |
//! | `duties` | the registry of subsystems |
//! | `trough` | the load forecast, and the work that follows it |
//! | `backlog` | tests that look for leaked requests |

mod account;
mod advice;
mod backend;
mod backlog;
mod console;
mod consultation;
mod duties;
mod features;
mod forwarding;
mod layers;
mod peers;
mod settings;
mod sites;
mod space;
mod standby;
mod stores;
mod trough;

pub use backlog::{Held, held_by_apply, held_by_raft, made_by_apply};

use quorate_etcd_disk::backup::Provenance;
use quorate_host::{Host, Identity as ClusterIdentity, Unanswered, Waiter};
use std::sync::Arc;

use crate::members::health_check;
use crate::shared::Shared;

/// A handle on the server, one for each connection.
#[derive(Clone, Debug)]
pub struct Handle(pub(crate) Arc<Shared>);

impl Handle {
    /// The cluster's description for a backup.
    pub fn provenance(&self) -> Provenance {
        crate::members::provenance(&self.0)
    }

    /// The process, which may have further groups.
    pub fn host(&self) -> &Arc<Host> {
        &self.0.host
    }

    /// The ids of this member, its cluster and the initial members.
    pub fn membership(&self) -> &ClusterIdentity {
        &self.0.host.identity
    }

    /// Calls `announce` when this member begins to serve clients; at once if it has.
    pub fn announce_when_ready(&self, announce: impl FnOnce() + Send + 'static) {
        self.0.readiness.announce(Waiter::Call(Box::new(|_| announce())));
    }

    /// The reason why this member must stop instead of serving: a variable requires
    /// authentication, which is off.
    pub fn unmet_auth_requirement(&self) -> Option<String> {
        crate::initial_auth::refusal(&self.0)
    }

    /// Whether clients are served: this member has caught up since its start, and since its last
    /// pause.
    pub fn serves(&self) -> bool {
        self.0.readiness.serves()
    }

    /// The number of unanswered proposals of this member's clients, including clients that have
    /// left.
    pub fn proposals_waiting(&self) -> usize {
        self.0.pending.tasks()
    }

    /// Asks the Raft side to keep a flight recording: `flight/NNNNNNNN-asked.flight` in the data
    /// directory, soon.
    pub fn keep_recording(&self) {
        self.0.host.keep_recording();
    }

    /// Asks the Raft side to stop, after transferring leadership if that is quick.
    pub fn stop_raft(&self) {
        self.0.host.stop_raft();
    }

    /// Asks the apply side to stop, with a durable state.
    pub fn stop_apply(&self) {
        self.0.replica.stop_apply();
    }

    /// Fails all pending requests because the server has stopped. Call it last.
    pub fn answer_all(&self) {
        self.0.pending.stop(quorate_host::Error::Stopped);
        health_check::stop(&self.0);
    }
}
