//! Runs the log-structured engine's compaction as jobs, and slows writers when that falls behind.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use quorate_etcd_kv::Store;

use crate::shared::{MachineInput, Shared};

/// How long a write is held back at full pressure, where the apply side compacts by itself.
const WRITE_DELAY_MAX: Duration = Duration::from_millis(50);

/// Starts the next step, if one is due. Returns whether it did; [`MachineInput::FilesCompacted`]
/// then follows.
///
/// # Errors
/// An earlier step failed, which is fatal.
pub(crate) fn start(
    shared: &Arc<Shared>,
    store: &mut Store,
) -> Result<bool, quorate_etcd_kv::Error> {
    let Some(step) = store.next_file_compaction()? else { return Ok(false) };
    let server = Arc::clone(shared);
    let job = move || {
        // The engine reports a panic like any other failure, at its next call.
        let _ = catch_unwind(AssertUnwindSafe(step));
        server.tell_machine(MachineInput::FilesCompacted);
    };
    if let Err(error) = shared.host.jobs.run("compact", Box::new(job)) {
        tracing::warn!(%error, "no thread compacts the state's files: writes wait for it");
        store.next_file_compaction()?.into_iter().for_each(|step| step());
        shared.tell_machine(MachineInput::FilesCompacted);
    }
    Ok(true)
}

/// Publishes how compaction stands.
pub(crate) fn report(shared: &Shared, store: &Store) {
    if let Some(status) = store.file_compaction() {
        shared.state.sizes.pressure.store(status.pressure.into(), Relaxed);
        shared.state.sizes.retained.store(status.retained_bytes, Relaxed);
    }
}

/// Has an idle apply side look for files whose last reader has left. To be called at each tick.
pub(crate) fn tick(shared: &Shared) {
    if shared.state.sizes.retained.load(Relaxed) > 0 {
        shared.replica.wake_machine();
    }
}

/// How long a client's write waits before it is proposed. It grows with the square of the pressure,
/// so that a short backlog costs little; below a millisecond there is none.
pub(crate) fn write_delay(shared: &Shared) -> Option<Duration> {
    let pressure = u32::try_from(shared.state.sizes.pressure.load(Relaxed).min(1000)).ok()?;
    let delay = WRITE_DELAY_MAX / 1_000_000 * (pressure * pressure);
    (delay >= Duration::from_millis(1)).then_some(delay)
}
