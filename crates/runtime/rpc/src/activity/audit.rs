//! The lines of the audit log, which all services write alike.

use crate::ClientConnection;

/// The error of a call that was dropped before its end.
pub const CLIENT_GONE: &str = "the client has gone; the outcome is unknown";

/// An audited call that has ended. The service bounds the length of each text.
#[derive(Clone, Copy, Debug)]
pub struct AuditLine<'a> {
    /// The name of its method or route.
    pub method: &'a str,
    /// Empty if the call names none.
    pub user: &'a str,
    /// The change that it asked for.
    pub subject: Option<&'a str>,
    /// `None`: it succeeded.
    pub error: Option<&'a str>,
    /// Any client can cause a refusal, so those lines are rate-limited.
    pub is_refused: bool,
}

impl ClientConnection {
    /// Logs a call of this connection.
    pub fn audit(&self, line: AuditLine<'_>) {
        let AuditLine { method, user, subject, error, is_refused } = line;
        let common_name = &*self.activity.common_name;
        let remote = self.info.remote.map(tracing::field::display);
        if !is_refused {
            tracing::info!(method, user, common_name, remote, subject, error, "audit");
        } else if let Some(left_out) = self.admit_refusal_line(user) {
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
