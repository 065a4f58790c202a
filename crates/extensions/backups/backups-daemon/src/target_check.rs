//! `check-config`'s try of the backups' keys and targets.

use std::{io, path::Path, time::Duration};

use anyhow::Context;
use bytes::Bytes;
use quorate_age::BackupRecipients;
use quorate_archive_target::{Bounded, Error, Target, TargetUrl};
use quorate_cli_common::CliError;
use quorate_daemon::check_config::TARGET_FAILS;
use quorate_etcd_archive::copies;
use quorate_vfs::{RealVfs, Vfs};

use crate::BackupSchedule;

/// An empty file fits on a full disk.
const PROBE_BYTES: usize = 8 << 10;
/// The time for one call of a directory, whose share may hang.
const CALL_TIME_MAX: Duration = Duration::from_secs(10);

/// Lists each target, writes a small object there, reads it, and removes it.
pub(crate) fn run(backups: &BackupSchedule) -> Result<(), CliError> {
    if let Some(path) = &backups.encrypt_to {
        BackupRecipients::read(path).context("use --backup-encrypt-to")?;
    }
    for (flag, url) in backups.targets() {
        let target = url.open().with_context(|| format!("open the target of --{flag}"))?;
        if let Err(error) = attempt(&url, &Bounded::new(target, CALL_TIME_MAX)) {
            let text = format!("the member would serve, but cannot use --{flag}: {error:#}");
            return Err(CliError::Coded(TARGET_FAILS, text));
        }
    }
    Ok(())
}

fn attempt(url: &TargetUrl, target: &dyn Target) -> anyhow::Result<()> {
    copies::is_repository(target)?;
    if let TargetUrl::Directory(dir) = url
        && !dir.try_exists()?
    {
        return may_create(dir)
            .with_context(|| format!("create {url}; is its network file system mounted?"));
    }
    let name = format!("checked-{:016x}", RealVfs.random()?);
    target.put(&name, Bytes::from_static(&[0; PROBE_BYTES]))?;
    let read = target.get(&name);
    match target.delete(&name) {
        // Members need not be allowed to delete.
        Err(Error::Denied { .. }) => {}
        removed => removed?,
    }
    anyhow::ensure!(read?.is_some(), "the object {name} was written, and cannot be found");
    Ok(())
}

/// Creates nothing, since the directory would hide that a share is not mounted.
fn may_create(dir: &Path) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let nearest = dir.ancestors().find(|it| it.exists()).unwrap_or(&dir);
    Ok(rustix::fs::access(nearest, rustix::fs::Access::WRITE_OK | rustix::fs::Access::EXEC_OK)?)
}

#[cfg(test)]
mod tests {
    use std::{fs, sync::Arc};

    use quorate_archive_target::Page;

    use super::*;

    #[test]
    fn target_that_cannot_be_read_fails() {
        #[derive(Debug)]
        struct WriteOnly(Arc<dyn Target>);
        impl Target for WriteOnly {
            fn put(&self, name: &str, content: Bytes) -> Result<(), Error> {
                self.0.put(name, content)
            }
            fn get(&self, _: &str) -> Result<Option<Bytes>, Error> {
                Ok(None)
            }
            fn list(&self, prefix: &str, after: &str) -> Result<Page, Error> {
                self.0.list(prefix, after)
            }
            fn delete(&self, name: &str) -> Result<(), Error> {
                self.0.delete(name)
            }
        }
        let home = tempfile::tempdir().unwrap();
        let url = TargetUrl::Directory(home.path().to_owned());
        let refusal = attempt(&url, &WriteOnly(url.open().unwrap())).unwrap_err();
        assert!(refusal.to_string().contains("cannot be found"), "{refusal}");
    }

    #[test]
    fn target_is_tried_and_left_as_it_was() {
        let home = tempfile::tempdir().unwrap();
        fs::write(home.path().join("file"), "").unwrap();
        let tried = |name: &str| {
            run(&BackupSchedule { dir: Some(home.path().join(name)), ..BackupSchedule::default() })
        };
        assert!(tried("").is_ok() && tried("new/below").is_ok());
        assert!(matches!(tried("file/below"), Err(CliError::Coded(TARGET_FAILS, _))));
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
        let unusable = BackupSchedule {
            encrypt_to: Some(home.path().join("file")),
            ..BackupSchedule::default()
        };
        assert!(matches!(run(&unusable), Err(CliError::Failed(_))));
    }
}
