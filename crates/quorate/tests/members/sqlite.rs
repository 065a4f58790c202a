//! The state machine and the log storage of the `service` example, in the test kit.

#[path = "../../examples/service/journal.rs"]
mod journal;
#[path = "../../examples/service/sqlite_log.rs"]
mod sqlite_log;

use std::{cell::Cell, path::PathBuf};

use quorate::{Codec, Hosted, MessagePack};
use quorate_test_support::cases;
use quorate_testkit::{LogStorageTest, Model, Plan, Random, Test, crash_point};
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

fn open_journal(path: PathBuf) -> Hosted<Journal> {
    let mut journal = Journal::open(path).unwrap();
    crash_at_commits(journal.database.get_mut());
    Hosted::new(journal)
}

impl Test for Databases {
    type Machine = Hosted<Journal>;

    fn machine(&self) -> Hosted<Journal> {
        open_journal(self.new_path())
    }

    fn after_crash(&self, crashed: Hosted<Journal>, _: &mut Random) -> Hosted<Journal> {
        open_journal(crashed.into_inner().path)
    }

    fn command(&self, random: &mut Random) -> Vec<u8> {
        let (tag, line) = (random.below(3).to_string(), format!("line\n{}", random.below(5)));
        let command =
            if random.percent(20) { Command::Delete(line) } else { Command::Append { tag, line } };
        Hosted::<Journal>::encode(&command).unwrap()
    }

    fn read(&self, journal: &Hosted<Journal>, _: &mut Random) -> String {
        format!("{:?} {:?}", journal.find("0").unwrap(), journal.lines().unwrap())
    }

    fn model(&self) -> Box<dyn Model<i64>> {
        let mut lines = Vec::<(i64, String)>::new();
        Box::new(move |_: u64, command: &[u8]| match MessagePack::decode(command).unwrap() {
            Command::Append { line, .. } => {
                let number = lines.last().map_or(1, |last| last.0 + 1);
                lines.push((number, line));
                number
            }
            Command::Delete(line) => {
                lines.extract_if(.., |it| it.1 == line).count().try_into().unwrap()
            }
        })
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
    let plan = Plan { seeds: 0..cases(1, 4), members: 3..=3, operations: 50, ..Plan::default() };
    quorate_testkit::check(plan, Databases::new());
}

#[test]
fn sqlite_log_conforms() {
    quorate_testkit::check_log_storage(0..3, &Databases::new());
}
