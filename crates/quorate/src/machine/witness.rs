//! The state machine of a member without data.

use super::{BoxError, StateMachine};

/// The state machine of a [witness](crate::Member::add_witness), which
/// [`Config::open_witness`](crate::Config::open_witness) starts, and of each of its groups. It holds
/// nothing and takes no commands. A witness starts with no other state machine, and no other member
/// starts with this one.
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
