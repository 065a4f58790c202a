//! Counters in one `SQLite` database for each group, and their test in simulated clusters.
//!
//! ```sh
//! cargo run -p quorate --example on_disk
//! ```

#![allow(clippy::print_stdout, reason = "it is here to show something")]
#![allow(clippy::unwrap_used, reason = "a workload fails its test by a panic")]

use std::{collections::BTreeMap, fs, io::Read, path::Path};

use parking_lot::Mutex;
use quorate::{Batch, BoxError, Config, FrozenState, LogPosition, Machine, MessagePack, Start};
use quorate_testkit::{Random, ReferenceModel, Simulation, Workload};
use rusqlite::Connection;

/// One transaction lasts from each `sync` to the next. After a crash, the log brings the rest back.
struct Counters {
    database: Mutex<Connection>,
    position: LogPosition,
}

impl Counters {
    fn open(database: Connection) -> Result<Self, BoxError> {
        database.execute_batch(
            "CREATE TABLE IF NOT EXISTS counters (name TEXT PRIMARY KEY, count INTEGER);
             CREATE TABLE IF NOT EXISTS position AS SELECT 0 AS applied, 0 AS owner;
             BEGIN",
        )?;
        let (index, owner): (i64, i64) =
            database.query_row("SELECT * FROM position", (), |row| row.try_into())?;
        let position = LogPosition { index: index.try_into()?, owner: owner.try_into()? };
        Ok(Self { database: Mutex::new(database), position })
    }

    fn store(&mut self, position: LogPosition) -> Result<(), BoxError> {
        let row = (i64::try_from(position.index)?, i64::try_from(position.owner)?);
        self.database.lock().execute("UPDATE position SET applied = ?, owner = ?", row)?;
        self.position = position;
        Ok(())
    }
}

impl Machine for Counters {
    type Command = String;
    type Answer = i64;
    type Codec = MessagePack;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<String>) -> Result<Vec<i64>, BoxError> {
        self.store(batch.position())?;
        let add = "INSERT INTO counters VALUES (?, 1)
                   ON CONFLICT DO UPDATE SET count = count + 1 RETURNING count";
        let database = self.database.get_mut();
        batch.try_map(|_index, name| Ok(database.query_row(add, [name], |row| row.get(0))?))
    }

    fn position(&self) -> Option<LogPosition> {
        Some(self.position)
    }

    fn sync(&self) -> Result<(), BoxError> {
        Ok(self.database.lock().execute_batch("COMMIT; BEGIN")?)
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        let database = self.database.lock();
        let mut all = database.prepare("SELECT * FROM counters ORDER BY name")?;
        let rows: Vec<(String, i64)> =
            all.query_map((), |row| row.try_into())?.collect::<Result<_, _>>()?;
        Ok(FrozenState::new(move |to| Ok(serde_json::to_writer(to, &rows)?)))
    }

    fn restore(&mut self, from: &mut dyn Read, position: LogPosition) -> Result<(), BoxError> {
        let database = self.database.get_mut();
        database.execute("DELETE FROM counters", ())?;
        for row in serde_json::from_reader::<_, Vec<(String, i64)>>(from)? {
            database.execute("INSERT INTO counters VALUES (?, ?)", row)?;
        }
        self.store(position)
    }
}

/// Starts a member, counts one visit in group 7, and stops it.
async fn visit(directory: &Path, start: Start) -> Result<i64, BoxError> {
    let states = directory.join("states");
    let folder = move |group: u64| states.join(group.to_string());
    let folder_to_delete = folder.clone();
    let open = move |group: u64| {
        fs::create_dir_all(folder(group))?;
        Counters::open(Connection::open(folder(group).join("counters.db"))?)
    };
    let member = Config::founder(directory.join("raft"), 1, [(1, "127.0.0.1:0")])
        .groups(open.clone())
        .on_group_deleted(move |group| drop(fs::remove_dir_all(folder_to_delete(group))))
        .open(start, open(0)?)
        .await?;
    member.create_group(7, &[1]).await?;
    let count = member.replica::<Counters>(7).await?.propose(&"visits".into()).await?;
    member.stop()?;
    Ok(count)
}

struct Counting;

impl Workload for Counting {
    type Machine = Counters;

    fn machine(&self) -> Counters {
        Counters::open(Connection::open_in_memory().unwrap()).unwrap()
    }

    fn command(&self, random: &mut Random) -> String {
        format!("counter-{}", random.below(3))
    }

    fn after_crash(&self, crashed: Counters, random: &mut Random) -> Counters {
        let database = crashed.database.into_inner();
        database.execute_batch(if random.percent(50) { "ROLLBACK" } else { "COMMIT" }).unwrap();
        Counters::open(database).unwrap()
    }

    fn model(&self) -> Option<Box<dyn ReferenceModel<Counters>>> {
        Some(Box::new(Expected(BTreeMap::new())))
    }
}

struct Expected(BTreeMap<String, i64>);

impl ReferenceModel<Counters> for Expected {
    fn apply(&mut self, _index: u64, name: String) -> i64 {
        *self.0.entry(name).and_modify(|count| *count += 1).or_insert(1)
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    let directory = tempfile::tempdir()?;
    for start in [Start::Found, Start::Resume] {
        println!("visit {}", visit(directory.path(), start).await?);
    }
    Simulation::new(Counting).groups(2).members(3..=5).seeds(0..3).check();
    println!("three simulated clusters keep their promises");
    Ok(())
}
