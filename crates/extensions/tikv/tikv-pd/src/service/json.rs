//! PD's JSON shapes, and its ways to write a key.

use std::time::Duration;

use bytes::Bytes;
use quorate_tikv_placement::StoreStage;
use quorate_tikv_proto::{hex, keyspacepb::KeyspaceMeta, metapb::PeerRole, pdpb::Member};
use quorate_tikv_region::ReplicaId;
use serde_json::{Value, json};

use super::meta::{role, store_meta};
use crate::{
    PdError,
    agent::{Route, StoreView},
};

/// PD's `approximate_size` is in MiB and at least 1, so `approximate_bytes` is added.
pub(super) fn region(route: &Route, stores: &[StoreView]) -> Value {
    let region = &route.region;
    let peer = |replica: ReplicaId| {
        let role = role(region, replica);
        json!({
            "id": replica.0,
            "store_id": replica.store().0,
            "role": i32::from(role),
            "role_name": role.as_str_name(),
            "is_learner": role == PeerRole::Learner,
        })
    };
    let down = |replica: ReplicaId| {
        let time = stores.iter().find(|store| store.info.id == replica.store())?.down_for?;
        Some(json!({ "peer": peer(replica), "down_seconds": time.as_secs() }))
    };
    json!({
        "id": region.id.0,
        "start_key": hex::encode(&region.start),
        "end_key": hex::encode(&region.end),
        "epoch": { "conf_ver": region.epoch.conf_version, "version": region.epoch.version },
        "peers": region.replicas().map(peer).collect::<Vec<_>>(),
        "leader": route.leader.map_or_else(|| json!({}), peer),
        "down_peers": region.replicas().filter_map(down).collect::<Vec<_>>(),
        "approximate_size": route.size.map_or(0, |(bytes, _)| bytes.div_ceil(1 << 20).max(1)),
        "approximate_bytes": route.size.map_or(0, |(bytes, _)| bytes),
        "approximate_keys": route.size.map_or(0, |(_, keys)| keys),
    })
}

/// A store is `Down` once its replicas are being replaced.
pub(super) fn state_name(store: &StoreView, replace_delay: Duration) -> &'static str {
    match store.down_for {
        _ if store.is_tombstone() => "Tombstone",
        _ if store.stage == StoreStage::Draining => "Offline",
        Some(time) if time >= replace_delay => "Down",
        Some(_) => "Disconnected",
        None => "Up",
    }
}

/// The capacity is what the store uses and may still use.
pub(super) fn store(store: &StoreView, replace_delay: Duration) -> Value {
    let meta = store_meta(store);
    let free_bytes = store.free_bytes.unwrap_or(0);
    let labels = meta.labels.iter().map(|it| json!({ "key": it.key, "value": it.value }));
    json!({
        "store": {
            "id": meta.id,
            "name": store.info.name,
            "address": meta.address,
            "status_address": meta.status_address,
            "state": meta.state,
            "node_state": meta.node_state,
            "state_name": state_name(store, replace_delay),
            "version": meta.version,
            "labels": labels.collect::<Vec<_>>(),
        },
        "status": {
            "leader_count": store.counts.leaders,
            "region_count": store.counts.voters,
            "used_size": format!("{}B", store.engine_bytes),
            "available": format!("{free_bytes}B"),
            "capacity": format!("{}B", store.engine_bytes.saturating_add(free_bytes)),
            "is_evicted": store.is_evicted(),
        },
    })
}

pub(super) fn member(member: &Member) -> Value {
    json!({
        "name": member.name,
        "member_id": member.member_id,
        "peer_urls": member.peer_urls,
        "client_urls": member.client_urls,
        "binary_version": member.binary_version,
    })
}

pub(super) fn keyspace(keyspace: &KeyspaceMeta) -> Value {
    json!({
        "id": keyspace.id,
        "name": keyspace.name,
        "state": keyspace.state().as_str_name(),
        "created_at": keyspace.created_at,
        "state_changed_at": keyspace.state_changed_at,
        "config": keyspace.config,
    })
}

pub(super) fn from_hex(text: &str) -> Result<Bytes, PdError> {
    let key = hex::decode(text).map(Bytes::from);
    key.ok_or_else(|| PdError::Invalid(format!("the key {text:?} is not hexadecimal")))
}

/// A key in a URL, as Go's `url.QueryEscape` writes it.
pub(super) fn from_escaped(text: &str) -> Result<Bytes, PdError> {
    let mut rest = text.bytes();
    let key = std::iter::from_fn(|| {
        Some(match rest.next()? {
            b'%' => hex::next_byte(&mut rest),
            b'+' => Some(b' '),
            byte => Some(byte),
        })
    });
    let key: Option<Bytes> = key.collect();
    key.ok_or_else(|| PdError::Invalid(format!("the key {text:?} has a broken % escape")))
}
