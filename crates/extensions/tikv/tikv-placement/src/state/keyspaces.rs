//! Keyspaces of API V2: names for three-byte key prefixes. `DEFAULT` is 0 and needs no row.

use std::collections::{BTreeMap, BTreeSet};

use quorate_engine::{Error, Staged, View};
use quorate_tikv_region::codec;
use serde::{Deserialize, Serialize};

use super::{PlacementReply, get, put};

const DEFAULT_NAME: &str = "DEFAULT";
const LAST_KEYSPACE: &[u8] = super::LAST_KEYSPACE_ROW.prefix;

/// The most keyspaces of a cluster, not counting the default one.
pub const KEYSPACES_MAX: u32 = 4_096;
/// The length of a keyspace's name.
const KEYSPACE_NAME_BYTES_MAX: usize = 64;
/// The size of a keyspace's encoded settings.
const KEYSPACE_CONFIG_BYTES_MAX: usize = 1 << 10;

/// A keyspace's state in PD's terms. Clients check it when they connect; stores don't.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyspaceStatus {
    /// In use.
    Enabled,
    /// Out of use, but can be enabled again.
    Disabled,
    /// Out of use for good.
    Archived,
    /// Deleted, except for its name and id.
    Tombstone,
}

/// A keyspace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceRecord {
    /// Its prefix.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// Its status.
    pub status: KeyspaceStatus,
    /// The Unix time of its creation.
    pub created_s: u64,
    /// The Unix time of its status's last change.
    pub changed_s: u64,
    /// Its settings.
    pub config: BTreeMap<String, String>,
}

impl KeyspaceRecord {
    fn new(id: u32, name: String, config: BTreeMap<String, String>, now_s: u64) -> Self {
        let status = KeyspaceStatus::Enabled;
        Self { id, name, status, created_s: now_s, changed_s: now_s, config }
    }
}

fn id_key(id: u32) -> Vec<u8> {
    [super::KEYSPACE_ROWS.prefix, &id.to_be_bytes()].concat()
}

fn name_key(name: &str) -> Vec<u8> {
    [super::KEYSPACE_NAME_ROWS.prefix, name.as_bytes()].concat()
}

pub(super) fn last_id(view: &dyn View) -> Result<u32, Error> {
    Ok(get(view, LAST_KEYSPACE)?.unwrap_or(0))
}

fn by_id(view: &dyn View, id: u32) -> Result<Option<KeyspaceRecord>, Error> {
    if id == 0 {
        return Ok(Some(KeyspaceRecord::new(0, DEFAULT_NAME.into(), BTreeMap::new(), 0)));
    }
    get(view, &id_key(id))
}

pub(super) fn by_name(view: &dyn View, name: &str) -> Result<Option<KeyspaceRecord>, Error> {
    let id = match name {
        DEFAULT_NAME => Some(0),
        _ if name.len() > KEYSPACE_NAME_BYTES_MAX => None,
        _ => get(view, &name_key(name))?,
    };
    id.map_or(Ok(None), |id| by_id(view, id))
}

pub(super) fn list(view: &dyn View, start: u32, limit: u32) -> Result<Vec<KeyspaceRecord>, Error> {
    let limit = if limit == 0 { usize::MAX } else { limit as usize };
    (start..=last_id(view)?).take(limit).filter_map(|id| by_id(view, id).transpose()).collect()
}

/// Refuses a name that no keyspace can have.
pub fn check_keyspace_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if (1..=KEYSPACE_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(format!("a keyspace's name has 1 to {KEYSPACE_NAME_BYTES_MAX} letters, digits, - or _"))
}

/// Records for the ids behind the `known` keyspaces up to `last_used`, so that no new keyspace gets
/// their keys. Each is disabled and called `recovered-ID`, unless `names` has a free name for it.
pub fn lost_keyspaces(
    known: &[KeyspaceRecord],
    last_used: u32,
    names: &BTreeMap<u32, String>,
    now_s: u64,
) -> Vec<KeyspaceRecord> {
    let mut taken: BTreeSet<_> = known.iter().map(|it| it.name.clone()).collect();
    let first = known.last().map_or(1, |last| last.id + 1);
    let last = names.keys().copied().fold(last_used, u32::max).min(KEYSPACES_MAX);
    let record = |id| {
        let given = names.get(&id).filter(|name| !taken.contains(*name));
        let status = given.map_or(KeyspaceStatus::Disabled, |_| KeyspaceStatus::Enabled);
        let mut name = given.cloned().unwrap_or_else(|| format!("recovered-{id}"));
        let mut attempt = 1;
        while !taken.insert(name.clone()) {
            attempt += 1;
            name = format!("recovered-{id}-{attempt}");
        }
        KeyspaceRecord { status, ..KeyspaceRecord::new(id, name, BTreeMap::new(), now_s) }
    };
    (first..=last).map(record).collect()
}

/// Stores the keyspace with the next id.
pub(super) fn append(state: &mut Staged, keyspace: &KeyspaceRecord) {
    put(state, LAST_KEYSPACE, &keyspace.id);
    put(state, &name_key(&keyspace.name), &keyspace.id);
    put(state, &id_key(keyspace.id), keyspace);
}

/// Leaves `count` ids unused behind `floor` and the last one, but at most half of those left.
/// Each gets a tombstone, as in a restore: listings and backups take a gap for the end.
pub(super) fn skip_ids(
    state: &mut Staged,
    floor: u32,
    count: u64,
    now_s: u64,
) -> Result<(), Error> {
    let last = last_id(state)?.max(floor);
    let count =
        u32::try_from(count).unwrap_or(u32::MAX).min(KEYSPACES_MAX.saturating_sub(last) / 2);
    put(state, LAST_KEYSPACE, &last);
    for id in last + 1..=last + count {
        let mut name = format!("unused-id-{id}");
        while get::<u32>(state, &name_key(&name))?.is_some() {
            name.push('_');
        }
        let unused = KeyspaceRecord::new(id, name, BTreeMap::new(), now_s);
        append(state, &KeyspaceRecord { status: KeyspaceStatus::Tombstone, ..unused });
    }
    Ok(())
}

pub(super) fn create(
    state: &mut Staged,
    name: String,
    config: BTreeMap<String, String>,
    now_s: u64,
) -> Result<PlacementReply, Error> {
    let id = last_id(state)? + 1;
    let why = if let Err(why) = check_keyspace_name(&name) {
        why
    } else if codec::encode(&config).len() > KEYSPACE_CONFIG_BYTES_MAX {
        format!("a keyspace's config has at most {KEYSPACE_CONFIG_BYTES_MAX} bytes")
    } else if by_name(state, &name)?.is_some() {
        "keyspace already exists".into()
    } else if id > KEYSPACES_MAX {
        format!("a cluster has at most {KEYSPACES_MAX} keyspaces")
    } else {
        let keyspace = KeyspaceRecord::new(id, name, config, now_s);
        append(state, &keyspace);
        return Ok(PlacementReply::Keyspaces(vec![keyspace]));
    };
    Ok(PlacementReply::Refused(why))
}

pub(super) fn set_status(
    state: &mut Staged,
    id: u32,
    status: KeyspaceStatus,
    now_s: u64,
) -> Result<PlacementReply, Error> {
    use KeyspaceStatus::{Archived, Disabled, Enabled, Tombstone};
    let Some(mut keyspace) = by_id(state, id)? else {
        return Ok(PlacementReply::Keyspaces(Vec::new()));
    };
    let old = keyspace.status;
    if old != status {
        if id == 0 {
            return Ok(PlacementReply::Refused("the default keyspace is always enabled".into()));
        }
        let is_allowed = matches!(
            (old, status),
            (Enabled, Disabled) | (Disabled, Enabled | Archived) | (Archived, Tombstone)
        );
        if !is_allowed {
            let why = format!("a keyspace can't change from {old:?} to {status:?}");
            return Ok(PlacementReply::Refused(why));
        }
        (keyspace.status, keyspace.changed_s) = (status, now_s);
        put(state, &id_key(id), &keyspace);
    }
    Ok(PlacementReply::Keyspaces(vec![keyspace]))
}
