//! The marker files that allow a bootstrap, and that stop a second one.

use anyhow::{Context, ensure};
use quorate_vfs::{Open, RealVfs, Vfs};

use crate::{Config, FatalKind, error::REPLACE_ADVICE};

/// The next start may bootstrap the cluster. It is removed once the directory is claimed.
const BOOTSTRAP_FILE: &str = "bootstrap";
/// This member bootstrapped a cluster while its old one still existed.
const BOOTSTRAPPED_TWICE_FILE: &str = "founded-twice";

fn is_marked(config: &Config, name: &str) -> anyhow::Result<bool> {
    let path = config.data_dir.join(name);
    path.try_exists().with_context(|| format!("look for {}", path.display()))
}

fn mark(config: &Config, name: &str) -> anyhow::Result<()> {
    let dir = &config.data_dir;
    let path = config.data_dir.join(name);
    let created = RealVfs.create_dir_all(dir).and_then(|()| RealVfs.open(&path, Open::Create));
    created
        .and_then(|_| RealVfs.sync_dir(dir))
        .with_context(|| format!("create {}", path.display()))
}

/// Allows the next start to bootstrap the cluster.
pub(crate) fn bootstrap(config: &Config) -> anyhow::Result<()> {
    ensure!(
        config.seeds.is_none(),
        "only an initial member is bootstrapped: use `Config::founder`"
    );
    super::checked_identity(config)?;
    ensure!(
        !super::is_used(&RealVfs, config),
        FatalKind::Config.error(format!(
            "{} holds a member already: start it without `Config::bootstrap`",
            config.data_dir.display()
        ))
    );
    mark(config, BOOTSTRAP_FILE)
}

/// Whether an unused directory may bootstrap the cluster.
pub(super) fn may_bootstrap(config: &Config) -> anyhow::Result<bool> {
    Ok(config.seeds.is_none() && (config.founds_implicitly || is_marked(config, BOOTSTRAP_FILE)?))
}

/// Uses the bootstrap up, before the member meets a peer or takes a command.
pub(crate) fn end_bootstrap(config: &Config) -> anyhow::Result<()> {
    if !is_marked(config, BOOTSTRAP_FILE)? {
        return Ok(());
    }
    let path = config.data_dir.join(BOOTSTRAP_FILE);
    let removed = RealVfs.remove(&path).and_then(|()| RealVfs.sync_dir(&config.data_dir));
    removed.with_context(|| format!("remove {}", path.display()))
}

/// Keeps the member from starting again: it would serve until its old cluster next calls.
pub(crate) fn mark_bootstrapped_twice(config: &Config) -> anyhow::Result<()> {
    mark(config, BOOTSTRAPPED_TWICE_FILE)
}

/// Fails if the directory was [marked](mark_founded_twice).
pub(crate) fn check_bootstrapped_once(config: &Config) -> anyhow::Result<()> {
    ensure!(
        !is_marked(config, BOOTSTRAPPED_TWICE_FILE)?,
        FatalKind::Mismatch.error(format!(
            "member {} bootstrapped a second cluster, and its old \
         one still runs without the commands that were acknowledged here. To return to the old \
         cluster, set this directory aside, {REPLACE_ADVICE} and `Config::join`. To keep the new \
         one, stop the old members and remove {}",
            config.me,
            config.data_dir.join(BOOTSTRAPPED_TWICE_FILE).display()
        ))
    );
    Ok(())
}
