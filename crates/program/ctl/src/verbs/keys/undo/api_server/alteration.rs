//! Finds out whether an object is stored as it is sent.

use bytes::Bytes;
use hyper::Method;
use quorate_undo::kubernetes::{Manifest, has_version};

use super::kubectl::{Proxy, Reply};

/// The most fields that a note names.
const NAMED_FIELDS_MAX: usize = 10;

/// What an object is compared with. Only kube-apiserver can convert protobuf, and the answer to a
/// write is needed as JSON. So an object in protobuf gets a dry run of its own, in case a
/// controller changes it before it can be read back.
pub(super) struct Trial(Option<Bytes>);

impl Trial {
    /// Call it before the write. `dry_path` has the query of a dry run.
    pub(super) async fn of(proxy: &Proxy, method: Method, dry_path: &str, sent: &Manifest) -> Self {
        if !sent.is_protobuf() {
            return Self(None);
        }
        Self(proxy.call_for_protobuf(method, dry_path, sent.encode()).await)
    }

    /// A note on the fields that differ, if the write has got `reply`; empty for none. `stored_at` is
    /// the object's path, unless the write was a dry run, which a webhook may treat differently.
    pub(super) async fn alterations(
        self,
        proxy: &Proxy,
        stored_at: Option<&str>,
        sent: &Manifest,
        reply: &Reply,
    ) -> String {
        if !sent.is_protobuf() {
            return between(sent, reply);
        }
        let mut answer = self.0;
        if let Some(path) = stored_at {
            let stored = proxy.call_for_protobuf(Method::GET, path, ("application/json", vec![]));
            // A later version has the changes of controllers too.
            answer = stored.await.filter(|it| has_version(it, reply.version())).or(answer);
        }
        let answer = answer.ok_or_else(|| "its dry run has failed".to_owned());
        note(answer.and_then(|it| sent.altered_fields(&it, reply.body.get("status").is_some())))
    }
}

/// The same note for an object in JSON.
pub(super) fn between(before: &Manifest, reply: &Reply) -> String {
    note(before.altered_fields(reply.body.to_string().as_bytes(), true))
}

fn note(fields: Result<Vec<String>, String>) -> String {
    match fields {
        Ok(fields) if fields.is_empty() => String::new(),
        Ok(fields) => format!(
            "kube-apiserver CHANGES {}{}: turn off the webhook, the policy or the default that does \
             it, and undo this key again without --only-deleted",
            fields.get(..NAMED_FIELDS_MAX).unwrap_or(&fields).join(", "),
            if fields.len() > NAMED_FIELDS_MAX { " and more" } else { "" }
        ),
        Err(why) => format!("it cannot be compared with the old object, since {why}: check it"),
    }
}
