//! The audit log: a line of the server's log for each call that changes users, members or alarms,
//! or exports the data.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quorate_rpc::server::LogThrottle;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::policy::MethodPolicy;
use crate::{front::Front, grpc::method::Method};

/// The maximum logged length of a subject or a name.
const TOLD_CHARS_MAX: usize = 512;

/// Unauthenticated clients can cause any number of refusals, so their log lines are throttled.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    refusals: Mutex<LogThrottle>,
}

/// The subject of a call, once its handler has set it.
pub(crate) type Subject = OnceLock<String>;

/// A call that is logged when it ends, even if its client has gone: its proposal may still be
/// applied.
pub(crate) struct Audited {
    front: Arc<Front>,
    method: Method,
    error: Option<Status>,
}

impl Method {
    /// Whether a call may write an audit line.
    pub(crate) fn is_audited(self) -> bool {
        matches!(self, Self::Alarm | Self::Authenticate) || self.policy() == MethodPolicy::Root
    }
}

impl Front {
    /// Records what this call is about to do.
    pub(crate) fn audit(&self, subject: std::fmt::Arguments<'_>) {
        self.subject.get_or_init(|| cut(&subject.to_string()));
    }
}

impl Audited {
    pub(crate) fn begin(front: &Arc<Front>, method: Method) -> Self {
        let error = Some(Status::cancelled("the client has gone; the outcome is unknown"));
        Self { front: Arc::clone(front), method, error }
    }

    pub(crate) fn end(mut self, error: Option<&Status>) {
        self.error = error.cloned();
    }
}

impl Drop for Audited {
    fn drop(&mut self) {
        let method = tracing::field::debug(self.method);
        let user = self.front.caller.as_ref().map(|caller| cut(&caller.user));
        let subject = self.front.subject.get();
        let error = self.error.as_ref().map(Status::message);
        let refusals = [Code::PermissionDenied, Code::Unauthenticated, Code::InvalidArgument];
        if self.error.as_ref().is_some_and(|error| refusals.contains(&error.code())) {
            let due = self.front.authenticator.audit.refusals.lock().due_count(Instant::now());
            if let Some(count) = due {
                tracing::warn!(method, user, subject, error, count, "audit: refused");
            }
        } else if subject.is_some() {
            tracing::info!(method, user, subject, error, "audit");
        }
    }
}

fn cut(text: &str) -> String {
    text.chars().take(TOLD_CHARS_MAX).collect()
}
