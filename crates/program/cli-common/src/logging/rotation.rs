//! Log rotation with etcd's settings and file names: a full `etcd.log` becomes
//! `etcd-2006-01-02T15-04-05.000.log`, in UTC. A background thread compresses and removes old
//! files.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    thread::{self, JoinHandle},
    time::Duration,
};

use flate2::{Compression, write::GzEncoder};
use quorate_sorted::SharedSort;
use serde::Deserialize;

use super::timestamp::Timestamp;

/// The default size limit of a file, in MiB.
const MEBIBYTES_DEFAULT: u32 = 100;
/// The time in a name, with a zero for each digit.
const TIME_SHAPE: &str = "0000-00-00T00-00-00.000";

/// `--log-rotation-config-json`.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Rotation {
    /// The size limit of a file, in MiB; 0: the default.
    maxsize: u32,
    /// The days that old files are kept; 0: no limit.
    maxage: u32,
    /// The number of old files that are kept; 0: all.
    maxbackups: usize,
    /// Whether they are compressed with gzip.
    compress: bool,
}

/// The current log file.
#[derive(Debug)]
pub(super) struct RotatedFile {
    file: File,
    bytes: u64,
    path: PathBuf,
    rotation: Rotation,
    tidying: Option<JoinHandle<io::Result<()>>>,
}

impl RotatedFile {
    pub(super) fn new(file: File, path: &Path, rotation: Rotation) -> Self {
        let bytes = file.metadata().map_or(0, |found| found.len());
        Self { file, bytes, path: Path::new(".").join(path), rotation, tidying: None }
    }

    /// Writes a whole line to one file: to the full one, if rotation fails.
    pub(super) fn write_line(&mut self, line: &[u8]) -> io::Result<()> {
        let mebibytes =
            if self.rotation.maxsize == 0 { MEBIBYTES_DEFAULT } else { self.rotation.maxsize };
        let is_full = self.bytes + line.len() as u64 > u64::from(mebibytes) << 20;
        let rotated = if is_full { self.rotate() } else { Ok(()) };
        self.bytes += line.len() as u64;
        self.file.write_all(line).and(rotated)
    }

    fn rotate(&mut self) -> io::Result<()> {
        let (before, behind) = around_time(&self.path);
        let time = Timestamp::now().for_file_name().map_err(io::Error::other)?;
        if self.path.exists() {
            fs::rename(&self.path, self.path.with_file_name(format!("{before}{time}{behind}")))?;
        }
        let permissions = self.file.metadata()?.permissions();
        (self.file, self.bytes) = (File::options().create(true).append(true).open(&self.path)?, 0);
        self.file.set_permissions(permissions)?;
        // If a cleanup is still running, the next one handles the new file.
        if self.tidying.as_ref().is_none_or(JoinHandle::is_finished) {
            let path = self.path.clone();
            let rotation = self.rotation;
            let thread = thread::Builder::new().name("old-logs".into());
            self.tidying = Some(thread.spawn(move || tidy(&path, rotation))?);
        }
        Ok(())
    }
}

/// The prefix and the suffix of the time in an old file's name.
fn around_time(path: &Path) -> (String, String) {
    let behind = path.extension().map(|extension| format!(".{}", extension.display()));
    (format!("{}-", path.file_stem().unwrap_or_default().display()), behind.unwrap_or_default())
}

/// The names of the old files, newest first.
fn old_names(path: &Path) -> io::Result<Vec<String>> {
    let (before, behind) = around_time(path);
    let is_old = |name: &String| {
        let rest = name.trim_end_matches(".gz").strip_prefix(&before);
        let time = rest.and_then(|rest| rest.strip_suffix(&behind));
        time.is_some_and(|time| time.replace(|c: char| c.is_ascii_digit(), "0") == TIME_SHAPE)
    };
    let entries = fs::read_dir(path.parent().unwrap_or(path))?;
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let mut names: Vec<_> = names.filter(is_old).collect();
    names.shared_sort_by(|one, other| other.cmp(one));
    Ok(names)
}

fn tidy(path: &Path, rotation: Rotation) -> io::Result<()> {
    let age_max = Duration::from_hours(24) * rotation.maxage;
    for (newer, name) in old_names(path)?.iter().enumerate() {
        let old = path.with_file_name(name);
        let age = old.metadata()?.modified()?.elapsed().unwrap_or_default();
        if (1..=newer).contains(&rotation.maxbackups) || (rotation.maxage > 0 && age > age_max) {
            fs::remove_file(old)?;
        } else if rotation.compress && old.extension().is_none_or(|extension| extension != "gz") {
            compress(&old, &path.with_file_name(format!("{name}.gz")))?;
        }
    }
    Ok(())
}

fn compress(from: &Path, to: &Path) -> io::Result<()> {
    let file = File::create(to)?;
    file.set_permissions(from.metadata()?.permissions())?;
    let mut packed = GzEncoder::new(file, Compression::default());
    io::copy(&mut File::open(from)?, &mut packed)?;
    packed.finish()?.sync_all()?;
    fs::remove_file(from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_file_is_put_aside_and_only_its_own_old_ones_go() {
        let dir = tempfile::tempdir().unwrap();
        let [path, oldest, other] = ["e.log", "e-2001-01-01T00-00-00.000.log", "e-events.log"]
            .map(|name| dir.path().join(name));
        let [file, ..] = [&path, &oldest, &other].map(|path| File::create(path).unwrap());
        let rotation = Rotation { maxsize: 1, maxage: 0, maxbackups: 1, compress: true };
        let mut log = RotatedFile::new(file, &path, rotation);
        log.write_line(&vec![b'a'; 1 << 20]).unwrap();
        log.write_line(b"next").unwrap();
        log.tidying.unwrap().join().unwrap().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"next");
        assert!(other.exists() && !oldest.exists());
        let [name] = &old_names(&path).unwrap()[..] else { panic!("one is kept") };
        let unpacked = flate2::read::GzDecoder::new(File::open(dir.path().join(name)).unwrap());
        assert_eq!(io::read_to_string(unpacked).unwrap().len(), 1 << 20);
    }
}
