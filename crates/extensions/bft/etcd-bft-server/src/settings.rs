//! The quota and automatic compaction that override this member's flags.
//!
//! They decide what this member announces and asks for. From the feature level on they are
//! replicated. Below it, and until the members have agreed on a value, each has its own. A signed
//! change reaches the members in a block. An unsigned one must be given to each, since a member
//! could lie about its client.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::{
    COMPACTION_SETTING, QUOTA_SETTING, Setting, SettingChange, StorageSettings, StoredSetting,
};

/// The settings that a member keeps.
pub(crate) const NAMES: [&str; 2] = [QUOTA_SETTING, COMPACTION_SETTING];
/// The first byte of a stored record.
const FORMAT: u8 = 1;
/// What is read in place of a record that cannot be decoded. No setting has this value.
const UNREADABLE: &[u8] = b"?";

/// The place of a signed change among the others: its statement's deadline, then its block's
/// height. The deadline follows the time of signing, which a liar that delays it cannot alter.
pub(crate) type SignedAt = (u64, u64);

#[derive(Clone, PartialEq, Message)]
struct Record {
    /// Empty: the flag counts.
    #[prost(bytes = "bytes", tag = "1")]
    value: Bytes,
    #[prost(uint64, tag = "2")]
    deadline_ms: u64,
    #[prost(uint64, tag = "3")]
    height: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct OwnSettings {
    stored: BTreeMap<String, Record>,
    /// The replicated values, which override those.
    pub(crate) agreed: BTreeMap<String, Setting>,
}

impl OwnSettings {
    /// Takes a record that [`Self::change`] returned before the last start.
    pub(crate) fn load(&mut self, name: &str, stored: &[u8]) {
        let record = stored.strip_prefix(&[FORMAT]).and_then(|it| Record::decode(it).ok());
        let unreadable = || Record { value: UNREADABLE.into(), ..Record::default() };
        self.stored.insert(name.to_owned(), record.unwrap_or_else(unreadable));
    }

    /// Makes a change, and returns the record to store. `None`: the change is signed, and this
    /// member has taken it or a later one already, as when it replays its log.
    pub(crate) fn change(
        &mut self,
        change: &SettingChange,
        signed_at: Option<SignedAt>,
    ) -> Option<Vec<u8>> {
        let record = self.stored.entry(change.name.clone()).or_default();
        let last = (record.deadline_ms, record.height);
        if signed_at.is_some_and(|at| at <= last) {
            return None;
        }
        let (deadline_ms, height) = signed_at.unwrap_or(last);
        *record = Record { value: Bytes::copy_from_slice(&change.value), deadline_ms, height };
        Some([vec![FORMAT], record.encode_to_vec()].concat())
    }

    /// The value in force. A member's own value has the version 0.
    pub(crate) fn get(&self, name: &str) -> Setting {
        self.agreed.get(name).cloned().unwrap_or_else(|| Setting {
            version: 0,
            value: self.stored.get(name).map_or_default(|it| it.value.clone()),
        })
    }

    /// The number of replicated changes of a setting.
    pub(crate) fn agreed_version(&self, name: &str) -> u64 {
        self.agreed.get(name).map_or(0, |it| it.version)
    }

    pub(crate) fn values(&self) -> StorageSettings {
        StorageSettings {
            quota: StoredSetting::quota(&self.get(QUOTA_SETTING).value),
            compaction: StoredSetting::compaction(&self.get(COMPACTION_SETTING).value),
        }
    }
}

/// Refuses a change that a member could not obey. It depends on no flag.
pub(crate) fn check(change: &SettingChange) -> Result<(), ServerError> {
    let is_readable = match &*change.name {
        QUOTA_SETTING => StoredSetting::quota(&change.value) != StoredSetting::Unreadable,
        COMPACTION_SETTING => StoredSetting::compaction(&change.value) != StoredSetting::Unreadable,
        _ => false,
    };
    if is_readable && change.fits() {
        return Ok(());
    }
    Err(ServerError::Refused(
        "--consensus bft has no such setting or value: use `quorate ctl settings`".into(),
    ))
}

/// The refusal of an unsigned change once signatures are required.
pub(crate) fn unsigned() -> ServerError {
    ServerError::Refused(
        "this cluster takes only signed changes: give a key from `quorate pki issue \
         --administrator` with --signing-key-file"
            .into(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota(value: &'static str) -> SettingChange {
        SettingChange { name: QUOTA_SETTING.into(), version: 0, value: value.into() }
    }

    #[test]
    fn replayed_or_delayed_change_does_not_undo_a_later_one() {
        let stored = OwnSettings::default().change(&quota("7"), Some((500, 9))).unwrap();
        let mut restarted = OwnSettings::default();
        restarted.load(QUOTA_SETTING, &stored);
        for earlier in [(500, 8), (500, 9), (499, 10)] {
            assert_eq!(restarted.change(&quota("6"), Some(earlier)), None);
        }
        assert_eq!(restarted.values().quota, StoredSetting::Set(7));
        restarted.change(&quota(""), Some((500, 10))).unwrap();
        assert_eq!(restarted.values(), StorageSettings::UNSET);
    }

    #[test]
    fn unknown_records_are_unreadable_and_unknown_changes_refused() {
        for stored in [&[][..], &[2], &[FORMAT, 0xff]] {
            let mut settings = OwnSettings::default();
            settings.load(COMPACTION_SETTING, stored);
            assert_eq!(settings.values().compaction, StoredSetting::Unreadable);
        }
        check(&quota("8GiB")).unwrap_err();
        check(&SettingChange { name: "other".into(), ..quota("") }).unwrap_err();
    }
}
