//! The feature level: the newest version of commands that the group has agreed to write.
//!
//! It rises only by [`Command::RaiseLevel`](crate::Command::RaiseLevel), so members can be
//! downgraded until an operator raises it. It is stored as the schema version: every build that is
//! too old for a level refuses such a state, even one that predates levels. Schema 1 stands for
//! [`FEATURE_LEVEL_FIRST`].

use bytes::{Buf, Bytes};
use quorate_engine::{Staged, Table, View};

use crate::{
    COMMAND_VERSION, Error,
    schema::{self, META, SCHEMA_KEY, SCHEMA_VERSION},
};

/// The level of a group that has never raised it.
pub const FEATURE_LEVEL_FIRST: u8 = 2;

/// The first level that release 0.1.3 does not support. Stores, and whatever else that release
/// cannot read, are written and sent only from this level on.
pub const FEATURE_LEVEL_STORES: u8 = 4;

/// The first level that release 0.1.4 does not support. Commands, messages and files that that
/// release cannot read are written only from this level on.
pub const FEATURE_LEVEL_RECOVERY: u8 = 5;

/// The first level that release 0.2.0 does not support. Commands and objects of an archive that
/// that release cannot read are written only from this level on.
pub const FEATURE_LEVEL_PROMISES: u8 = 6;

/// The first level that release 0.4.0 does not support. Quotas, rates, built-in roles and the
/// records of deleted users and of leases' owners count only from this level on.
pub const FEATURE_LEVEL_TENANTS: u8 = 7;

/// The first level that release 0.5.0 does not support. Earlier releases put the key for tokens
/// into the feed, so the rise to this level discards that key, and the next login makes a new one.
pub const FEATURE_LEVEL_TOKEN_KEY: u8 = 8;

/// From this level on, a quota judges a command by its net change, and old versions have
/// [room of their own](crate::quota_bytes_with_history).
pub const FEATURE_LEVEL_NET_QUOTAS: u8 = 8;

/// From this level on, a site's grant outlasts its term, a prefix stays closed while it has
/// stranded writes, and quotas judge the writes that sites forward.
pub const FEATURE_LEVEL_STANDING_GRANTS: u8 = 8;

/// From this level on, a restore leaves an [`UnfinishedRestore`](crate::UnfinishedRestore), which
/// earlier releases would ignore.
pub const FEATURE_LEVEL_RESTORE_GATE: u8 = 8;

/// From this level on, the leader puts its time into each command's entry, and the stores' settings
/// have a [copy in the key space](crate::STORES_SETTING). Every accountable cluster records the
/// directories of its initial members.
pub const FEATURE_LEVEL_RECORDS: u8 = 8;

/// The first level that release 0.6.0 does not support. From it on, `tikv-auth` is on unless an
/// operator has turned it off. No command has another result at this level.
pub const FEATURE_LEVEL_TIKV_AUTH: u8 = 9;

/// The level of a state.
pub(crate) fn read(view: &dyn View) -> Result<u8, Error> {
    parse(view.get(META, SCHEMA_KEY)?)
}

/// The level of a state whose records `get` looks up; `None` if this build does not know it.
///
/// # Errors
/// Those of `get`.
pub fn stored_feature_level<E>(
    get: impl FnOnce(Table, &[u8]) -> Result<Option<Bytes>, E>,
) -> Result<Option<u8>, E> {
    Ok(parse(get(META, SCHEMA_KEY)?).ok())
}

/// The level that a stored version of the schema stands for; one that this build does not know is
/// an error.
pub(crate) fn parse(stored: Option<Bytes>) -> Result<u8, Error> {
    match stored.map(|mut bytes| bytes.try_get_u64()) {
        None | Some(Ok(SCHEMA_VERSION)) => Ok(FEATURE_LEVEL_FIRST),
        Some(Ok(found)) => (FEATURE_LEVEL_FIRST + 1..=COMMAND_VERSION)
            .find(|level| u64::from(*level) == found)
            .ok_or(Error::SchemaVersion { found, supported: COMMAND_VERSION.into() }),
        Some(Err(_)) => Err(schema::malformed(META, "schema version", SCHEMA_KEY)),
    }
}

/// Records a level, unless the group has already reached it.
pub(crate) fn raise(staged: &mut Staged, level: u8) -> Result<(), Error> {
    if level > parse(staged.get(META, SCHEMA_KEY)?)? {
        staged.put(META, SCHEMA_KEY, u64::from(level).to_be_bytes());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_engine::{Durability, MemoryEngine};

    use crate::{Command, Committed, Store};

    #[test]
    fn a_raise_in_the_first_batch_of_a_state_is_kept() {
        let mut store = Store::open(Box::new(MemoryEngine::new())).unwrap();
        let raise = Command::RaiseLevel(3).encode();
        let entry = Committed { index: 1, term: 1, command: Some(&raise), reply_bytes_max: 0 };
        store.apply(&[entry], Durability::Durable).unwrap();
        assert_eq!(Store::open(store.into_engine()).unwrap().reader().feature_level().unwrap(), 3);
    }
}
