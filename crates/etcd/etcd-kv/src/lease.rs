//! Leases as replicated data: which exist, their granted TTL, and their keys. Expiry is tracked by
//! the leader, which proposes the revoke.
//!
//! Source: etcd `server/lease/lessor.go`.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use prost::Message;
use quorate_engine::{Direction, Staged, View};
use quorate_etcd_proto::etcdserverpb as pb;

use crate::{
    Budget, Error, FEATURE_LEVEL_TENANTS, LEASE_TTL_MIN_SECONDS, LeaseChange, LeaseRecord,
    ReadError, RequestError,
    cluster::feature_level,
    schema::{self, LEASE, LEASE_KEY},
};

#[derive(Clone, PartialEq, Message)]
struct Stored {
    #[prost(int64, tag = "1")]
    ttl: i64,
    #[prost(int64, tag = "2")]
    remaining_ttl: i64,
    #[prost(uint32, tag = "3")]
    owner: u32,
}

/// Grants a lease; the time to live is raised to the minimum (etcd-semantics#lease-ttl).
pub(crate) fn grant(
    staged: &mut Staged,
    request: pb::LeaseGrantRequest,
    owner: u32,
) -> Result<LeaseChange, ReadError> {
    let id = request.id;
    if id == 0 {
        return Err(RequestError::LeaseNotFound.into());
    }
    if get(staged, id)?.is_some() {
        return Err(RequestError::LeaseExists.into());
    }
    let ttl = request.ttl.max(LEASE_TTL_MIN_SECONDS);
    put(staged, id, LeaseRecord { ttl, remaining_ttl: 0, owner });
    Ok(LeaseChange::Granted { id, ttl, owner })
}

/// Removes a lease. The caller deletes its keys.
pub(crate) fn remove(staged: &mut Staged, id: i64) -> Result<(), ReadError> {
    if get(staged, id)?.is_none() {
        return Err(RequestError::LeaseNotFound.into());
    }
    staged.delete(LEASE, Bytes::copy_from_slice(&schema::lease_key(id)));
    Ok(())
}

/// Records the remaining TTL of the leases that exist; those revoked meanwhile are skipped.
pub(crate) fn checkpoint(
    staged: &mut Staged,
    request: &pb::LeaseCheckpointRequest,
) -> Result<Vec<LeaseChange>, Error> {
    // A restore can leave owners at a lower level. There a member of release 0.4.0 may apply this
    // too, and drops the field that it does not know.
    let keeps_owners = feature_level::read(staged)? >= FEATURE_LEVEL_TENANTS;
    let mut changes = Vec::new();
    for &pb::LeaseCheckpoint { id, remaining_ttl } in &request.checkpoints {
        if let Some(record) = get(staged, id)? {
            let owner = if keeps_owners { record.owner } else { 0 };
            put(staged, id, LeaseRecord { remaining_ttl, owner, ..record });
            changes.push(LeaseChange::Checkpointed { id, remaining_ttl });
        }
    }
    Ok(changes)
}

pub(crate) fn get(view: &dyn View, id: i64) -> Result<Option<LeaseRecord>, Error> {
    let key = schema::lease_key(id);
    view.get(LEASE, &key)?.map(|value| decode(&key, &value)).transpose()
}

/// All leases by ascending id.
pub(crate) fn all(view: &dyn View) -> Result<Vec<(i64, LeaseRecord)>, Error> {
    let mut leases = Ok(Vec::new());
    let everything = (Bound::Unbounded, Bound::Unbounded);
    view.scan(LEASE, everything, Direction::Forward, &mut |key, value| {
        push(&mut leases, parse(key, value))
    })?;
    leases
}

/// The keys attached to a lease, ascending.
pub(crate) fn keys(view: &dyn View, id: i64) -> Result<Vec<Bytes>, Error> {
    let mut keys = Vec::new();
    more_keys(view, id, &mut keys, &mut Budget::unlimited())?;
    Ok(keys)
}

/// Appends the keys of a lease after the last of `keys`, until `budget` is spent. Returns whether
/// there are no more.
pub(crate) fn more_keys(
    view: &dyn View,
    id: i64,
    keys: &mut Vec<Bytes>,
    budget: &mut Budget,
) -> Result<bool, Error> {
    // No key is empty.
    let low = [&schema::lease_key(id)[..], keys.last().map_or(&[][..], |last| last)].concat();
    let high = id.checked_add(1).map(schema::lease_key);
    let high = high.as_ref().map_or(Bound::Unbounded, |high| Bound::Excluded(&high[..]));
    let mut more = Ok(Vec::new());
    view.scan(LEASE_KEY, (Bound::Excluded(&low[..]), high), Direction::Forward, &mut |key, _| {
        push(&mut more, schema::parse_lease_key(key).map(|(_, key)| Bytes::copy_from_slice(key)))?;
        spend(budget, key)
    })?;
    keys.extend(more?);
    Ok(!budget.is_spent())
}

/// Appends the lease ids after the last of `ids`, until `budget` is spent. Returns whether there
/// are no more.
pub(crate) fn more_ids(
    view: &dyn View,
    ids: &mut Vec<i64>,
    budget: &mut Budget,
) -> Result<bool, Error> {
    let last = ids.last().map(|id| schema::lease_key(*id));
    let low = last.as_ref().map_or(Bound::Unbounded, |last| Bound::Excluded(&last[..]));
    let mut more = Ok(Vec::new());
    view.scan(LEASE, (low, Bound::Unbounded), Direction::Forward, &mut |key, _| {
        push(&mut more, schema::parse_lease_key(key).map(|(id, _)| id))?;
        spend(budget, key)
    })?;
    ids.extend(more?);
    Ok(!budget.is_spent())
}

fn spend(budget: &mut Budget, key: &[u8]) -> ControlFlow<()> {
    budget.spend_steps(1);
    budget.spend_bytes(key.len());
    if budget.is_spent() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}

/// The first key attached to a lease that is not before `from`.
pub(crate) fn first_key_from(
    view: &dyn View,
    id: i64,
    from: &[u8],
) -> Result<Option<Bytes>, Error> {
    let lease = schema::lease_key(id);
    let low = [&lease, from].concat();
    let mut first = None;
    view.scan(
        LEASE_KEY,
        (Bound::Included(&low), Bound::Unbounded),
        Direction::Forward,
        &mut |key, _| {
            first = key.strip_prefix(&lease).map(Bytes::copy_from_slice);
            ControlFlow::Break(())
        },
    )?;
    Ok(first)
}

fn put(staged: &mut Staged, id: i64, record: LeaseRecord) {
    let LeaseRecord { ttl, remaining_ttl, owner } = record;
    let stored = Stored { ttl, remaining_ttl, owner };
    staged.put(LEASE, Bytes::copy_from_slice(&schema::lease_key(id)), stored.encode_to_vec());
}

/// Decodes a row of the lease table.
pub(crate) fn parse(key: &[u8], value: &[u8]) -> Result<(i64, LeaseRecord), Error> {
    let (id, _) = schema::parse_lease_key(key)?;
    Ok((id, decode(key, value)?))
}

fn decode(key: &[u8], value: &[u8]) -> Result<LeaseRecord, Error> {
    let stored = Stored::decode(value).map_err(|_| schema::malformed(LEASE, "lease", key))?;
    Ok(LeaseRecord { ttl: stored.ttl, remaining_ttl: stored.remaining_ttl, owner: stored.owner })
}

/// Collects until the first error.
pub(crate) fn push<T>(list: &mut Result<Vec<T>, Error>, item: Result<T, Error>) -> ControlFlow<()> {
    match (list.as_mut(), item) {
        (Ok(list), Ok(item)) => {
            list.push(item);
            ControlFlow::Continue(())
        }
        (Ok(_), Err(error)) => {
            *list = Err(error);
            ControlFlow::Break(())
        }
        (Err(_), _) => ControlFlow::Break(()),
    }
}
