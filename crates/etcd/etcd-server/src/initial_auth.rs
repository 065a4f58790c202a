//! `--initial-auth`: turns authentication on in a cluster that has never had it.
//!
//! A member adds the user `root`, without a password, and enables authentication, on the server's
//! own authority. Any member may take the next step. A cluster whose users were changed otherwise,
//! or in which authentication was disabled, is left alone.

use quorate_etcd_kv::auth::{AuthChange, AuthStore, ROOT};
use quorate_etcd_proto::{
    authpb::{User, UserAddOptions},
    etcdserverpb::AuthUserGrantRoleRequest,
};

use crate::shared::Shared;

/// The change that must be applied before this member serves. It must have caught up.
pub(crate) fn due(shared: &Shared) -> Option<AuthChange> {
    is_asked(shared).then(|| next_change(shared.state.reader.load().auth())).flatten()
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
fn next_change(auth: &AuthStore) -> Option<AuthChange> {
    let roles = auth.user(ROOT).map(|root| root.roles.as_slice());
    match (auth.revision(), roles) {
        _ if auth.is_enabled() => None,
        (1, None) => Some(AuthChange::UserAdd(User {
            name: ROOT.into(),
            options: Some(UserAddOptions { no_password: true }),
            ..User::default()
        })),
        (2, Some([])) => Some(AuthChange::UserGrantRole(AuthUserGrantRoleRequest {
            user: ROOT.into(),
            role: ROOT.into(),
        })),
        (3, Some([role])) if role == ROOT => Some(AuthChange::Enable(true)),
        _ => None,
    }
}
