//! Snapshots as a member writes them: a typed state has field names, and is read back.

use quorate::{
    FrozenState, StateMachine,
    simulation::{is_unreadable, snapshot_bytes},
};

use crate::failure::{Breach, Promise};

/// Writes a state, unless it could not be frozen.
pub(crate) fn write(frozen: Result<FrozenState, quorate::BoxError>) -> Result<Vec<u8>, Breach> {
    let fails =
        |error: String| Breach::new(Promise::Survives, format!("A snapshot fails: {error}"));
    snapshot_bytes(frozen.map_err(|error| fails(error.to_string()))?).map_err(|error| {
        if is_unreadable(&error) {
            let evidence = format!("A member would refuse the snapshot, and keep its log: {error}");
            Breach::new(Promise::RoundTrip, evidence)
        } else {
            fails(error.to_string())
        }
    })
}

/// The snapshot of `machine`.
pub(crate) fn of(machine: &impl StateMachine) -> Result<Vec<u8>, Breach> {
    write(machine.freeze_state())
}
