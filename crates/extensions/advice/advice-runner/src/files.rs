//! `advice/history` and `advice/state` in the data directory.
//!
//! Neither is synced, and neither is essential: damaged data is dropped and a failed write is lost,
//! each with a log line.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use quorate_advice::{Adviser, SeriesHistory};
use quorate_tasks::{Runtime, Task};
use quorate_vfs::{Open, Vfs};
use tokio::sync::mpsc;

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
pub(crate) fn load(vfs: &dyn Vfs, dir: &Path, adviser: &mut Adviser) {
    let drop_file = |name| {
        let path = dir.join(name);
        tracing::warn!(path = %path.display(), "a file of the adviser is damaged, and is dropped");
        let _ = vfs.remove(&path);
    };
    if let Some(file) = read(vfs, &dir.join(HISTORY)) {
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
    if read(vfs, &dir.join(STATE)).is_some_and(|saved| !adviser.restore(&saved)) {
        drop_file(STATE);
    }
}

/// `None`: there is no such file. One that can't be read is empty.
fn read(vfs: &dyn Vfs, path: &Path) -> Option<Vec<u8>> {
    let content = vfs.open(path, Open::Read).and_then(|file| {
        let size_bytes = file.size_bytes()?.min(SeriesHistory::FILE_BYTES);
        let mut bytes = vec![0; usize::try_from(size_bytes).unwrap_or_default()];
        file.read_exact_at(&mut bytes, 0).map(|()| bytes)
    });
    match content {
        Ok(bytes) => Some(bytes),
        Err(error) => (error.kind() != io::ErrorKind::NotFound).then(Vec::new),
    }
}

/// Starts the thread that writes. It ends with its sender, and keeps `failure` up to date.
pub(crate) fn writer(
    runtime: &Runtime,
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    failure: Arc<Mutex<Option<String>>>,
) -> io::Result<(mpsc::Sender<FileWrite>, Task)> {
    let (sender, mut writes) = mpsc::channel(WRITES_WAITING_MAX);
    let work = async move {
        while let Some(one) = writes.recv().await {
            let error = write(&*vfs, &dir, &one).err();
            *failure.lock() = error.map(|error| format!("{}: {error}", dir.display()));
        }
    };
    Ok((sender, runtime.spawn("advice-files", work)?))
}

fn write(vfs: &dyn Vfs, dir: &Path, write: &FileWrite) -> io::Result<()> {
    let open = |name| match vfs.open(&dir.join(name), Open::Create) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // A data directory that was removed must not come back.
            vfs.list(dir.parent().ok_or(error)?)?;
            vfs.create_dir_all(dir)?;
            vfs.open(&dir.join(name), Open::Create)
        }
        opened => opened,
    };
    match write {
        FileWrite::Row(offset, row) => {
            let file = open(HISTORY)?;
            if file.size_bytes()? == 0 {
                file.write_all_at(SeriesHistory::FILE_HEADER, 0)?;
            }
            file.write_all_at(row, *offset)
        }
        FileWrite::State(saved) => {
            let draft = open("state.new")?;
            draft.set_len(0)?;
            draft.write_all_at(saved, 0)?;
            vfs.rename(&dir.join("state.new"), &dir.join(STATE))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_advice::{Resolution, Series, SeriesSample};
    use quorate_tasks::{SteppedTasks, block_on};
    use quorate_vfs::{MemoryVfs, RealVfs};

    use super::*;

    #[test]
    fn history_survives_a_restart_and_damaged_files_are_dropped() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("advice");
        let (sender, task) =
            writer(&Runtime::system(), Arc::new(RealVfs), dir.clone(), Arc::default()).unwrap();
        let mut history = SeriesHistory::default();
        let sample = SeriesSample::default().with(Series::Writes, 7.0);
        for (offset, row) in (0..=10).flat_map(|second| history.record(second * 1000, &sample)) {
            sender.blocking_send(FileWrite::Row(offset, row)).unwrap();
        }
        sender.blocking_send(FileWrite::State(b"rubbish".to_vec())).unwrap();
        drop(sender);
        assert!(block_on(task.join()).unwrap());
        let loaded = || {
            let mut adviser = Adviser::new(Vec::new(), Vec::new());
            load(&RealVfs, &dir, &mut adviser);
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

    /// A task that is never stepped stands still, as one does that waits for a hanging disk.
    #[test]
    fn writes_for_a_hanging_disk_are_dropped() {
        let tasks = SteppedTasks::default();
        let runtime = tasks.runtime(Arc::default(), 0, 0);
        let (sender, _task) =
            writer(&runtime, Arc::new(MemoryVfs::new()), "advice".into(), Arc::default()).unwrap();
        let taken =
            (0..1000).filter(|_| sender.try_send(FileWrite::Row(0, vec![])).is_ok()).count();
        assert_eq!(taken, WRITES_WAITING_MAX);
    }
}
