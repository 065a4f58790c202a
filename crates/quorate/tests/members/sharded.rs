//! The sharded example as four processes. The `sharded` job of `interop` runs it with 1,000 shards.

use std::{
    collections::BTreeSet,
    io::{self, BufRead, BufReader, Write},
    net::TcpStream,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
};

use quorate_test_support::{PATIENCE, cases, wait_for, wait_until};

use super::examples::{Process, example};

const WRITERS: u64 = 4;
/// The writes of each round. The kill comes after a quarter of them.
const WRITES: u64 = 60;

fn host() -> String {
    super::address(1).replace(":2380", "")
}

fn ask_member(id: u64, line: &str) -> io::Result<String> {
    let mut member = TcpStream::connect(format!("{}:{}", host(), 7400 + id))?;
    member.set_read_timeout(Some(PATIENCE))?;
    member.write_all(format!("{line}\n").as_bytes())?;
    let answer = BufReader::new(member).lines().next().ok_or(io::ErrorKind::UnexpectedEof)??;
    if answer.starts_with("error") { Err(io::Error::other(answer)) } else { Ok(answer) }
}

fn ask_at(id: u64, line: &str) -> String {
    wait_for(|| ask_member(id, line).map_err(|error| format!("{line}: {error}")))
}

/// Asks the members in turn until one answers.
fn ask(line: &str) -> String {
    static TURN: AtomicU64 = AtomicU64::new(0);
    let first = TURN.fetch_add(1, Relaxed);
    wait_for(|| {
        let mut errors = Vec::new();
        let mut answers = (first..first + 4).map(|turn| ask_member(turn % 4 + 1, line));
        let answer = answers.find_map(|answer| answer.map_err(|error| errors.push(error)).ok());
        answer.ok_or_else(|| format!("{line}: {errors:?}"))
    })
}

#[test]
fn sharded_store_keeps_acknowledged_writes_under_kill_9_moves_and_recovery() {
    // The placements repeat after four shards.
    let shards: u64 = cases(4, 16);
    let directory = tempfile::tempdir().unwrap();
    let start = |id: u64, found: Option<&str>| {
        let arguments = [host(), shards.to_string(), id.to_string()];
        Process::serving(example("sharded").arg(directory.path()).args(arguments).args(found))
    };
    let mut members = [1, 2, 3, 4].map(|id| start(id, Some("found")));
    ask("create");
    let acknowledged = Mutex::new(Vec::new());
    let count = || acknowledged.lock().unwrap().len() as u64;
    for (id, member) in (1..).zip(&mut members) {
        thread::scope(|scope| {
            for writer in 0..WRITERS {
                let acknowledged = &acknowledged;
                scope.spawn(move || {
                    for key in (0..WRITES / WRITERS).map(|it| format!("{id}-{writer}-{it}")) {
                        let shard = ask(&format!("set {key} {key}"));
                        acknowledged.lock().unwrap().push((key, shard));
                    }
                });
            }
            wait_until("writes are acknowledged", || count() >= (id - 1) * WRITES + WRITES / 4);
            // The killed member gains some of these shards, and loses others.
            for shard in (id % 2 + 1..=shards).step_by(2) {
                let [one, two, three] = [0, 1, 2].map(|place| (shard + id + place) % 4 + 1);
                ask(&format!("move {shard} {one} {two} {three}"));
            }
            member.kill().unwrap();
            // A move waits for a member that is down, but its shard takes writes meanwhile.
            ask(&format!("set without-{id} x"));
            *member = start(id, None);
        });
    }
    drop(members);
    let mut members = [1, 2, 3, 4].map(|id| start(id, None));
    for shard in 1..=shards {
        ask(&format!("moved {shard}"));
    }

    // Member 4 is lost, and with it the majority of shard 1.
    for line in ["move 1 3 4", "moved 1", "move 2 4", "moved 2", "move 2 1 2 3", "moved 2"] {
        ask(line);
    }
    // A replica that closes writes a snapshot.
    wait_until("it is closed", || ask_at(4, "status 2").contains("Closed"));
    for line in ["move 2 2 3 4", "moved 2"] {
        ask(line);
    }
    members[3].kill().unwrap();
    wait_for(|| {
        ask_member(3, "save 1")
            .and_then(|_| ask_member(3, "recover 1"))
            .map_err(|it| it.to_string())
    });
    // It returns after all, with a damaged replica of shard 2.
    std::fs::write(directory.path().join("4/snapshots/0000000000000004-2"), "damaged").unwrap();
    members[3] = start(4, None);
    wait_until("it has failed", || ask_at(4, "status 2").contains("Failed"));
    for line in ["rebuild 2", "moved 2", "move 2 4", "moved 2", "move 1 1 2 4", "moved 1"] {
        ask_at(4, line);
    }

    let acknowledged = acknowledged.into_inner().unwrap();
    for (key, _) in &acknowledged {
        assert_eq!(ask(&format!("get {key}")), format!("{:?}", Some(key)));
    }
    let written: BTreeSet<_> = acknowledged.iter().map(|(_, shard)| shard).collect();
    assert_eq!(written.len() as u64, shards);
}
