//! The audit log: a line of the server's log for each call that changes users, members or alarms,
//! or exports the data.

use std::sync::{Arc, OnceLock};

use quorate_calls::Audit;
use quorate_etcd_common::methods::Method;
use quorate_rpc::activity::{AuditLine, CLIENT_GONE, RequestFacts};
use tonic::{Code, Status};

use crate::{errors::refusal_kind, front::Front};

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

impl Front {
    /// Records what this call is about to do.
    pub(crate) fn audit(&self, subject: std::fmt::Arguments<'_>) {
        self.subject.get_or_init(|| cut(&subject.to_string()));
    }
}

impl Audited {
    pub(crate) fn begin(front: &Arc<Front>, method: Method) -> Self {
        let error = Some(Status::cancelled(CLIENT_GONE));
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
        let is_refused = kind.is_some() || is_invalid;
        let is_due = self.method.rules().audit == Audit::Always && self.error.is_none();
        if !is_refused && !is_due && subject.is_none() {
            return;
        }
        let connection = &self.front.connection;
        let method = self.method.spec().log_name();
        let user = cut(self.front.user());
        let error = self.error.as_ref().map(Status::message);
        if let Some((kind, error)) = kind.zip(error) {
            let request = RequestFacts { method, user: &user, ..RequestFacts::default() };
            let error = subject.map_or_else(|| error.to_owned(), |it| format!("{it}: {error}"));
            connection.activity.record_refusal(kind, request, &error);
        }
        let subject = subject.map(String::as_str);
        connection.audit(AuditLine { method, user: &user, subject, error, is_refused });
    }
}

fn cut(text: &str) -> String {
    text.chars().take(TOLD_CHARS_MAX).collect()
}
