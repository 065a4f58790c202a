//! Finds out whether an endpoint may be a proxy with a namespace. A backup names its keys as the
//! members do, so through such a proxy the same name means another key.

use quorate_etcd_client::Cause;
use quorate_etcd_proto::{etcdserverpb::MemberListRequest, inspect::ClientsRequest};

use super::{channel::Channel, session::CallError};

impl Channel {
    /// The reason why this endpoint's keys may not be those of a backup, with the way out.
    pub(crate) async fn mismatch_with_backups(&self) -> Result<Option<String>, CallError> {
        // A signed request cannot be rewritten.
        if self.session.signer.is_some() {
            return Ok(None);
        }
        // Every release of our proxy refuses this call in a namespace, also behind another proxy.
        let what = match self.unary(&ClientsRequest { limit: 1, ..<_>::default() }).await {
            Err(error) if error.text.contains("--namespace") => "a proxy with --namespace",
            Err(error) if error.cause == Cause::Unimplemented => {
                // etcd's proxy lists itself, without an id.
                let list = self.unary(&MemberListRequest::default()).await?;
                if list.members.iter().any(|it| it.id != 0) {
                    return Ok(None);
                }
                "a proxy, which may have a namespace"
            }
            Err(error) if error.is_transient || error.cause == Cause::Deadline => {
                return Err(error);
            }
            // A member has answered, if only to deny it.
            Ok(_) | Err(_) => return Ok(None),
        };
        let text = format!(
            "the endpoint is {what}, and a backup has the keys of the whole cluster: give a \
             member's --endpoints, and put the namespace before the key or the prefix"
        );
        Ok(Some(text))
    }
}
