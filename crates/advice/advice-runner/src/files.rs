//! `advice/history` and `advice/state` in the data directory.
//!
//! Neither is synced, and neither is essential: damaged data is dropped and a failed write is lost,
//! each with a log line.

use std::{
    fs::{self, DirBuilder, File},
    io::{self, Read},
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::{
        Arc,
        mpsc::{self, SyncSender},
    },
    thread::{self, JoinHandle},
};

use parking_lot::Mutex;
use quorate_advice::{Adviser, SeriesHistory};

/// The writes that wait for the disk. More are dropped.
const WRITES_WAITING_MAX: usize = 64;
const HISTORY: &str = "history";
const STATE: &str = "state";

/// One write.
#[derive(Debug)]
pub(crate) enum FileWrite {
    /// Bytes of the history, at an offset.
    Row(u64, Vec<u8>),
    /// All of the families' state.
    State(Vec<u8>),
}

/// Loads the files in `dir` into the adviser.
pub(crate) fn load(dir: &Path, adviser: &mut Adviser) {
    let drop_file = |name| {
        let path = dir.join(name);
        tracing::warn!(path = %path.display(), "a file of the adviser is damaged, and is dropped");
        let _ = fs::remove_file(path);
    };
    if let Some(file) = read(&dir.join(HISTORY)) {
        match SeriesHistory::decode(&file) {
            Some((history, damaged)) => {
                *adviser.history_mut() = history;
                if damaged > 0 {
                    tracing::warn!(rows = damaged, "damaged rows of the history are left out");
                }
            }
            None => drop_file(HISTORY),
        }
    }
    if read(&dir.join(STATE)).is_some_and(|saved| !adviser.restore(&saved)) {
        drop_file(STATE);
    }
}

/// `None`: there is no such file. One that can't be read is empty.
fn read(path: &Path) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|it| it.take(SeriesHistory::FILE_BYTES).read_to_end(&mut bytes))
    {
        Ok(_) => Some(bytes),
        Err(error) => (error.kind() != io::ErrorKind::NotFound).then(Vec::new),
    }
}

/// Starts the thread that writes. It ends with its sender, and keeps `failure` up to date.
pub(crate) fn writer(
    dir: PathBuf,
    failure: Arc<Mutex<Option<String>>>,
) -> io::Result<(SyncSender<FileWrite>, JoinHandle<()>)> {
    let (sender, writes) = mpsc::sync_channel(WRITES_WAITING_MAX);
    let work = move || {
        for one in writes {
            let error = write(&dir, &one).err();
            *failure.lock() = error.map(|error| format!("{}: {error}", dir.display()));
        }
    };
    Ok((sender, thread::Builder::new().name("advice-files".into()).spawn(work)?))
}

fn write(dir: &Path, write: &FileWrite) -> io::Result<()> {
    // Not recursive: a data directory that was removed must not come back.
    match DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let open = |name, truncates| {
        File::options()
            .write(true)
            .create(true)
            .truncate(truncates)
            .mode(0o600)
            .open(dir.join(name))
    };
    match write {
        FileWrite::Row(offset, row) => {
            let file = open(HISTORY, false)?;
            if file.metadata()?.len() == 0 {
                file.write_all_at(SeriesHistory::FILE_HEADER, 0)?;
            }
            file.write_all_at(row, *offset)
        }
        FileWrite::State(saved) => {
            open("state.new", true)?.write_all_at(saved, 0)?;
            fs::rename(dir.join("state.new"), dir.join(STATE))
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_advice::{Resolution, Series, SeriesSample};

    use super::*;

    #[test]
    fn history_survives_a_restart_and_damaged_files_are_dropped() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("advice");
        let (sender, thread) = writer(dir.clone(), Arc::default()).unwrap();
        let (mut history, sample) =
            (SeriesHistory::default(), SeriesSample::default().with(Series::Writes, 7.0));
        for (offset, row) in (0..=10).flat_map(|second| history.record(second * 1000, &sample)) {
            sender.send(FileWrite::Row(offset, row)).unwrap();
        }
        sender.send(FileWrite::State(b"rubbish".to_vec())).unwrap();
        drop(sender);
        thread.join().unwrap();
        let loaded = || {
            let mut adviser = Adviser::new(Vec::new(), Vec::new());
            load(&dir, &mut adviser);
            format!(
                "{:?}",
                adviser.history().series(Series::Writes, Resolution::Seconds5, 0, 10_000)
            )
        };
        assert_eq!(loaded(), "[7.0, 7.0]");
        fs::write(dir.join(HISTORY), "rubbish").unwrap();
        assert_eq!(loaded(), "[NaN, NaN]");
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
    }

    /// Opening a named pipe for writing waits for a reader, as a write waits for a hanging disk.
    #[test]
    fn writes_for_a_hanging_disk_are_dropped() {
        let home = tempfile::tempdir().unwrap();
        let made = std::process::Command::new("mkfifo").arg(home.path().join(HISTORY)).status();
        assert!(made.unwrap().success());
        let (sender, _) = writer(home.path().to_owned(), Arc::default()).unwrap();
        let taken =
            (0..1000).filter(|_| sender.try_send(FileWrite::Row(0, vec![])).is_ok()).count();
        assert!((WRITES_WAITING_MAX..=WRITES_WAITING_MAX + 1).contains(&taken), "{taken}");
    }
}
