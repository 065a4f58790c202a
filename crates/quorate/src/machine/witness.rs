//! The state machine of a member without data.

use std::io::Read;

use super::{BoxError, FrozenState, StateMachine};

/// The state machine of a [witness](crate::Member::add_witness), which
/// [`Config::open_witness`](crate::Config::open_witness) starts, and of each of its groups. It
/// holds nothing and takes no commands. A witness starts with no other state machine, and no other
/// member starts with this one.
#[derive(Clone, Copy, Debug, Default)]
pub struct Witness;

impl StateMachine for Witness {
    type Answer = ();

    fn try_apply_batch(
        &mut self,
        batch: &[(u64, &[u8])],
        answers: &mut Vec<()>,
    ) -> Result<(), BoxError> {
        answers.extend(batch.iter().map(drop));
        Ok(())
    }

    fn freeze_state(&self) -> Result<FrozenState, BoxError> {
        Ok(FrozenState::new(|_| Ok(())))
    }

    fn restore_from(&mut self, _index: u64, from: &mut dyn Read) -> Result<(), BoxError> {
        std::io::copy(from, &mut std::io::sink())?;
        Ok(())
    }

    fn encode_answer((): &()) -> Result<Vec<u8>, BoxError> {
        Ok(Vec::new())
    }

    fn decode_answer(_: &[u8]) -> Result<(), BoxError> {
        Ok(())
    }
}
