//! Forward scans whose visitor may skip ahead.

use std::ops::{Bound, ControlFlow};

use crate::{Direction, Error, KeyBounds, Table, View};

/// After this many keys below a target, a new scan is cheaper than the next step.
const PASSED_KEYS_MAX: usize = 8;

/// Where a [seeking scan](View::scan_seeking) continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Advance {
    /// At the next key.
    Next,
    /// At the next key, but the engine may leave out all keys that begin with the current one
    /// without its last [`VERSION_BYTES`](crate::VERSION_BYTES). That is cheaper than a seek.
    NextStem,
    /// At the first key that is not below the target. The visitor has written the target into its
    /// buffer, and it lies above the current key.
    Seek,
    /// Nowhere: the scan ends.
    Stop,
}

/// Receives each key, its value unless it is a tombstone, and the buffer for a seek's target.
pub type SeekVisitor<'a> = dyn FnMut(&[u8], Option<&[u8]>, &mut Vec<u8>) -> Advance + 'a;

/// Implements [`View::scan_seeking`] for a view that cannot move an open scan.
pub(crate) fn scan_by_reopening<V: View + ?Sized>(
    view: &V,
    table: Table,
    range: KeyBounds<'_>,
    visit: &mut SeekVisitor<'_>,
) -> Result<(), Error> {
    let mut start = None::<Vec<u8>>;
    loop {
        let low = start.as_deref().map_or(range.0, Bound::Included);
        let mut target = Vec::new();
        let mut advance = Advance::Next;
        let mut passed = 0;
        view.scan_with_removals(table, (low, range.1), Direction::Forward, &mut |key, value| {
            if advance == Advance::Seek && key < target.as_slice() {
                passed += 1;
            } else {
                passed = 0;
                advance = visit(key, value, &mut target);
            }
            let is_over = advance == Advance::Stop || passed == PASSED_KEYS_MAX;
            if is_over { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        if passed < PASSED_KEYS_MAX {
            return Ok(());
        }
        start = Some(target);
    }
}
