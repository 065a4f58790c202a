//! A snapshot takes the place of a state.

use anyhow::Context;
use quorate_engine::Engine;
use quorate_storage::{StateDir, snapshot::Base};

use super::{Owner, receiver::ReceivedSnapshot};
use crate::bugs::Bug;

/// So many chunks' bytes may the writes take that turn the old state into the new one at once. Where it is more, a new file is
/// written, beside which the old one goes on: that takes as long as the state is large, and little memory.
const PATCH_CHUNKS_MAX: usize = 64;

/// The engine with the new state, and the old one where it is another.
type Installed = (Box<dyn Engine>, Option<Box<dyn Engine>>);

/// Turns the state in `old` into the snapshot's, durably. Views of the old one go on, as long as its engine is kept.
///
/// Where a part of the snapshot was left out, it is taken from its base. `old` itself is changed only where it still holds what the
/// base shows: the apply side goes on while a snapshot comes.
///
/// # Errors
/// Those of the disk; final.
pub(crate) fn install(
    dir: &StateDir,
    arrived: ReceivedSnapshot,
    mut old: Box<dyn Engine>,
    replica: &impl Owner,
) -> anyhow::Result<Installed> {
    let ReceivedSnapshot { file, base } = arrived;
    let bytes_max = replica.env().chunk_bytes.saturating_mul(PATCH_CHUNKS_MAX);
    if let Some(base) = &base
        && (holds(&*old, base)? || replica.makes(Bug::MovedBasePatched))
        && dir.patch(&file, base, (&mut *old, bytes_max)).context("install a snapshot")?
    {
        return Ok((old, None));
    }
    let new = dir.install(file, base.as_ref()).context("install a snapshot")?;
    Ok((Box::new(new), Some(old)))
}

/// Whether the engine has not changed since the base was taken from it.
fn holds(engine: &dyn Engine, base: &Base) -> anyhow::Result<bool> {
    let (now, then) = (engine.view()?.version(), base.view.version());
    Ok(now.is_some() && now == then)
}
