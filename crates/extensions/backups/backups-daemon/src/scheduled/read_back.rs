//! Reads a member's earlier copies back, in turn, since a copy can rot after it was written.

use std::collections::BTreeMap;

use quorate_archive_target::Target;
use quorate_etcd_archive::{Error, copies::FullCopy};

/// After each new copy, earlier ones are read until they add up to this size.
const READ_BACK_BYTES: u64 = if cfg!(test) { 2 } else { 256 << 20 };

#[derive(Debug, Default)]
pub(super) struct ReadBack {
    /// The last copy that was read.
    place: String,
    /// The copies that could not be read, each with the reason.
    damaged: BTreeMap<String, String>,
}

impl ReadBack {
    /// Reads the next of the ascending `names`. A failure of the target ends this turn.
    pub(super) fn step(&mut self, target: &dyn Target, names: &[String]) -> Result<(), Error> {
        self.damaged.retain(|name, _| names.contains(name));
        let (read, unread) = names.split_at(names.partition_point(|it| *it <= self.place));
        let mut bytes = 0;
        for name in unread.iter().chain(read) {
            let checked = FullCopy::read(target, name).and_then(|copy| {
                bytes += copy.size_bytes();
                copy.check(target)
            });
            match checked {
                Ok(()) | Err(Error::Version { .. }) => drop(self.damaged.remove(name)),
                Err(error) if error.is_of_one_object() => {
                    self.damaged.insert(name.clone(), format!("{:#}", anyhow::Error::new(error)));
                }
                Err(error) => return Err(error),
            }
            self.place.clone_from(name);
            if bytes >= READ_BACK_BYTES {
                break;
            }
        }
        Ok(())
    }

    /// The text of the finding, while a copy is damaged.
    pub(super) fn damage(&self) -> Option<String> {
        let (name, why) = self.damaged.iter().next()?;
        let count = self.damaged.len();
        Some(format!("{count} of the earlier backups cannot be read back, such as {name}: {why}."))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use quorate_archive_target::Directory;
    use quorate_etcd_archive::copies::{self, CopyFileKind, CopyWriter};

    use super::*;

    #[test]
    fn damaged_copy_is_found_in_its_turn_and_reported_until_it_is_gone() {
        let home = tempfile::tempdir().unwrap();
        let target = Directory::new(home.path().into());
        let mut read_back = ReadBack::default();
        let names = [1000, 2000, 3000].map(|time_ms| {
            let mut out = CopyWriter::begin(&target, copies::new_name(time_ms, 1, 0), false);
            out.write_all(b"x").unwrap();
            out.end_file(CopyFileKind::Keys).unwrap();
            out.finish(FullCopy::default()).unwrap().name
        });
        target.put(&format!("copy-parts/{}-000000", names[2]), "rot".into()).unwrap();
        let mut step = |names| read_back.step(&target, names).map(|()| read_back.damage()).unwrap();
        assert_eq!(step(&names), None);
        assert!(step(&names).unwrap().contains(&names[2]));
        assert!(step(&names).is_some());
        assert_eq!(step(&names[..2]), None);
    }
}
