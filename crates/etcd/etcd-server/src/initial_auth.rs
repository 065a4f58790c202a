//! `--initial-auth`: turns authentication on before a cluster serves its first client.
//!
//! A member adds the user `root`, without a password, and enables authentication, on the server's
//! own authority. Any member may take the next step. A restored cluster is a new one, whatever users
//! its backup had. One that has served is left alone once its users were changed otherwise, or
//! authentication was disabled.

use quorate_etcd_kv::auth::{AuthChange, AuthStore};

use crate::{members, shared::Shared};

/// The change that must be applied before this member serves. It must have caught up.
pub(crate) fn due(shared: &Shared) -> Option<AuthChange> {
    if !is_asked(shared) {
        return None;
    }
    // A member publishes its client URLs only once no change is due.
    let has_served = members::list(shared).iter().any(|member| !member.client_ur_ls.is_empty());
    next_change(shared.state.reader.load().auth(), has_served)
}

/// Warns if a member that has no change due will serve without authentication.
pub(crate) fn warn_if_off(shared: &Shared) {
    if is_asked(shared) && !shared.state.reader.load().auth().is_enabled() {
        tracing::warn!(
            "authentication is off in spite of --initial-auth, since the users were changed: run \
             `quorate ctl auth enable`"
        );
    }
}

/// A witness has no users.
fn is_asked(shared: &Shared) -> bool {
    shared.config.has_initial_auth && !shared.host.identity.me.is_witness()
}

/// The revision counts every change of users and roles, and `auth disable`, from 1.
fn next_change(auth: &AuthStore, has_served: bool) -> Option<AuthChange> {
    let change = auth.next_to_enable()?;
    let untouched_revision = if let AuthChange::UserAdd(_) = change {
        1
    } else if let AuthChange::UserGrantRole(_) = change {
        2
    } else {
        3
    };
    (!has_served || auth.revision() == untouched_revision).then_some(change)
}
