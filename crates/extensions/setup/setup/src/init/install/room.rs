//! Whether a host that is to join a restored member has room for its data. The old cluster stops
//! only after this check, since a joiner on a full disk would keep the new one closed.

use std::{fs, path::Path};

use anyhow::{Context, Result, ensure};
use quorate_cli_common::go;
use quorate_duties::DiskUser;
use quorate_vfs::{DiskFigures, RealVfs};

use crate::init::cluster::Configuration;

/// The bytes of the files below `directory`.
pub(super) fn bytes_below(directory: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(directory).with_context(|| format!("read {}", directory.display()))? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        bytes += if metadata.is_dir() { bytes_below(&entry.path())? } else { metadata.len() };
    }
    Ok(bytes)
}

/// Fails if the disk of `data`, which may not exist yet, lacks `bytes` above the reserve.
pub(super) fn check(data: &Path, bytes: u64, configuration: &Configuration) -> Result<()> {
    let Some(DiskFigures { total_bytes, free_bytes }) = RealVfs::measure_disk(data) else {
        return Ok(());
    };
    let reserve_bytes = reserve_bytes(total_bytes, configuration)?;
    ensure!(
        free_bytes.saturating_sub(reserve_bytes) >= bytes,
        "{} has {} free, and the restored data needs {} beside the member's reserve of {}. No \
         member was stopped. Make room, and repeat the steps. If a majority can do without this \
         host, delete its line with --room from the steps",
        data.display(),
        go::size(free_bytes),
        go::size(bytes),
        go::size(reserve_bytes)
    );
    Ok(())
}

fn reserve_bytes(disk_bytes: u64, configuration: &Configuration) -> Result<u64> {
    let has_store = configuration.setting("tikv")?.is_some_and(|it| it == "true");
    let user = if has_store { DiskUser::Regions } else { DiskUser::Keys };
    let flag = configuration.setting("disk-reserve-bytes")?.and_then(|it| it.parse().ok());
    Ok(user.reserve_bytes(disk_bytes, flag))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configuration(text: &str) -> Configuration {
        Configuration::parse("file".into(), text.into()).unwrap()
    }

    #[test]
    fn joiner_needs_room_for_the_staged_files_above_its_reserve() {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir(home.path().join("folder")).unwrap();
        fs::write(home.path().join("folder/file"), "123").unwrap();
        fs::write(home.path().join("file"), "1234").unwrap();
        assert_eq!(bytes_below(home.path()).unwrap(), 7);

        let data = home.path().join("not/made");
        let with_reserve = |bytes: u64| configuration(&format!("disk-reserve-bytes: {bytes}"));
        check(&data, 7, &with_reserve(0)).unwrap();
        #[cfg(target_os = "linux")]
        check(Path::new("/proc/sizeless"), 7, &with_reserve(0)).unwrap();
        for (bytes, reserve_bytes) in [(1 << 60, 0), (7, 1 << 60)] {
            let refusal = check(&data, bytes, &with_reserve(reserve_bytes)).unwrap_err();
            assert!(refusal.to_string().contains("Make room"), "{refusal}");
        }
        let reserve = |text| reserve_bytes(800, &configuration(text)).unwrap();
        assert_eq!(["name: a", "tikv: false", "tikv: true"].map(reserve), [100, 100, 200]);
    }
}
