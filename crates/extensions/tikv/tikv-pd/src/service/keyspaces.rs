//! Keyspaces, for gRPC and for HTTP.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use quorate_rpc::Status;
use quorate_tikv_placement::{
    KeyspaceRecord, KeyspaceStatus, PlacementCommand, PlacementQuery, PlacementReply,
};
use quorate_tikv_proto::{
    keyspacepb::{self, KeyspaceMeta, KeyspaceState},
    pdpb::{ErrorType, ResponseHeader},
};

use super::{checked, failed};
use crate::{
    PdError,
    agent::{Core, unexpected_reply},
};

/// PD's text, which the Go client matches.
pub(super) const NOT_FOUND: &str = "keyspace does not exist";

fn metas(reply: PlacementReply) -> Result<Vec<KeyspaceMeta>, PdError> {
    let PlacementReply::Keyspaces(keyspaces) = reply else { return Err(unexpected_reply()) };
    Ok(keyspaces.into_iter().map(keyspace_meta).collect())
}

/// A keyspace as PD's clients see it.
pub fn keyspace_meta(keyspace: KeyspaceRecord) -> KeyspaceMeta {
    KeyspaceMeta {
        id: keyspace.id,
        name: keyspace.name,
        state: i32::from(match keyspace.status {
            KeyspaceStatus::Enabled => KeyspaceState::Enabled,
            KeyspaceStatus::Disabled => KeyspaceState::Disabled,
            KeyspaceStatus::Archived => KeyspaceState::Archived,
            KeyspaceStatus::Tombstone => KeyspaceState::Tombstone,
        }),
        created_at: keyspace.created_s.cast_signed(),
        state_changed_at: keyspace.changed_s.cast_signed(),
        config: keyspace.config.into_iter().collect(),
    }
}

pub(super) async fn load(core: &Arc<Core>, name: String) -> Result<Option<KeyspaceMeta>, PdError> {
    Ok(metas(core.read(PlacementQuery::Keyspace(name)).await?)?.pop())
}

pub(super) async fn list(
    core: &Arc<Core>,
    start: u32,
    limit: u32,
) -> Result<Vec<KeyspaceMeta>, PdError> {
    metas(core.read(PlacementQuery::Keyspaces { start, limit }).await?)
}

/// Makes a keyspace and splits at its bounds. It is usable even if the split fails.
pub(super) async fn create(
    core: &Arc<Core>,
    name: String,
    config: BTreeMap<String, String>,
) -> Result<KeyspaceMeta, PdError> {
    let command = PlacementCommand::CreateKeyspace { name, config, now_s: core.unix_seconds() };
    let keyspace = metas(core.write(command).await?)?.pop().ok_or_else(unexpected_reply)?;
    let bounds = quorate_tikv_txn::keyspace_boundaries(keyspace.id).map(Bytes::from);
    if let Err(error) = core.split(&bounds).await {
        tracing::warn!(keyspace.name, %error, "a new keyspace has no regions of its own");
    }
    Ok(keyspace)
}

pub(super) async fn set_state(
    core: &Arc<Core>,
    id: u32,
    state: KeyspaceState,
) -> Result<Option<KeyspaceMeta>, PdError> {
    let status = match state {
        KeyspaceState::Enabled => KeyspaceStatus::Enabled,
        KeyspaceState::Disabled => KeyspaceStatus::Disabled,
        KeyspaceState::Archived => KeyspaceStatus::Archived,
        KeyspaceState::Tombstone => KeyspaceStatus::Tombstone,
    };
    let command = PlacementCommand::SetKeyspaceStatus { id, status, now_s: core.unix_seconds() };
    Ok(metas(core.write(command).await?)?.pop())
}

fn not_found(core: &Core) -> ResponseHeader {
    failed(core, ErrorType::EntryNotFound, NOT_FOUND.into())
}

pub(crate) async fn load_keyspace(
    core: &Arc<Core>,
    request: keyspacepb::LoadKeyspaceRequest,
) -> Result<keyspacepb::LoadKeyspaceResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    let keyspace = load(core, request.name).await?;
    let header = if keyspace.is_some() { header } else { Some(not_found(core)) };
    Ok(keyspacepb::LoadKeyspaceResponse { header, keyspace })
}

pub(crate) async fn get_all_keyspaces(
    core: &Arc<Core>,
    request: keyspacepb::GetAllKeyspacesRequest,
) -> Result<keyspacepb::GetAllKeyspacesResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    let keyspaces = list(core, request.start_id, request.limit).await?;
    Ok(keyspacepb::GetAllKeyspacesResponse { header, keyspaces })
}

pub(crate) async fn update_keyspace_state(
    core: &Arc<Core>,
    request: keyspacepb::UpdateKeyspaceStateRequest,
) -> Result<keyspacepb::UpdateKeyspaceStateResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    let unknown =
        |_| Status::invalid_argument(format!("{} is not a keyspace state", request.state));
    let keyspace = set_state(core, request.id, request.state.try_into().map_err(unknown)?).await?;
    let header = if keyspace.is_some() { header } else { Some(not_found(core)) };
    Ok(keyspacepb::UpdateKeyspaceStateResponse { header, keyspace })
}
