//! The audit log: a line of the server's log for each call that changes users, members or alarms,
//! or exports the data.

use std::sync::{Arc, OnceLock};

use quorate_rpc::activity::RequestFacts;
use tonic::{Code, Status};

use crate::{
    errors::refusal_kind,
    front::Front,
    method::{Method, MethodPolicy},
};

/// The maximum logged length of a subject or a name.
const TOLD_CHARS_MAX: usize = 512;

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
        let kind = self.error.as_ref().and_then(refusal_kind);
        let is_invalid = self.error.as_ref().is_some_and(|it| it.code() == Code::InvalidArgument);
        let subject = self.front.subject.get();
        if kind.is_none() && !is_invalid && subject.is_none() {
            return;
        }
        let connection = &self.front.connection;
        let (method, user) = (self.method.spec().log_name(), cut(self.front.user()));
        let common_name = &*connection.activity.common_name;
        let remote = connection.info.remote.map(tracing::field::display);
        let error = self.error.as_ref().map(Status::message);
        if let Some((kind, error)) = kind.zip(error) {
            let request = RequestFacts { method, user: &user, ..RequestFacts::default() };
            let error = subject.map_or_else(|| error.to_owned(), |it| format!("{it}: {error}"));
            connection.activity.record_refusal(kind, request, &error);
        }
        if kind.is_none() && !is_invalid {
            tracing::info!(method, user, common_name, remote, subject, error, "audit");
        } else if let Some(left_out) = connection.admit_refusal_line(&user) {
            let lines_left_out = (left_out > 0).then_some(left_out);
            tracing::warn!(
                method,
                user,
                common_name,
                remote,
                subject,
                error,
                lines_left_out,
                "audit: refused"
            );
        }
    }
}

fn cut(text: &str) -> String {
    text.chars().take(TOLD_CHARS_MAX).collect()
}
