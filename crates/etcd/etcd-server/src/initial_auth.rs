//! `--initial-auth`: protects a cluster before it serves its first client.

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
    next_initial_change(&shared.config, reader.auth(), has_served).map(Command::from)
}

/// The command that protects TiKV's API, if the flag has just turned authentication on in a cluster
/// with regions. It cannot come earlier, since the flag's steps count the auth revisions.
pub(crate) fn due_for_tikv(shared: &Shared) -> Option<Command> {
    let reader = shared.state.reader.load();
    let is_possible = reader.auth().is_enabled() && reader.auth().tenants().is_in_force();
    (is_possible && reader.lacks_tikv_auth_choice().unwrap_or(true)).then(tikv_enforcement)
}

/// The command that turns `tikv-auth` on, on the server's own authority.
pub(crate) fn tikv_enforcement() -> Command {
    Command::By(Caller::certified(ROOT), Box::new(AuthChange::TikvAuth(true).into()))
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
