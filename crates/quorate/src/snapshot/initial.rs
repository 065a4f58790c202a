//! The folder `initial-states/`, which keeps the states that were replaced before any command.
//!
//! Such a state may be a service's only data, and no operator has given it up. So the files never
//! expire. The library cannot tell it from an empty one, but equal states share one file.

use std::path::Path;

use anyhow::Context;
use quorate_host::Host;
use quorate_raft::GroupId;

use super::{Head, SnapshotFile, SnapshotStore, link, set_aside};
use crate::{
    FrozenState,
    replicated::{Fingerprint, library_state},
};

const FOLDER: &str = "initial-states";

/// Has `write` make the file of the state with this `hash`, unless there is one.
fn keep(
    host: &Host,
    group: GroupId,
    hash: u64,
    write: impl FnOnce(&Path) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let dir = host.config.data_dir.join(FOLDER);
    let path = dir.join(format!("{hash:016x}"));
    if set_aside::exists(host, &path) {
        return Ok(());
    }
    host.vfs.create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
    write(&path)?;
    tracing::warn!(
        group = group.0,
        backup = %path.display(),
        "a state without commands is replaced: delete its backup unless it has data that you need"
    );
    Ok(())
}

impl SnapshotStore {
    /// Keeps the snapshot of the group's initial state.
    pub(crate) fn keep_initial(&self, host: &Host, file: &SnapshotFile) -> anyhow::Result<()> {
        keep(host, self.group, file.head.given, |path| link(host, &file.path, path))
    }

    /// Keeps the state of a state machine of any `group`. The file names none, since several may
    /// share it.
    pub(crate) fn keep_unapplied(
        &self,
        host: &Host,
        group: GroupId,
        mut freeze: impl FnMut() -> anyhow::Result<FrozenState>,
    ) -> anyhow::Result<()> {
        let state = Fingerprint::of(freeze()?, 0).context("the state cannot be written")?;
        keep(host, group, state.whole, |path| {
            let head = Head { library: library_state::initial().into(), ..Head::default() };
            let draft = || self.extra_draft(path);
            let (mut file, name) = self.write_file(draft, head, Some(freeze()?))?;
            name.rename(&mut file, path)
        })
    }
}
