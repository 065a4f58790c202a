//! Installs a received snapshot in place of a state.

use anyhow::Context;
use quorate_engine::Engine;
use quorate_storage::{StateDir, snapshot::Base};

use super::{Owner, receiver::ReceivedSnapshot};
use crate::bugs::Bug;

/// The most that is patched into the old state in place, in chunks' worth of bytes. A larger
/// difference goes into a new file while the old one stays readable; that takes time proportional
/// to the state, and little memory.
const PATCH_CHUNKS_MAX: usize = 64;

/// The engine with the new state, and the old engine if it is a different one.
type Installed = (Box<dyn Engine>, Option<Box<dyn Engine>>);

/// Durably turns the state in `old` into the snapshot's. Views of the old state stay valid while
/// its engine is kept.
///
/// Omitted pieces are taken from the snapshot's base. `old` is patched in place only if it still
/// equals that base, since the apply loop keeps running during a transfer.
///
/// # Errors
/// The disk failed. That is fatal.
pub(crate) fn install(
    dir: &StateDir,
    arrived: ReceivedSnapshot,
    mut old: Box<dyn Engine>,
    replica: &impl Owner,
) -> anyhow::Result<Installed> {
    let ReceivedSnapshot { file, base, claim: _claim } = arrived;
    if dir.install_files(&file, &mut *old).context("install a snapshot")? {
        return Ok((old, None));
    }
    let bytes_max = replica.env().chunk_bytes.saturating_mul(PATCH_CHUNKS_MAX);
    if let Some(base) = &base
        && (holds(&*old, base)? || replica.makes(Bug::MovedBasePatched))
        && dir.patch(&file, base, (&mut *old, bytes_max)).context("install a snapshot")?
    {
        return Ok((old, None));
    }
    if dir.install_into(&file, base.as_ref(), &mut *old).context("install a snapshot")? {
        return Ok((old, None));
    }
    let new = dir.install(file, base.as_ref()).context("install a snapshot")?;
    Ok((Box::new(new), Some(old)))
}

/// Whether the engine has not changed since the base was taken from it.
fn holds(engine: &dyn Engine, base: &Base) -> anyhow::Result<bool> {
    let now = engine.view()?.version();
    let then = base.view.version();
    Ok(now.is_some() && now == then)
}
