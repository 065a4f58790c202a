//! The replicated fact that a restore has not finished, and that clients must wait for it.
//!
//! A restore writes it into the first state, as a [setting](crate::Setting). Each of its two parts
//! is cleared once, and nothing sets one again. Every [`Reader`] holds the fact, so asking for it
//! reads nothing. Format: `docs/formats/whole-backup.md`.

use bytes::Bytes;
use prost::Message;
use quorate_engine::{Staged, View};

use super::settings;
use crate::{Error, ReadError, Reader, Setting, SettingChange};

/// The setting that holds the [`UnfinishedRestore`].
pub const UNFINISHED_RESTORE_SETTING: &str = "unfinished-restore";

/// The steps that a restored cluster has yet to take. The default is a cluster that has none.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct UnfinishedRestore {
    /// One member was restored, and the others join it. etcd's API is closed until a majority of
    /// them votes and the regions are loaded.
    #[prost(bool, tag = "1")]
    pub awaits_members: bool,
    /// The member that has yet to load the regions.
    #[prost(fixed64, optional, tag = "2")]
    pub loader: Option<u64>,
}

impl UnfinishedRestore {
    /// Whether any step is left, and so TiKV's API is closed.
    pub fn stands(self) -> bool {
        self != Self::default()
    }

    /// Reads the setting's value. One that is unreadable closes nothing, since no member could
    /// finish it.
    pub fn of(value: &[u8]) -> Self {
        Self::decode(value).unwrap_or_default()
    }

    /// The setting's value.
    pub fn to_setting(self) -> Bytes {
        self.encode_to_vec().into()
    }

    /// The fact once the regions are loaded, or given up.
    #[must_use]
    pub fn without_loader(self) -> Self {
        Self { loader: None, ..self }
    }

    pub(crate) fn load(view: &dyn View) -> Result<Self, Error> {
        Ok(Self::of(&settings::read(view, UNFINISHED_RESTORE_SETTING)?.value))
    }

    /// Writes the fact into a restored state, in place of any that the backup has brought.
    pub(crate) fn leave(self, staged: &mut Staged) -> Result<(), Error> {
        let key = settings::key(UNFINISHED_RESTORE_SETTING);
        if self.stands() {
            let setting = Setting { version: 1, value: self.to_setting() };
            staged.put(crate::schema::META, key, setting.encode_to_vec());
        } else if staged.get(crate::schema::META, &key)?.is_some() {
            staged.delete(crate::schema::META, key);
        }
        Ok(())
    }
}

impl Reader {
    /// The steps that the restore which made this cluster has yet to take.
    pub fn unfinished_restore(&self) -> UnfinishedRestore {
        self.layers.restore
    }

    /// The change that replaces this state's fact with `next`.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn restore_step(&self, next: UnfinishedRestore) -> Result<SettingChange, ReadError> {
        Ok(SettingChange {
            name: UNFINISHED_RESTORE_SETTING.to_owned(),
            version: self.setting(UNFINISHED_RESTORE_SETTING)?.version,
            value: next.to_setting(),
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate_engine::MemoryEngine;

    use super::*;
    use crate::{Applied, transfer::Loader};

    const BOTH: UnfinishedRestore = UnfinishedRestore { awaits_members: true, loader: Some(7) };

    #[test]
    fn fact_has_its_documented_bytes() {
        let stored = b"\x08\x01\x11\x07\0\0\0\0\0\0\0";
        assert_eq!(UnfinishedRestore::of(stored), BOTH);
        assert_eq!(BOTH.encode_to_vec(), stored);
        assert!(!UnfinishedRestore::of(b"").stands());
    }

    #[test]
    fn restore_replaces_the_fact_of_its_backup() {
        let mut engine: Box<dyn quorate_engine::Engine> = Box::new(MemoryEngine::new());
        for fact in [BOTH, UnfinishedRestore::default()] {
            let mut loader = Loader::open(engine).unwrap();
            loader.leave_unfinished(fact).unwrap();
            let store = loader.finish(Applied::default()).unwrap();
            assert_eq!(store.reader().unfinished_restore(), fact);
            engine = store.into_engine();
        }
    }
}
