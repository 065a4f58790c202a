//! Finds out whether an endpoint may be a proxy with a namespace. A backup names its keys as the
//! members do, so through such a proxy the same name means another key.

use quorate_etcd_client::Cause;
use quorate_etcd_common::cause_tag::CauseTag;
use quorate_etcd_proto::{etcdserverpb::MemberListRequest, inspect::ClientsRequest};

use super::{channel::Channel, session::CallError};

/// The keys that an endpoint serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeyView {
    Whole,
    /// Our proxy's namespace, as [`CauseTag::Namespace`] gives it.
    Namespace(String),
    /// etcd's proxy does not tell its namespace.
    ForeignProxy,
    /// etcd, or its proxy if that lists the members as they are.
    Unknown,
}

impl KeyView {
    /// Empty if none is known.
    pub(crate) fn namespace(&self) -> &str {
        if let Self::Namespace(name) = self { name } else { "" }
    }

    /// The reason why these keys may not be those of a backup, with the way out.
    pub(crate) fn mismatch_with_backups(&self) -> Option<String> {
        let what = match self {
            Self::Namespace(_) => "a proxy with --namespace",
            Self::ForeignProxy => "a proxy, which may have a namespace",
            Self::Whole | Self::Unknown => return None,
        };
        Some(format!(
            "the endpoint is {what}, and a backup has the keys of the whole cluster: give a \
             member's --endpoints, and put the namespace before the key or the prefix"
        ))
    }
}

impl Channel {
    pub(crate) async fn key_view(&self) -> Result<KeyView, CallError> {
        // A signed request cannot be rewritten.
        if self.session.signer.is_some() {
            return Ok(KeyView::Whole);
        }
        // Every release of our proxy refuses this call in a namespace, also behind another proxy.
        let Err(error) = self.unary(&ClientsRequest { limit: 1, ..<_>::default() }).await else {
            return Ok(KeyView::Whole);
        };
        if let Some(CauseTag::Namespace(prefix)) = error.tag() {
            Ok(KeyView::Namespace(prefix))
        } else if error.cause == Cause::Unimplemented {
            // etcd's proxy lists itself, without an id.
            let list = self.unary(&MemberListRequest::default()).await?;
            let has_ids = list.members.iter().any(|it| it.id != 0);
            Ok(if has_ids { KeyView::Unknown } else { KeyView::ForeignProxy })
        } else if error.is_transient || error.cause == Cause::Deadline {
            Err(error)
        } else {
            // A member has answered, if only to deny it.
            Ok(KeyView::Whole)
        }
    }
}
