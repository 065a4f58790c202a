//! Encrypts the scheduled backups of etcd's keys. Each is verified with its own file key, which is
//! then discarded: the member never has the private key.

use std::{
    fs::File,
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate_age::{AgeFile, AgeWriter, BackupRecipients, DecryptingVfs};
use quorate_etcd_disk::backup::BackupCipher;
use quorate_vfs::{RealVfs, Vfs};

/// The free space that verification needs, as a multiple of the backup's size.
const VERIFY_ROOM_FACTOR: u64 = 2;

pub(super) struct AgeCipher {
    recipients: Arc<BackupRecipients>,
    scratch_dir: PathBuf,
}

impl AgeCipher {
    pub(super) fn new(recipients: Arc<BackupRecipients>, data_dir: &Path) -> Self {
        Self { recipients, scratch_dir: data_dir.join("backup.verify") }
    }
}

impl BackupCipher for AgeCipher {
    fn encrypt(
        &self,
        path: &Path,
        out: &mut dyn Write,
        fill: &mut dyn FnMut(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<Box<dyn Vfs>> {
        let mut out = AgeWriter::begin(out, &self.recipients)?;
        fill(&mut out)?;
        let key = out.finish()?;
        let file = AgeFile::read_back(Box::new(File::open(path)?), &key)?;
        let free_bytes = self.scratch_dir.parent().and_then(|dir| RealVfs.free_bytes(dir));
        check_room(file.size_bytes(), free_bytes)?;
        Ok(Box::new(DecryptingVfs::new(path, file)))
    }

    fn scratch_dir(&self) -> &Path {
        &self.scratch_dir
    }
}

/// Verification must not fill the log's disk, which would happen on all members at once.
fn check_room(backup_bytes: u64, free_bytes: Option<u64>) -> io::Result<()> {
    let needed = backup_bytes.saturating_mul(VERIFY_ROOM_FACTOR);
    free_bytes.filter(|free| *free < needed).map_or(Ok(()), |free| {
        Err(io::Error::other(format!(
            "verifying an encrypted backup needs {needed} bytes in the data directory, and {free} \
             are free"
        )))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_is_not_verified_on_a_data_disk_that_it_would_fill() {
        assert!(check_room(100, Some(200)).is_ok() && check_room(100, None).is_ok());
        assert!(check_room(100, Some(199)).unwrap_err().to_string().contains("needs 200 bytes"));
    }
}
