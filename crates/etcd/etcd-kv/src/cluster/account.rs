//! The records of accountable mode. The key space stores them and does not read them.

use bytes::Bytes;
use quorate_engine::{Batch, View};

use crate::{Error, schema::META};

const CHAIN_KEY: &[u8] = crate::schema::CHAIN_ROW.prefix;
const KEYS_KEY: &[u8] = crate::schema::REGISTRY_ROW.prefix;

/// The records of accountable mode. A state in another mode has neither.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccountRecords {
    /// The head of the hash chain at the applied entry.
    pub chain: Option<Bytes>,
    /// The key registry.
    pub keys: Option<Bytes>,
}

impl AccountRecords {
    pub(crate) fn read(view: &dyn View) -> Result<Self, Error> {
        Ok(Self { chain: view.get(META, CHAIN_KEY)?, keys: view.get(META, KEYS_KEY)? })
    }

    /// Writes the records that are set.
    pub(crate) fn write(self, batch: &mut Batch) {
        for (key, record) in [(CHAIN_KEY, self.chain), (KEYS_KEY, self.keys)] {
            if let Some(record) = record {
                batch.put(META, key, record);
            }
        }
    }
}
