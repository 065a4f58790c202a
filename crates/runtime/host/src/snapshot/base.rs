//! The receiver's own state as the base of a snapshot. The receiver lists its pieces, in parts, so
//! that the sender can omit them.

use bytes::Bytes;
use quorate_engine::Error;
use quorate_storage::snapshot::{Base, Pieces};

use super::NewestState;

/// The state at the sender's first query. It is kept until the snapshot is installed over it.
#[derive(Debug)]
pub(crate) struct BaseScan {
    /// `None` if the state is damaged. It is then no longer read, and the snapshot replaces all of
    /// it.
    base: Option<(Base, Pieces)>,
    /// The last part that was sent.
    told: Option<BasePart>,
}

/// One part of the list of pieces that the receiver has.
#[derive(Clone, Debug)]
pub(crate) struct BasePart {
    pub(crate) number: u64,
    pub(crate) names: Bytes,
    pub(crate) is_last: bool,
}

impl BaseScan {
    pub(crate) fn new(state: NewestState, salt: u64, piece_bytes: u32) -> Self {
        let NewestState { view, tables, .. } = state;
        let is_whole = view.damage().is_none();
        let base = Base { view, tables };
        let pieces = Pieces::new(base.clone(), salt, piece_bytes);
        Self { base: is_whole.then_some((base, pieces)), told: None }
    }

    /// Whether the sender may omit pieces.
    pub(crate) fn is_of_use(&self) -> bool {
        self.base.is_some()
    }

    /// The part with this number; `None` if the query is stale.
    ///
    /// # Errors
    /// The state cannot be read, and earlier parts were sent: the transfer must restart.
    pub(crate) fn part(&mut self, number: u64) -> Result<Option<BasePart>, Error> {
        if let Some(told) = self.told.as_ref().filter(|told| told.number == number) {
            return Ok(Some(told.clone()));
        }
        let next =
            self.told.as_ref().map_or(Some(0), |told| (!told.is_last).then_some(told.number + 1));
        if next != Some(number) {
            return Ok(None);
        }
        let read =
            self.base.as_mut().map_or(Ok((Bytes::new(), true)), |(_, pieces)| pieces.next_part());
        let (names, is_last) = match read {
            Err(error) if number > 0 => return Err(error),
            Err(error) => {
                tracing::warn!(%error, "the local state is damaged: the snapshot is sent in full");
                self.base = None;
                (Bytes::new(), true)
            }
            Ok(read) => read,
        };
        let part = BasePart { number, names, is_last };
        self.told = Some(part.clone());
        Ok(Some(part))
    }

    pub(crate) fn into_base(self) -> Option<Base> {
        self.base.map(|(base, _)| base)
    }
}
