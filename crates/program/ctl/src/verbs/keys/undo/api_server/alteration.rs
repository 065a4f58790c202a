//! Finds out whether an object is stored as it is sent.

use bytes::Bytes;
use hyper::Method;
use quorate_undo::kubernetes::Manifest;

use super::kubectl::{Proxy, Reply};

/// The most fields that a note names.
const NAMED_FIELDS_MAX: usize = 10;

/// What an object is compared with. Only kube-apiserver can convert protobuf, and the answer to a
/// write is needed as JSON. So an object in protobuf gets a dry run of its own.
pub(super) struct Trial(Option<Bytes>);

impl Trial {
    /// Call it before the write. `dry_path` has the query of a dry run.
    pub(super) async fn of(proxy: &Proxy, method: Method, dry_path: &str, sent: &Manifest) -> Self {
        if !sent.is_protobuf() {
            return Self(None);
        }
        Self(proxy.call_for_protobuf(method, dry_path, sent.encode()).await)
    }

    /// A note on the fields that differ, if the write has got `reply`; empty for none.
    pub(super) fn alterations(self, sent: &Manifest, reply: &Reply) -> String {
        let answer = if sent.is_protobuf() { self.0 } else { Some(reply.body.to_string().into()) };
        let answer = answer.ok_or_else(|| "its dry run has failed".to_owned());
        let has_status = reply.body.get("status").is_some();
        match answer.and_then(|it| sent.altered_fields(&it, has_status)) {
            Ok(fields) if fields.is_empty() => String::new(),
            Ok(fields) => format!(
                "kube-apiserver CHANGES {}{}: if a webhook does that, turn it off, and undo this \
                 key again without --only-deleted",
                fields.get(..NAMED_FIELDS_MAX).unwrap_or(&fields).join(", "),
                if fields.len() > NAMED_FIELDS_MAX { " and more" } else { "" }
            ),
            Err(why) => format!("it cannot be compared with the old object, since {why}: check it"),
        }
    }
}
