//! What the receiver of a snapshot has already, told in parts.

use bytes::Bytes;
use quorate_engine::Error;
use quorate_storage::snapshot::{Base, Pieces};

use super::NewestState;

/// The state that was here when the sender first asked. It is kept until the snapshot is installed over it.
#[derive(Debug)]
pub(crate) struct BaseScan {
    /// `None`: the state is damaged. It is not looked at any more, and the snapshot takes its place whole.
    base: Option<(Base, Pieces)>,
    /// The last part that was told.
    told: Option<BasePart>,
}

/// Names of pieces that are here.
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

    /// Whether the sender may leave something out.
    pub(crate) fn is_of_use(&self) -> bool {
        self.base.is_some()
    }

    /// This part. `None`: the sender has it.
    ///
    /// # Errors
    /// The state can't be read, and the sender knows parts of it: it has to begin anew.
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
                tracing::warn!(%error, "the state here is damaged: all of it is sent anew");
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
