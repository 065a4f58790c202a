//! Turns authentication on in a cluster that has never had it.

use std::sync::Arc;

use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::auth::{AuthChange, AuthStore, ROOT};
use quorate_etcd_proto::{
    authpb::{User, UserAddOptions},
    etcdserverpb::AuthUserGrantRoleRequest,
};
use quorate_host::{
    Waiter,
    oneshot::{Slot, Wait},
};
use quorate_node::Scope;

use super::Handle;
use crate::shared::reply;

impl Handle {
    /// Adds the user `root`, without a password, and enables authentication, on the server's own
    /// authority. Any member may call it, also after another has done a part. Returns whether
    /// authentication is on: a cluster whose users were changed otherwise, or in which it was
    /// disabled, is left alone.
    ///
    /// # Errors
    /// Those of a proposal. The call can be repeated.
    pub async fn enable_initial_auth(&self) -> Result<bool, ServerError> {
        let next = || next_change(self.0.state.reader.load().auth());
        while let Some(change) = next() {
            let slot = Slot::here();
            let waiter = Waiter::Task(Arc::clone(&slot));
            self.0.propose(&change.clone().into(), Scope::Anywhere, Some(waiter));
            let outcome = reply(Wait(slot).await);
            // Otherwise another member was quicker, and the refusal does not matter.
            if next().is_some_and(|next| next == change) {
                outcome?;
            }
        }
        Ok(self.0.state.reader.load().auth().is_enabled())
    }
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
