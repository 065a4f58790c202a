//! The changes by which `--initial-auth` turns authentication on, in every mode of consensus.
//!
//! A member adds the user `root`, without a password, and enables authentication, on the server's
//! own authority. Any member may take the next step. A restored cluster is a new one, whatever
//! users its backup had. One that has served is left alone once its users were changed otherwise,
//! or authentication was disabled.

use quorate_etcd_kv::auth::{AuthChange, AuthStore};

/// The warning of a member that has no change due, and will serve without authentication.
pub const INITIAL_AUTH_IS_OFF: &str = "authentication is off in spite of --initial-auth, since the \
    users were changed: run `quorate ctl auth enable`";

/// The change that must be applied before a member serves. `auth` must have all that was committed
/// when the member started. `has_served` says whether any member has served clients.
pub fn next_initial_change(auth: &AuthStore, has_served: bool) -> Option<AuthChange> {
    let change = auth.next_to_enable()?;
    // The revision counts every change of users and roles, and `auth disable`, from 1.
    let untouched_revision = if let AuthChange::UserAdd(_) = change {
        1
    } else if let AuthChange::UserGrantRole(_) = change {
        2
    } else {
        3
    };
    (!has_served || auth.revision() == untouched_revision).then_some(change)
}
