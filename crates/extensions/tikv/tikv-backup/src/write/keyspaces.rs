//! Creates the source's keyspaces with the same ids, because the ids are part of the keys.
//!
//! Quorate gives ids in order. PD may skip some; each of those becomes a tombstone.

use std::collections::BTreeMap;

use quorate_tikv_proto::keyspacepb::{KeyspaceMeta, KeyspaceState, UpdateKeyspaceStateRequest};

use crate::{ClusterClient, Error, client::POLICY, error::Result, record::KEYSPACE_ID_MAX};

/// Fails unless a cluster with the `existing` keyspaces can come to have the `wanted` ones.
pub(super) fn check(
    existing: &BTreeMap<u32, String>,
    wanted: &BTreeMap<u32, String>,
) -> Result<()> {
    if let Some((id, name)) = wanted.last_key_value().filter(|(id, _)| **id > KEYSPACE_ID_MAX) {
        let why =
            format!("keyspace {name:?} has id {id}, above Quorate's limit of {KEYSPACE_ID_MAX}");
        return Err(Error::Refused(why));
    }
    let is_wanted = |id: &u32, name: &String| match wanted.get(id) {
        Some(wanted) => wanted == name,
        None => *name == placeholder(*id).name,
    };
    let other = existing.iter().find(|(id, name)| **id != 0 && !is_wanted(id, name));
    other.map_or(Ok(()), |(id, name)| Err(conflict(*id, name)))
}

/// Creates `keyspaces`, which ascend. The default one, 0, is in every cluster.
pub(super) async fn create_all(client: &ClusterClient, keyspaces: Vec<KeyspaceMeta>) -> Result<()> {
    let mut next_id = 1;
    for keyspace in keyspaces.iter().filter(|keyspace| keyspace.id != 0) {
        for id in next_id..keyspace.id {
            create(client, &placeholder(id)).await?;
        }
        create(client, keyspace).await?;
        next_id = keyspace.id + 1;
    }
    Ok(())
}

async fn create(client: &ClusterClient, wanted: &KeyspaceMeta) -> Result<()> {
    let mut backoff = POLICY.backoff();
    let found = loop {
        if let Some(found) = client.keyspaces(wanted.id).await?.into_iter().flatten().next() {
            break found;
        }
        if let Err(error) = client.create_keyspace(wanted).await {
            backoff.after(error).await?;
        }
    };
    if (found.id, &found.name) != (wanted.id, &wanted.name) {
        return Err(conflict(found.id, &found.name));
    }
    for state in steps(found.state(), wanted.state()) {
        let request =
            UpdateKeyspaceStateRequest { header: client.pd().header(), id: wanted.id, state };
        client.pd().call::<()>("/keyspacepb.Keyspace/UpdateKeyspaceState", &request).await?;
    }
    Ok(())
}

/// The state changes that lead from `from` to `to`. States advance one at a time; PD refuses a step
/// back that it does not allow.
fn steps(from: KeyspaceState, to: KeyspaceState) -> Vec<i32> {
    let from = i32::from(from);
    let to = i32::from(to);
    if to < from { vec![to] } else { (from + 1..=to).collect() }
}

fn placeholder(id: u32) -> KeyspaceMeta {
    let name = format!("unused-id-{id}");
    let state = KeyspaceState::Tombstone.into();
    KeyspaceMeta { id, name, state, ..KeyspaceMeta::default() }
}

fn conflict(id: u32, name: &str) -> Error {
    Error::Refused(format!(
        "the cluster has the keyspace {name:?} with id {id}, which the source lacks: use a new cluster"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keyspaces_of_the_source_may_exist() {
        let names = |names: &[(u32, &str)]| -> BTreeMap<_, _> {
            names.iter().map(|(id, name)| (*id, (*name).to_owned())).collect()
        };
        let wanted = names(&[(1, "a"), (3, "c")]);
        assert!(check(&names(&[(0, "DEFAULT"), (1, "a"), (2, "unused-id-2")]), &wanted).is_ok());
        assert!(check(&names(&[(1, "c")]), &wanted).is_err());
        assert!(check(&names(&[(1, "a"), (2, "b")]), &wanted).is_err());
        assert!(check(&names(&[]), &names(&[(KEYSPACE_ID_MAX + 1, "late")])).is_err());
    }
}
