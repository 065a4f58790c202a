//! Whether a cluster takes part in the protocol of sites at present.
//!
//! A parent keeps its counters after its last site is removed, so [`Reader::has_sites`] stays true.

use std::ops::{Bound, ControlFlow};

use quorate_engine::Direction;

use crate::{Error, Reader, schema::SITE};

/// The first byte of the row that links a site to its parent.
const LINK_ROW: u8 = b'l';
/// The first byte of a parent's row for one site.
const SITE_ROW: u8 = b's';

impl Reader {
    /// Whether this cluster is a site.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn is_site(&self) -> Result<bool, Error> {
        self.has_site_row(LINK_ROW)
    }

    /// Whether this cluster has at least one site.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn is_parent(&self) -> Result<bool, Error> {
        self.has_site_row(SITE_ROW)
    }

    fn has_site_row(&self, kind: u8) -> Result<bool, Error> {
        let mut is_found = false;
        if self.has_sites() {
            let range = (Bound::Included(&[kind][..]), Bound::Unbounded);
            self.read_view().view.scan(SITE, range, Direction::Forward, &mut |key, _| {
                is_found = key.first() == Some(&kind);
                ControlFlow::Break(())
            })?;
        }
        Ok(is_found)
    }
}
