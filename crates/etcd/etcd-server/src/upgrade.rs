//! Lists the builds of members and joined stores, and raises the feature level. Reasons:
//! `docs/decisions/0031-the-operator-raises-the-feature-level.md`.

use std::sync::Arc;

use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::{COMMAND_VERSION, Command, FEATURE_LEVEL_FIRST, FEATURE_LEVEL_STORES};
use quorate_etcd_proto::inspect::MemberBuild;
use quorate_host::{
    Waiter,
    oneshot::{Slot, Wait},
};
use quorate_node::Scope;
use quorate_raft::NodeId;

use crate::members;
use crate::peer_calls::inspection;
use crate::shared::{Shared, reply};

/// The members, and then the joined stores.
pub(crate) async fn builds(shared: &Arc<Shared>) -> Vec<MemberBuild> {
    let mut builds = member_builds(shared).await;
    builds.extend(store_builds(shared).unwrap_or_default());
    builds
}

/// The joined stores that have files, with what their handshakes said. One that has no files yet is
/// refused at its next question if its build is too old.
fn store_builds(shared: &Shared) -> Result<Vec<MemberBuild>, ServerError> {
    let table = shared.state.reader.load().store_table()?.unwrap_or_default();
    let levels = shared.joined_levels.lock();
    let joined = table.stores.iter().filter(|row| row.member == 0 && row.is_created);
    let builds = joined.map(|row| MemberBuild {
        id: row.id.into(),
        name: format!("store-{}", row.id),
        build: "a joined store".to_owned(),
        feature_level_max: levels.get(&row.id).copied().unwrap_or(0).into(),
    });
    Ok(builds.collect())
}

/// Asks one member after the other, learners and witnesses too.
async fn member_builds(shared: &Arc<Shared>) -> Vec<MemberBuild> {
    let mut builds = Vec::new();
    for member in members::list(shared) {
        let (build, feature_level_max) =
            build_of(shared, NodeId(member.id)).await.unwrap_or_default();
        builds.push(MemberBuild { id: member.id, name: member.name, build, feature_level_max });
    }
    builds
}

async fn build_of(shared: &Arc<Shared>, member: NodeId) -> Option<(String, u32)> {
    if member == shared.host.identity.me {
        return Some((shared.config.build.clone(), COMMAND_VERSION.into()));
    }
    let told = inspection::ask(shared, member, shared.config.election_timeout).await?;
    Some((told.build, told.feature_level_max.max(FEATURE_LEVEL_FIRST.into())))
}

/// Raises the level if every member and joined store confirms now that it supports it: one that is
/// down may be returning to an earlier build. `authorize` runs after the members have answered,
/// since the log entry names no caller.
pub(crate) async fn raise_level(
    shared: &Arc<Shared>,
    wanted: u32,
    authorize: impl Future<Output = Result<(), ServerError>>,
) -> Result<(), ServerError> {
    let level = shared.state.reader.load().feature_level()?;
    if wanted < level.into() {
        let why = format!("the cluster is at level {level}, and a level is never lowered");
        return Err(ServerError::LevelRefused(wanted, why));
    }
    if let Some(why) = member_builds(shared).await.iter().find_map(|it| obstacle(it, wanted)) {
        return Err(ServerError::LevelRefused(wanted, why));
    }
    authorize.await?;
    // Every build that can join supports the stores' first level.
    if wanted > level.max(FEATURE_LEVEL_STORES).into()
        && let Some(why) = store_builds(shared)?.iter().find_map(|it| store_obstacle(it, wanted))
    {
        return Err(ServerError::LevelRefused(wanted, why));
    }
    Box::pin(crate::tikv_auth::check_choice(shared, wanted)).await?;
    for next in (level + 1..=COMMAND_VERSION).take_while(|next| u32::from(*next) <= wanted) {
        let slot = Slot::here();
        let waiter = Waiter::Task(Arc::clone(&slot));
        shared.propose(&Command::RaiseLevel(next), Scope::Anywhere, Some(waiter));
        reply(Wait(slot).await)?;
    }
    Ok(())
}

fn obstacle(member: &MemberBuild, wanted: u32) -> Option<String> {
    let who = format!("member {} ({:x})", member.name, member.id);
    match member.feature_level_max {
        0 => Some(format!("{who} does not answer: start it, or remove it")),
        most if most < wanted => {
            Some(format!("{who} supports level {most} at most: upgrade it first"))
        }
        _ => None,
    }
}

fn store_obstacle(store: &MemberBuild, wanted: u32) -> Option<String> {
    let id = store.id;
    match store.feature_level_max {
        0 => Some(format!(
            "joined store {id} is not connected to this member: start it, remove it, or ask a \
             member that runs --tikv"
        )),
        most if most < wanted => {
            Some(format!("joined store {id} supports level {most} at most: upgrade it first"))
        }
        _ => None,
    }
}
