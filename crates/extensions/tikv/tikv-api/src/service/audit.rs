//! The audit line of a range's deletion, which may be one request of a batch.

use quorate_rpc::{
    ClientConnection,
    activity::{AuditLine, CLIENT_GONE},
};
use quorate_tikv_txn::{KvRequest, KvResponse};

use super::permissions::shown_range;

/// It is logged when it is dropped, since the deletion may take effect after its client has gone.
pub(super) struct AuditedDeletion<'a> {
    connection: &'a ClientConnection,
    method: &'static str,
    range: String,
    error: Option<String>,
    is_refused: bool,
}

impl<'a> AuditedDeletion<'a> {
    /// `None` if the request deletes no range.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other request deletes a range")]
    pub(super) fn of(connection: &'a ClientConnection, request: &KvRequest) -> Option<Box<Self>> {
        let range = match request {
            KvRequest::DeleteRange(it) => shown_range(&it.start_key, &it.end_key),
            KvRequest::RawDeleteRange(it) => shown_range(&it.start_key, &it.end_key),
            KvRequest::UnsafeDestroyRange(it) => shown_range(&it.start_key, &it.end_key),
            _ => return None,
        };
        let method = request.method().name();
        let error = Some(CLIENT_GONE.to_owned());
        Some(Box::new(Self { connection, method, range, error, is_refused: false }))
    }

    pub(super) fn refuse(&mut self, why: &str) {
        self.error = Some(why.to_owned());
        self.is_refused = true;
    }

    /// Takes the response; `None` if the outcome is unknown.
    pub(super) fn end(&mut self, response: Option<&KvResponse>) {
        let region_error = response.and_then(KvResponse::region_error);
        let error = match (region_error, response) {
            (Some(error), _) => &error.message,
            (None, Some(KvResponse::DeleteRange(it))) => &it.error,
            (None, Some(KvResponse::RawDeleteRange(it))) => &it.error,
            (None, Some(KvResponse::UnsafeDestroyRange(it))) => &it.error,
            _ => "the outcome is unknown",
        };
        self.error = (region_error.is_some() || !error.is_empty()).then(|| error.to_owned());
    }
}

impl Drop for AuditedDeletion<'_> {
    fn drop(&mut self) {
        self.connection.audit(AuditLine {
            method: self.method,
            user: &self.connection.activity.common_name,
            subject: Some(&self.range),
            error: self.error.as_deref(),
            is_refused: self.is_refused,
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_calls::Audit;
    use quorate_rpc::{ClientInfo, ClientTransport};
    use quorate_tikv_txn::KvMethod;

    use super::{super::permissions::rules, *};

    #[test]
    fn every_method_that_declares_an_audit_has_a_line() {
        let connection = Arc::new(ClientTransport::default()).connect(ClientInfo::default());
        for method in KvMethod::ALL {
            let line =
                AuditedDeletion::of(&connection, &method.decode(bytes::Bytes::new()).unwrap());
            assert_eq!(line.is_some(), rules(*method).audit != Audit::Never, "{method:?}");
            assert_eq!(line.is_some(), method.name().ends_with("Range"), "{method:?}");
        }
    }
}
