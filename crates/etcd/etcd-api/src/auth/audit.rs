//! The audit log: a line of the server's log for each call that changes users, members or alarms, or takes the data away.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quorate_rpc::server::LogThrottle;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::policy::MethodPolicy;
use crate::{front::Front, grpc::method::Method};

/// How much of a subject or a name is told.
const TOLD_CHARS_MAX: usize = 512;

/// Strangers can be refused as often as they like: not each time is told.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    refusals: Mutex<LogThrottle>,
}

/// What a call is about, once its handler knows.
pub(crate) type Subject = OnceLock<String>;

/// A call that is told when it ends, also when its client has gone: what it proposed may be carried out all the same.
pub(crate) struct Audited {
    front: Arc<Front>,
    method: Method,
    error: Option<Status>,
}

impl Method {
    /// Whether a call may leave a line.
    pub(crate) fn is_audited(self) -> bool {
        matches!(self, Self::Alarm | Self::Authenticate) || self.policy() == MethodPolicy::Root
    }
}

impl Front {
    /// Says what this call is about to do.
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
