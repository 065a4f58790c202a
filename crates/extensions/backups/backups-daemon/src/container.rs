//! Refuses to write backups into a container's own file system, which ends with the container.
//!
//! kubeadm keeps a member's flags when it writes the pod anew, but drops the mount of the backups
//! unless it is given `--patches`. That member would then begin a history which nothing keeps.

use std::{fs, os::unix::fs::MetadataExt, path::Path};

use anyhow::ensure;
use quorate_archive_target::TargetUrl;
use quorate_daemon::health::checklist::nearest;
use quorate_etcd_server::ServerConfig;

use crate::schedule;

/// Fails if the data is on a volume, and a directory of the backups is not.
pub(crate) fn check(config: &ServerConfig) -> anyhow::Result<()> {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    check_with(config, &mounts, &|dir| nearest(dir, |it| Some(it.metadata().ok()?.dev())))
}

fn check_with(
    config: &ServerConfig,
    mounts: &str,
    device: &dyn Fn(&Path) -> Option<u64>,
) -> anyhow::Result<()> {
    // The last mount at a path hides the earlier ones.
    let root = mounts.lines().rfind(|line| line.split(' ').nth(1) == Some("/"));
    let is_container = root.is_some_and(|line| line.split(' ').nth(2) == Some("overlay"));
    let is_in_root = |dir: &Path| device(dir) == device(Path::new("/"));
    // Without a volume for the data, nothing is meant to last.
    if !is_container || is_in_root(&config.data_dir) {
        return Ok(());
    }
    let backups = schedule(config);
    let scheduled = backups.dir.as_deref().and_then(Path::to_str);
    for (flag, target) in [("archive-to", backups.archive.to.as_deref()), ("backup-dir", scheduled)]
    {
        let Some(Ok(TargetUrl::Directory(dir))) = target.map(TargetUrl::parse) else { continue };
        ensure!(
            !is_in_root(&dir),
            "--{flag} {} is inside this container, and would be lost with it: mount a volume \
             there. Under kubeadm, repeat the join or upgrade with --patches",
            dir.display()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BackupSchedule;

    const CONTAINER: &str =
        "rootfs / rootfs rw 0 0\noverlay / overlay rw 0 0\n/dev/a /v ext4 rw 0 0";
    const HOST: &str = "/dev/a / ext4 rw 0 0\noverlay /pod overlay rw 0 0";

    #[test]
    fn backups_of_a_container_need_a_volume_if_its_data_has_one() {
        for (mounts, data, target, is_refused) in [
            (CONTAINER, "/v/data", "/mnt/backups", true),
            (CONTAINER, "/v/data", "file:///mnt/backups", true),
            (CONTAINER, "/v/data", "/v/backups", false),
            (CONTAINER, "/v/data", "s3://backups", false),
            (CONTAINER, "/data", "/mnt/backups", false),
            (HOST, "/v/data", "/mnt/backups", false),
        ] {
            for is_archive in [true, false] {
                let mut config = ServerConfig { data_dir: data.into(), ..ServerConfig::default() };
                let backups: &mut BackupSchedule = config.extensions.edit();
                if is_archive {
                    backups.archive.to = Some(target.to_owned());
                } else {
                    backups.dir = Some(target.into());
                }
                let outcome =
                    check_with(&config, mounts, &|dir| Some(dir.starts_with("/v").into()));
                assert_eq!(outcome.is_err(), is_refused, "{data} {target} {outcome:?}");
            }
        }
    }
}
