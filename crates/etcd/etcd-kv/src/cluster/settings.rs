//! Named settings of the cluster, which change by compare-and-set.
//!
//! No command depends on a value. Clients do not see the settings among their keys, and
//! a change moves no revision and no hash. Each [declares](super::setting_declarations) whether
//! backups carry it.

use bytes::Bytes;
use prost::Message;
use quorate_engine::{Staged, View};

use super::setting_declarations::{returning, returns};
use crate::{
    Error, ReadError, Reader,
    schema::{META, SETTING_ROWS},
};

/// The gRPC method that answers a [`SettingRequest`] with the [`Setting`] after it.
pub const SETTING_PATH: &str = "/quorate.Settings/Call";
/// The longest value.
pub const SETTING_BYTES_MAX: usize = 48 << 10;
/// The longest name.
const SETTING_NAME_BYTES_MAX: usize = 64;
/// The most settings of a cluster.
const SETTING_ROWS_MAX: usize = 32;

/// A setting. One that was never written has version 0 and an empty value.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Setting {
    /// The number of its changes.
    #[prost(uint64, tag = "1")]
    pub version: u64,
    /// Its value.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

/// A change of a setting. It has no effect if the setting has another version, or beyond a limit,
/// so its proposer reads the setting afterwards.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SettingChange {
    /// The setting's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The version that it replaces.
    #[prost(uint64, tag = "2")]
    pub version: u64,
    /// The new value.
    #[prost(bytes = "bytes", tag = "3")]
    pub value: Bytes,
}

/// An operator's call, which reads a setting or changes it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SettingRequest {
    /// The setting's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The new value, with the version that it replaces.
    #[prost(message, optional, tag = "2")]
    pub replace: Option<Setting>,
}

impl SettingChange {
    /// Whether its name and its value are within their limits.
    pub fn fits(&self) -> bool {
        (1..=SETTING_NAME_BYTES_MAX).contains(&self.name.len())
            && self.value.len() <= SETTING_BYTES_MAX
    }
}

impl Reader {
    /// The setting of this name.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn setting(&self, name: &str) -> Result<Setting, ReadError> {
        Ok(read(&**self.view(), name)?)
    }

    /// The settings that have a value and return with a backup, as changes of a new cluster's.
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn returning_settings(&self) -> Result<Vec<SettingChange>, Error> {
        let mut found = Vec::new();
        for (name, _) in returning() {
            let value = read(&**self.view(), name)?.value;
            if !value.is_empty() {
                found.push(SettingChange { name: name.to_owned(), version: 0, value });
            }
        }
        Ok(found)
    }
}

/// Takes a setting from a backup or an archive, if it is one that returns. Its version there says
/// nothing of this state's.
pub(crate) fn load(staged: &mut Staged, saved: &SettingChange) -> Result<bool, Error> {
    let version = read(&*staged, &saved.name)?.version;
    Ok(returns(&saved.name) && apply(staged, &SettingChange { version, ..saved.clone() })?)
}

/// Removes the returned settings that a new cluster at `level` cannot have, and gives their names.
/// The others begin at version 1: members that reach one restore point from different bases must
/// agree on the version, or a later change would take effect on only some of them.
pub(crate) fn begin_cluster(staged: &mut Staged, level: u8) -> Result<Vec<&'static str>, Error> {
    let mut dropped = Vec::new();
    for (name, needed) in returning() {
        let Setting { version, value } = read(&*staged, name)?;
        if !value.is_empty() && level >= needed {
            staged.put(META, key(name), Setting { version: 1, value }.encode_to_vec());
        } else if version > 0 {
            dropped.extend((!value.is_empty()).then_some(name));
            staged.delete(META, key(name));
        }
    }
    Ok(dropped)
}

/// Returns whether the change has taken effect.
pub(crate) fn apply(staged: &mut Staged, change: &SettingChange) -> Result<bool, Error> {
    if !change.fits() {
        return Ok(false);
    }
    let version = read(&*staged, &change.name)?.version;
    let has_room = version > 0 || SETTING_ROWS.read(&*staged)?.len() < SETTING_ROWS_MAX;
    let takes_effect = has_room && version == change.version;
    if takes_effect {
        let setting = Setting { version: version.saturating_add(1), value: change.value.clone() };
        staged.put(META, key(&change.name), setting.encode_to_vec());
    }
    Ok(takes_effect)
}

pub(super) fn key(name: &str) -> Vec<u8> {
    [SETTING_ROWS.prefix, name.as_bytes()].concat()
}

/// A row that is no [`Setting`] counts as an unreadable value, which a change can replace.
pub(crate) fn read(view: &dyn View, name: &str) -> Result<Setting, Error> {
    let stored = view.get(META, &key(name))?.unwrap_or_default();
    Ok(Setting::decode(stored).unwrap_or(Setting { version: 0, value: Bytes::from_static(b"?") }))
}

#[cfg(test)]
mod tests {
    use quorate_engine::{Durability, MemoryEngine};

    use super::*;
    use crate::{Command, Committed, Store};

    /// Returns the version afterwards.
    fn set(store: &mut Store, name: &str, version: u64, value: &[u8]) -> u64 {
        let change = SettingChange { name: name.into(), version, value: value.to_vec().into() };
        let command = Command::Setting(change).encode();
        let index = store.applied().index + 1;
        let entry = Committed { index, term: 1, command: Some(&command), reply_bytes_max: 0 };
        store.apply(&[entry], Durability::Relaxed).unwrap();
        store.reader().setting(name).unwrap().version
    }

    #[test]
    fn setting_changes_only_from_its_version_and_moves_no_hash() {
        let mut store = Store::open(Box::new(MemoryEngine::new())).unwrap();
        let hash = store.reader().hash_kv(0).unwrap().hash;
        let versions = [1, 0, 0, 1].map(|version| set(&mut store, "a", version, b"value"));
        assert_eq!(versions, [0, 1, 1, 2]);
        assert_eq!(set(&mut store, "a", 1, b"late"), 2);
        assert_eq!(store.reader().setting("a").unwrap().value, "value");
        assert_eq!((store.revision(), store.reader().hash_kv(0).unwrap().hash), (1, hash));
    }

    #[test]
    fn only_returning_settings_with_a_value_and_their_level_begin_a_new_cluster() {
        use crate::{
            ARCHIVE_SETTING, COMPACTION_SETTING, FEATURE_LEVEL_PROMISES, QUOTA_SETTING,
            STORES_SETTING, transfer::Loader,
        };
        let mut loader = Loader::open(Box::new(MemoryEngine::new())).unwrap();
        let names = [QUOTA_SETTING, COMPACTION_SETTING, STORES_SETTING, ARCHIVE_SETTING];
        for (name, value) in names.into_iter().zip(["1", "", "3", "4"]) {
            let saved = SettingChange { name: name.into(), version: 7, value: value.into() };
            loader.load_setting(&saved).unwrap();
            loader.load_setting(&saved).unwrap();
        }
        assert_eq!(loader.keep_settings(FEATURE_LEVEL_PROMISES).unwrap(), [STORES_SETTING]);
        let reader = loader.finish(<_>::default()).unwrap().reader();
        assert_eq!(names.map(|name| reader.setting(name).unwrap().version), [1, 0, 0, 0]);
        let quota = SettingChange { name: QUOTA_SETTING.into(), version: 0, value: "1".into() };
        assert_eq!(reader.returning_settings().unwrap(), [quota]);
    }

    #[test]
    fn settings_beyond_their_limits_are_not_written() {
        let mut store = Store::open(Box::new(MemoryEngine::new())).unwrap();
        assert_eq!(set(&mut store, "large", 0, &vec![0; SETTING_BYTES_MAX + 1]), 0);
        assert_eq!(set(&mut store, &"n".repeat(SETTING_NAME_BYTES_MAX + 1), 0, b""), 0);
        for number in 0..SETTING_ROWS_MAX {
            assert_eq!(set(&mut store, &number.to_string(), 0, b""), 1);
        }
        assert_eq!([set(&mut store, "more", 0, b""), set(&mut store, "0", 1, b"")], [0, 2]);
    }
}
