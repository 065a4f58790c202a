//! `--initial-auth` and `--initial-tikv-auth`: protect a cluster before it serves its first client.
//!
//! TiKV's setting needs a feature level that a new cluster reaches only once all its initial
//! members have connected. If a member has served before that, the member that raises the level
//! makes the change. An existing or restored cluster never gets it from the flag.

use quorate_etcd_kv::{
    Command,
    auth::{AuthChange, Caller, ROOT},
};
use quorate_etcd_member::{
    INITIAL_AUTH_IS_OFF, asks_for_auth, next_initial_change, unmet_auth_requirement,
};

use crate::{members, shared::Shared};

/// The command that must be applied before this member serves. It must have caught up.
pub(crate) fn due(shared: &Shared) -> Option<Command> {
    if !is_asked(shared) {
        return None;
    }
    // A member publishes its client URLs only once no change is due.
    let has_served = members::list(shared).iter().any(|member| !member.client_ur_ls.is_empty());
    let reader = shared.state.reader.load();
    let is_new = !has_served && reader.revision() == 1;
    let change = next_initial_change(&shared.config, reader.auth(), has_served).map(Command::from);
    change.or_else(|| due_for_tikv(shared).filter(|_| is_new))
}

/// The command that protects TiKV's API, for a cluster that the caller knows to be new.
pub(crate) fn due_for_tikv(shared: &Shared) -> Option<Command> {
    let reader = shared.state.reader.load();
    let tenants = reader.auth().tenants();
    // Authentication comes first, since its steps count the revisions.
    let is_possible = reader.auth().is_enabled() && tenants.is_in_force();
    (shared.config.has_initial_tikv_auth && is_possible && !tenants.tikv_auth())
        .then(|| Command::By(Caller::certified(ROOT), Box::new(AuthChange::TikvAuth(true).into())))
}

/// The reason why this member, which has caught up, will not begin to serve.
pub(crate) fn refusal(shared: &Shared) -> Option<String> {
    let readiness = &shared.readiness;
    let is_starting = is_asked(shared) && !readiness.serves() && readiness.has_caught_up();
    if !is_starting || due(shared).is_some() {
        return None;
    }
    unmet_auth_requirement(&shared.config, shared.state.reader.load().auth())
}

/// Warns if a member that has no change due will serve without authentication.
pub(crate) fn warn_if_off(shared: &Shared) {
    if is_asked(shared) && !shared.state.reader.load().auth().is_enabled() {
        tracing::warn!("{INITIAL_AUTH_IS_OFF}");
    }
}

/// A witness has no users.
fn is_asked(shared: &Shared) -> bool {
    asks_for_auth(&shared.config) && !shared.host.identity.me.is_witness()
}
