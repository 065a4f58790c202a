//! The file `damaged`, which carries a member's damage to its next process.
//!
//! ```text
//! <member, hexadecimal>
//! kind corrupt | kind unreadable <path> | kind old copy
//! <the error's text, which is only shown>
//! ```

use std::{io, path::Path};

use quorate_host::{Damage, OldCopy};
use quorate_raft::NodeId;
use quorate_vfs::{Open, Vfs, read_at_most, write_durably};

const FILE: &str = "damaged";
/// A longer note loses the end of its text.
const READ_BYTES: usize = 64 << 10;
const CORRUPT: &str = "kind corrupt";
const OLD_COPY: &str = "kind old copy";
const UNREADABLE: &str = "kind unreadable ";

#[derive(Debug, PartialEq, Eq)]
pub(super) struct DamageNote {
    pub(super) member: NodeId,
    pub(super) damage: Damage,
    /// The files are whole, and only outdated.
    pub(super) is_old_copy: bool,
    pub(super) text: String,
}

impl DamageNote {
    pub(super) fn new(member: NodeId, error: &anyhow::Error) -> Self {
        // An ordered rebuild names no file, and does not pass by itself either.
        let damage = Damage::of(error).unwrap_or(Damage::Corrupt);
        Self { member, damage, is_old_copy: error.is::<OldCopy>(), text: format!("{error:#}") }
    }

    /// `None` if there is no note, or it is not understood.
    pub(super) fn read(vfs: &dyn Vfs, data_dir: &Path) -> Option<Self> {
        let content = read_at_most(vfs, &data_dir.join(FILE), READ_BYTES).ok()?;
        let content = String::from_utf8_lossy(&content);
        let (member, rest) = content.split_once('\n')?;
        let member = NodeId(u64::from_str_radix(member, 16).ok()?);
        let (kind, text) = rest.split_once('\n')?;
        let (damage, text) = match kind.strip_prefix(UNREADABLE) {
            Some(path) => (Damage::Unreadable(path.into()), text),
            None if kind == CORRUPT || kind == OLD_COPY => (Damage::Corrupt, text),
            // Releases up to 0.2.0 wrote no kind.
            None => (Damage::Corrupt, rest),
        };
        Some(Self { member, damage, is_old_copy: kind == OLD_COPY, text: text.trim().to_owned() })
    }

    /// Stores the note durably. The next start may not read the damaged bytes, and the others may
    /// already have replaced the member if this process dies.
    pub(super) fn write(&self, vfs: &dyn Vfs, data_dir: &Path) {
        let kind = match &self.damage {
            Damage::Corrupt if self.is_old_copy => OLD_COPY.to_owned(),
            Damage::Corrupt => CORRUPT.to_owned(),
            Damage::Unreadable(path) => format!("{UNREADABLE}{}", path.display()),
        };
        let content = format!("{:x}\n{kind}\n{}\n", self.member.0, self.text);
        let path = data_dir.join(FILE);
        if let Err(error) = write_durably(vfs, &path, content.as_bytes()) {
            tracing::warn!(%error, path = %path.display(), "can't note that a file is damaged");
        }
    }

    /// Removes the note durably, if there is one.
    pub(super) fn remove(vfs: &dyn Vfs, data_dir: &Path) {
        let path = data_dir.join(FILE);
        if vfs.open(&path, Open::Read).is_err_and(|it| it.kind() == io::ErrorKind::NotFound) {
            return;
        }
        if let Err(error) = vfs.remove(&path).and_then(|()| vfs.sync_dir(data_dir)) {
            tracing::warn!(%error, path = %path.display(), "can't remove the note of damage; the next start will have the member replaced");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_node::LogError;
    use quorate_vfs::{BadSectorVfs, CrashStyle, MemoryVfs, UNREADABLE_SECTOR};

    use super::*;

    const DIR: &str = "volume: 1";
    const LOG: &str = "volume: 1/log";

    fn disk() -> MemoryVfs {
        let vfs = MemoryVfs::new();
        vfs.create_dir_all(DIR.as_ref()).unwrap();
        write_durably(&vfs, LOG.as_ref(), &[1; 100]).unwrap();
        vfs
    }

    /// The error's context reads like an unreadable sector, whatever its kind is.
    fn note(location: &str, what: &str) -> DamageNote {
        let error = LogError::Corrupt { location: location.into(), offset: 0, what: what.into() };
        let context = format!("{UNREADABLE}{LOG}\n{LOG}: corrupt at offset 0: {UNREADABLE_SECTOR}");
        DamageNote::new(NodeId(0xab), &anyhow::Error::from(error).context(context))
    }

    #[test]
    fn damage_is_over_only_if_it_was_a_sector_that_reads_again() {
        assert!(note(LOG, UNREADABLE_SECTOR).damage.is_over(&disk()));
        assert!(!note(LOG, "the block fails its checksum").damage.is_over(&disk()));
        assert!(!note("gone", UNREADABLE_SECTOR).damage.is_over(&disk()));
        let spoilt = BadSectorVfs::new(Arc::new(disk()), LOG.as_ref(), 99);
        assert!(!note(LOG, UNREADABLE_SECTOR).damage.is_over(&spoilt));
    }

    #[test]
    fn note_and_its_removal_survive_a_power_cut() {
        let vfs = disk();
        let found = || DamageNote::read(&vfs.crashed_copy(CrashStyle::LoseAll, 0), DIR.as_ref());
        for what in [UNREADABLE_SECTOR, "checksum"] {
            note(LOG, what).write(&vfs, DIR.as_ref());
            assert_eq!(found(), Some(note(LOG, what)));
        }
        DamageNote::remove(&vfs, DIR.as_ref());
        assert_eq!(found(), None);
    }

    #[test]
    fn note_of_an_earlier_release_is_lasting_damage() {
        let vfs = disk();
        write_durably(&vfs, &Path::new(DIR).join(FILE), b"ab\nchecksum\n").unwrap();
        let note = DamageNote::read(&vfs, DIR.as_ref()).unwrap();
        assert_eq!((note.member.0, note.damage, &*note.text), (0xab, Damage::Corrupt, "checksum"));
    }
}
