//! Keeps a cluster with authentication and stores from having TiKV's API open by default.
//!
//! The design is in `crates/etcd/etcd-kv/src/auth/tikv_auth.rs`.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::{FEATURE_LEVEL_TIKV_AUTH, ReadError};
use quorate_raft::NodeId;

use crate::{
    members,
    messages::{Answer, Call},
    peer_calls::dispatch::{TIKV_STRANGERS, call_once},
    shared::Shared,
};

/// Refuses a rise to `wanted` that would turn `tikv-auth` on under a cluster's clients. The member
/// must have caught up, and all members must support that level.
pub(crate) async fn check_choice(shared: &Arc<Shared>, wanted: u32) -> Result<(), ServerError> {
    // The reader pins its state's files, so it ends before the members are asked.
    let auth = {
        let reader = shared.state.reader.load();
        let turns_on = wanted >= FEATURE_LEVEL_TIKV_AUTH.into()
            && reader.feature_level()? < FEATURE_LEVEL_TIKV_AUTH
            && reader.auth().is_enabled()
            && reader.lacks_tikv_auth_choice().map_err(ReadError::from)?;
        if !turns_on {
            return Ok(());
        }
        Arc::clone(reader.auth())
    };
    let clients = auth.clients_stopped_by_tikv_auth(&ask_strangers(shared).await);
    let first = if auth.tenants().is_in_force() {
        String::new()
    } else {
        format!("Run `quorate ctl upgrade finalize {}` first. ", FEATURE_LEVEL_TIKV_AUTH - 1)
    };
    let why = format!(
        "it turns tikv-auth on, which would stop these clients of TiKV's API: {clients}. {first}\
         Choose, and finalize again: grant the clients their keys with `quorate ctl role \
         grant-permission --tikv` and run `quorate ctl settings set tikv-auth on`, or leave all \
         keys open to them with `quorate ctl settings set tikv-auth off`"
    );
    Err(ServerError::LevelRefused(wanted, why))
}

/// A member that does not answer adds no name, and the refusal stands without it.
async fn ask_strangers(shared: &Arc<Shared>) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for member in members::list(shared) {
        let call = Call::Question(Bytes::from_static(TIKV_STRANGERS));
        let answer = call_once(shared, NodeId(member.id), call, shared.config.election_timeout);
        if let Some(Answer::Inspected(lines)) = answer.await {
            names.extend(String::from_utf8_lossy(&lines).lines().map(str::to_owned));
        }
    }
    names
}
