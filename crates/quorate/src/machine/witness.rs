//! The state machine of a member without data.

use super::{BoxError, StateMachine};

/// The state machine of a [witness](crate::Member::add_witness), for [`Config::start`] and for each
/// of its groups. It holds nothing and takes no commands. A witness starts with no other state
/// machine, and no other member starts with this one.
///
/// [`Config::start`]: crate::Config::start
#[derive(Clone, Copy, Debug, Default)]
pub struct Witness;

impl StateMachine for Witness {
    type Answer = ();

    fn apply(&mut self, _index: u64, _command: &[u8]) {}

    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _snapshot: &[u8]) {}

    fn check_command(_command: &[u8]) -> Result<(), BoxError> {
        Err("a witness takes no commands".into())
    }
}
