//! The state machine and the log storage of the `service` example, in the test kit.

#[path = "../../examples/service/journal.rs"]
mod journal;
#[path = "../../examples/service/sqlite_log.rs"]
mod sqlite_log;

use std::{cell::Cell, path::PathBuf};

use quorate_test_support::cases;
use quorate_testkit::{LogStorageTest, Random, ReferenceModel, Simulation, Workload, crash_point};
use rusqlite::Connection;
use tempfile::TempDir;

use self::{
    journal::{Command, Journal},
    sqlite_log::SqliteLog,
};

struct Databases(TempDir, Cell<u64>);

impl Databases {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap(), Cell::new(0))
    }

    fn new_path(&self) -> PathBuf {
        self.0.path().join(self.1.replace(self.1.get() + 1).to_string())
    }
}

/// A commit whose hook returns true is rolled back.
fn crash_at_commits(database: &mut Connection) {
    database.commit_hook(Some(|| crash_point().is_err())).unwrap();
}

fn open_journal(path: PathBuf) -> Journal {
    let mut journal = Journal::open(path).unwrap();
    crash_at_commits(journal.database.get_mut());
    journal
}

impl Workload for Databases {
    type Machine = Journal;

    fn machine(&self) -> Journal {
        open_journal(self.new_path())
    }

    fn after_crash(&self, crashed: Journal, _: &mut Random) -> Journal {
        open_journal(crashed.path)
    }

    fn command(&self, random: &mut Random) -> Command {
        let tag = random.below(3).to_string();
        let line = format!("line\n{}", random.below(5));
        if random.percent(20) { Command::Delete(line) } else { Command::Append { tag, line } }
    }

    fn read(&self, journal: &Journal, _: &mut Random) -> String {
        format!("{:?} {:?}", journal.find("0").unwrap(), journal.lines().unwrap())
    }

    fn model(&self) -> Option<Box<dyn ReferenceModel<Journal>>> {
        Some(Box::new(Lines(Vec::new())))
    }
}

struct Lines(Vec<(i64, String)>);

impl ReferenceModel<Journal> for Lines {
    fn apply(&mut self, _: u64, command: Command) -> i64 {
        match command {
            Command::Append { line, .. } => {
                let number = self.0.last().map_or(1, |last| last.0 + 1);
                self.0.push((number, line));
                number
            }
            Command::Delete(line) => {
                self.0.extract_if(.., |it| it.1 == line).count().try_into().unwrap()
            }
        }
    }
}

fn open_log(path: impl AsRef<std::path::Path>) -> SqliteLog {
    let mut log = SqliteLog::open(path.as_ref()).unwrap();
    crash_at_commits(&mut log.0);
    log
}

impl LogStorageTest for Databases {
    type Storage = SqliteLog;

    fn storage(&self) -> SqliteLog {
        open_log(self.new_path())
    }

    fn after_crash(&self, crashed: SqliteLog, _: &mut Random) -> SqliteLog {
        open_log(crashed.0.path().unwrap())
    }
}

#[test]
fn journal_passes_the_simulation() {
    Simulation::new(Databases::new()).seeds(0..cases(1, 4)).members(3..=3).operations(50).check();
}

#[test]
fn sqlite_log_conforms() {
    quorate_testkit::check_log_storage(0..3, &Databases::new());
}
