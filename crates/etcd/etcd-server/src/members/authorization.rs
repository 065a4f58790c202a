//! The leader's check of the caller of a membership change.
//!
//! Membership entries name no user, so the state machine cannot check them as it checks writes. The
//! leader does: after confirming its leadership it requires the role `root` in its own state.
//!
//! Release 0.1.3 neither sends a caller nor understands one. During a rolling upgrade:
//!
//! - a follower asks its leader whether it checks callers. If not, the follower checks after a
//!   linearizable read and sends the older message;
//! - a leader accepts the older message only from a member whose log holds the latest change of
//!   users and roles, since that member's own check is the only one.

use std::sync::Arc;

use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::{ReadError, Reader, RequestError, auth::Caller};
use quorate_etcd_member::Bug;
use quorate_host::{Error, Inspection, Waiter};

use super::changes;
use crate::messages::{Answer, ChangeOutcome, ForwardedChange, Requester};
use crate::shared::Shared;

const SENDER_LAGS: &str = "this member lacks the latest users and roles, and its release does \
                           not forward the caller's identity to the leader: ask another member";

impl Requester {
    /// Whether this is a client that lacks the role `root` in the newest state here.
    pub(crate) fn has_lost_right(&self, shared: &Shared) -> bool {
        let Self::Client(caller) = self else { return false };
        !shared.makes(Bug::ForwardedCallerTrusted)
            && require_root(&shared.state.reader.load(), caller.as_ref()).is_err()
    }
}

impl ForwardedChange {
    /// Checks the requester and makes the change. Leadership has just been confirmed, so the state
    /// holds every change of permissions that was acknowledged before the call.
    pub(crate) fn perform(self, shared: &Arc<Shared>, done: impl FnOnce(Answer) + Send + 'static) {
        let reader = shared.state.reader.load();
        match &self.requester {
            Requester::Client(_) if shared.makes(Bug::ForwardedCallerTrusted) => {
                self.make(shared, done);
            }
            Requester::Client(caller) => match require_root(&reader, caller.as_ref()) {
                Ok(()) => self.make(shared, done),
                Err(ServerError::Request(RequestError::Auth(why))) => done(Answer::Denied(why)),
                Err(error) => done(Answer::Failed(error.to_string())),
            },
            Requester::Member(_) if !reader.auth().is_enabled() => self.make(shared, done),
            &Requester::Member(sender) => {
                let server = Arc::clone(shared);
                let needed = shared.auth_index.observe(&reader);
                let then = move |seen: Result<Inspection, Error>| {
                    let Ok(seen) = seen else { return done(Answer::TryAgain) };
                    if seen.peers.iter().any(|it| it.node == sender && it.match_index >= needed) {
                        self.make(&server, done);
                    } else {
                        done(Answer::Failed(SENDER_LAGS.to_owned()));
                    }
                };
                shared.replica.inspect(Waiter::Call(Box::new(then)));
            }
        }
    }

    fn make(self, shared: &Arc<Shared>, done: impl FnOnce(Answer) + Send + 'static) {
        let then = |changed| match changed {
            ChangeOutcome::TryAgain => done(Answer::TryAgain),
            ChangeOutcome::Done | ChangeOutcome::Refused(_) | ChangeOutcome::Unknown => {
                done(Answer::Members(changed));
            }
        };
        changes::make(shared, self, then);
    }
}

/// Whether `caller` has the role `root` in this state, or authentication is off.
pub(crate) fn require_root(reader: &Reader, caller: Option<&Caller>) -> Result<(), ServerError> {
    let check = || -> Result<(), ReadError> { reader.access(caller)?.root() };
    Ok(check()?)
}
