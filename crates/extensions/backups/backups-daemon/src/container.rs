//! Refuses to write backups into a container's own file system, which ends with the container.
//!
//! kubeadm keeps a member's flags when it writes the pod anew, but drops the mount of the backups
//! unless it is given `--patches`. That member would then begin a history which nothing keeps.

use std::path::Path;

use anyhow::ensure;
use quorate_etcd_server::ServerConfig;

use crate::{mounts::Mounts, schedule};

/// Fails if the data is on a volume, and a directory of the backups is not.
pub(crate) fn check(config: &ServerConfig, mounts: &Mounts) -> anyhow::Result<()> {
    let device = |dir: &Path| mounts.holding(dir).map(|it| &it.device);
    let is_in_root = |dir: &Path| device(dir) == device(Path::new("/"));
    // Without a volume for the data, nothing is meant to last.
    if !mounts.is_container() || is_in_root(&config.data_dir) {
        return Ok(());
    }
    for (flag, dir) in schedule(config).directories() {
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

    const CONTAINER: &str = "1 0 0:1 / / rw - overlay overlay rw\n2 1 8:1 / /v rw - ext4 /dev/a rw";
    const HOST: &str = "1 0 8:2 / / rw - ext4 /dev/b rw\n2 1 8:1 / /v rw - ext4 /dev/a rw";

    #[test]
    fn backups_of_a_container_need_a_volume_if_its_data_has_one() {
        for (mounts, data, target, is_refused) in [
            (CONTAINER, "/v/data", "/mnt/backups", true),
            (CONTAINER, "/v/data", "file:///mnt/backups", true),
            (CONTAINER, "/v/data", "/v/no/../../backups", true),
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
                let outcome = check(&config, &Mounts::parse(mounts));
                assert_eq!(outcome.is_err(), is_refused, "{data} {target} {outcome:?}");
            }
        }
    }
}
