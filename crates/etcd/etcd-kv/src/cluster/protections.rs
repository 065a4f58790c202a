//! The protections that pass from a cluster, through its backups, to the clusters restored from it.
//!
//! The key space does not interpret them. It keeps those that it was restored with in any mode, so
//! they also outlast a cluster that does not enforce them.

use bytes::Bytes;
use quorate_engine::{RowMap, Table, protection_key, protections};

use crate::{
    Error, Reader,
    schema::{INHERITED_ROWS, META, REGISTRY_ROW, REPLICATED},
};

impl Reader {
    /// The protections for a backup of this state: its own, and those that it has inherited.
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn protections(&self) -> Result<RowMap, Error> {
        let mut rows = INHERITED_ROWS.read(&**self.view())?;
        rows.extend(protections(REPLICATED, &**self.view())?);
        Ok(rows)
    }

    /// The inherited protections that were rows of `table`, by their keys there.
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn inherited_rows(&self, table: Table) -> Result<RowMap, Error> {
        let prefix = protection_key(table, b"");
        let rows = INHERITED_ROWS.read(&**self.view())?.into_iter();
        Ok(rows.filter_map(|(key, it)| Some((key.strip_prefix(&*prefix)?.to_vec(), it))).collect())
    }

    /// The inherited protection that was the row at `key`.
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn inherited_row(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.view().get(META, &protection_key(table, key))?)
    }

    /// The inherited [key registry](crate::AccountRecords::keys).
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn inherited_registry(&self) -> Result<Option<Bytes>, Error> {
        self.inherited_row(META, REGISTRY_ROW.prefix)
    }
}
