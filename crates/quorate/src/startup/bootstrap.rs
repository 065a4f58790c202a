//! The marker file that stops a second bootstrap.

use anyhow::{Context, ensure};
use quorate_vfs::{Open, RealVfs, Vfs};

use crate::{Config, FatalKind, error::REPLACE_ADVICE};

/// This member bootstrapped a cluster while its old one still existed.
const BOOTSTRAPPED_TWICE_FILE: &str = "founded-twice";

/// Keeps the member from starting again: it would serve until its old cluster next calls.
pub(crate) fn mark_bootstrapped_twice(config: &Config) -> anyhow::Result<()> {
    let path = config.data_dir.join(BOOTSTRAPPED_TWICE_FILE);
    let created = RealVfs.open(&path, Open::Create);
    created
        .and_then(|_| RealVfs.sync_dir(&config.data_dir))
        .with_context(|| format!("create {}", path.display()))
}

/// Fails if the directory was [marked](mark_bootstrapped_twice).
pub(crate) fn check_bootstrapped_once(config: &Config) -> anyhow::Result<()> {
    let path = config.data_dir.join(BOOTSTRAPPED_TWICE_FILE);
    ensure!(
        !path.try_exists().with_context(|| format!("look for {}", path.display()))?,
        FatalKind::Mismatch.error(format!(
            "member {} bootstrapped a second cluster, and its old \
         one still runs without the commands that were acknowledged here. To return to the old \
         cluster, set this directory aside, {REPLACE_ADVICE} and `Config::join`. To keep the new \
         one, stop the old members and remove {}",
            config.me,
            path.display()
        ))
    );
    Ok(())
}
