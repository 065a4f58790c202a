//! The changes by which `--initial-auth` turns authentication on, in every mode of consensus.
//!
//! A member adds the user `root`, without a password, and enables authentication, on the server's
//! own authority. Any member may take the next step. A restored cluster is a new one, whatever
//! users its backup had. One that has served is left alone once its users were changed otherwise,
//! or authentication was disabled.
//!
//! `ETCD_ROOT_PASSWORD` takes the same steps with a password, but only before any member has
//! served: a running cluster's clients may have no credentials. There the member refuses to start.

use quorate_etcd_kv::auth::{AuthChange, AuthStore};

use crate::ServerConfig;

/// The warning of a member that has no change due, and will serve without authentication.
pub const INITIAL_AUTH_IS_OFF: &str = "authentication is off in spite of --initial-auth, since the \
    users were changed: run `quorate ctl auth enable`";

/// The change that must be applied before a member serves. `auth` must have all that was committed
/// when the member started. `has_served` says whether any member has served clients.
pub fn next_initial_change(
    config: &ServerConfig,
    auth: &AuthStore,
    has_served: bool,
) -> Option<AuthChange> {
    let root_hash = config.auth.requirement.as_ref().and_then(|it| it.root_hash.as_ref());
    let is_asked = config.has_initial_auth || (root_hash.is_some() && !has_served);
    let mut change = auth.next_to_enable().filter(|_| is_asked)?;
    if let (AuthChange::UserAdd(root), Some(hash)) = (&mut change, root_hash) {
        root.password = hash.clone();
        root.options.get_or_insert_default().no_password = false;
    }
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

/// Whether a setting asks the member to look at authentication before it serves.
pub fn asks_for_auth(config: &ServerConfig) -> bool {
    config.has_initial_auth || config.auth.requirement.is_some()
}

/// The reason why a member that has no change due must stop instead of serving.
pub fn unmet_auth_requirement(config: &ServerConfig, auth: &AuthStore) -> Option<String> {
    let variable = config.auth.requirement.as_ref().filter(|_| !auth.is_enabled())?.variable;
    Some(format!(
        "{variable} asks for authentication, which is off in this cluster: start without that \
         variable, add the user and role `root`, and run `quorate ctl auth enable`. Only a new \
         cluster gets them from ETCD_ROOT_PASSWORD"
    ))
}
