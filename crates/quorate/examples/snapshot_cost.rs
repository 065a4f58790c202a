//! Measures the cost of a large state's snapshot: the latency of proposals before and while it is
//! written, the memory beyond the state's own, and the time a new member takes to install it.
//!
//! ```sh
//! cargo run --release -p quorate --example snapshot_cost -- 1024 [MEMBERS [PORT]]
//! ```
//!
//! The first argument is the state's size in MiB. There is one member by default; all run in this
//! process, and write their snapshots at the same time under `TMPDIR`. Memory is read from Linux's
//! `/proc`.
//!
//! With `typed` in place of `MEMBERS`, one member has a state with `type Snapshot = Self`. With
//! `unchecked` it writes that state without reading it back, so the difference is the check's cost.

#![allow(clippy::print_stdout, reason = "it is here to show something")]

use std::{
    collections::BTreeMap,
    env, fs,
    io::Read,
    sync::Arc,
    time::{Duration, Instant},
};

use quorate::{
    Batch, BoxError, Config, FrozenState, LogPosition, Machine, MessagePack, Replica, Start,
};
use serde::{Deserialize, Serialize};

const BLOCK_BYTES: usize = 1 << 20;
/// The duration of the baseline measurement.
const USUAL: Duration = Duration::from_secs(3);

/// Incompressible blocks of bytes, shared with snapshots.
#[derive(Default)]
struct Blocks(Vec<Arc<Vec<u8>>>);

#[derive(Serialize, Deserialize)]
enum Command {
    Grow,
    Ignore(String),
}

impl Blocks {
    fn grow(&mut self, seed: u64) {
        let noise = || {
            let next = |x: &u64| Some(x.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
            let numbers = std::iter::successors(Some(seed), next).take(BLOCK_BYTES / 4);
            numbers.flat_map(|x| x.to_be_bytes().into_iter().take(4)).collect()
        };
        let mut block: Vec<u8> = self.0.last().map_or_else(noise, |last| last.to_vec());
        block.rotate_left(4099);
        self.0.push(Arc::new(block));
    }
}

impl Machine for Blocks {
    type Command = Command;
    type Answer = ();
    type Codec = MessagePack;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<Command>) -> Result<Vec<()>, BoxError> {
        Ok(batch.map(|index, command| match command {
            Command::Grow => self.grow(index),
            Command::Ignore(_) => {}
        }))
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        let blocks = self.0.clone();
        Ok(FrozenState::new(move |to| {
            Ok(blocks.iter().try_for_each(|block| to.write_all(block))?)
        }))
    }

    fn restore(&mut self, from: &mut dyn Read, _: LogPosition) -> Result<(), BoxError> {
        self.0.clear();
        loop {
            let mut block = vec![0; BLOCK_BYTES];
            let (first, rest) = block.split_at_mut(1);
            if from.read(first)? == 0 {
                return Ok(());
            }
            from.read_exact(rest)?;
            self.0.push(Arc::new(block));
        }
    }
}

/// Records that take about 256 bytes each in a snapshot.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Accounts(BTreeMap<usize, Account>);

#[derive(Clone, Serialize, Deserialize)]
struct Account {
    owner: String,
    balance: u64,
    is_open: bool,
    note: String,
}

impl Machine for Accounts {
    type Command = Command;
    type Answer = ();
    type Codec = MessagePack;
    type Snapshot = Self;

    fn apply(&mut self, batch: Batch<Command>) -> Result<Vec<()>, BoxError> {
        Ok(batch.map(|balance, command| {
            let count = if matches!(command, Command::Grow) { BLOCK_BYTES / 256 } else { 0 };
            for id in self.0.len()..self.0.len() + count {
                let owner = format!("{id:020}");
                self.0
                    .insert(id, Account { note: owner.repeat(10), owner, balance, is_open: true });
            }
        }))
    }
}

/// The same state as a stream, which the library cannot read back.
#[derive(Default)]
struct Unchecked(Accounts);

impl Machine for Unchecked {
    type Command = Command;
    type Answer = ();
    type Codec = MessagePack;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<Command>) -> Result<Vec<()>, BoxError> {
        self.0.apply(batch)
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        let state = self.0.clone();
        Ok(FrozenState::new(move |to| Ok(rmp_serde::encode::write_named(to, &state)?)))
    }

    fn restore(&mut self, from: &mut dyn Read, position: LogPosition) -> Result<(), BoxError> {
        self.0.restore(from, position)
    }
}

/// A line of `/proc/self/status`, in MiB.
fn memory(name: &str) -> Result<u64, BoxError> {
    let status = fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix(name)).ok_or("no such line")?;
    Ok(line.trim_matches([':', '\t', ' ', 'k', 'B']).parse::<u64>()? >> 10)
}

/// Proposes commands of 128 bytes, one at a time, and prints their latency. Returns its p99.
async fn measure<M: Machine<Command = Command>>(
    name: &str,
    member: &Replica<M>,
    is_over: impl Fn() -> bool,
) -> Result<Duration, BoxError> {
    let mut times = Vec::new();
    let start = Instant::now();
    let command = Command::Ignore("x".repeat(128));
    while times.is_empty() || !is_over() {
        let began = Instant::now();
        member.propose(&command).await?;
        times.push(began.elapsed());
    }
    times.sort_unstable();
    let at = |percent: usize| times.get((times.len() - 1) * percent / 100).copied();
    let [p50, p99, max] = [50, 99, 100].map(|percent| at(percent).unwrap_or_default());
    let count = times.len();
    let took = start.elapsed();
    println!(
        "{name}: {count} proposals in {took:.1?}, p50 {p50:.2?}, p99 {p99:.2?}, max {max:.2?}"
    );
    Ok(p99)
}

/// Measures one snapshot of `size` MiB at a lone member.
async fn measure_alone<M: Machine<Command = Command>>(state: M, size: u64) -> Result<(), BoxError> {
    let directory = tempfile::tempdir()?;
    let config = Config::founder(directory.path(), 1, [(1, "127.0.0.1:0")])
        .snapshot_count(1 << 40)
        .request_timeout(Duration::from_mins(10));
    let member = config.open(Start::Found, state).await?;
    for _ in 0..size {
        member.propose(&Command::Grow).await?;
    }
    let began = Instant::now();
    measure("usual", &member, || began.elapsed() >= USUAL).await?;
    let before = memory("VmRSS")?;
    let handle = member.clone();
    let snapshot = tokio::spawn(async move { handle.take_snapshot().await });
    measure("during the snapshot", &member, || snapshot.is_finished()).await?;
    snapshot.await??;
    let bytes = member.metrics().into_iter().find(|it| it.name == "quorate_snapshot_bytes");
    println!("the snapshot has {} bytes", bytes.map_or(0.0, |metric| metric.value));
    println!("memory rises from {before} MiB to a peak of {} MiB", memory("VmHWM")?);
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    let argument = |place| env::args().nth(place).map(|text| text.parse::<u64>()).transpose();
    let size = argument(1)?.ok_or("snapshot_cost MIB [MEMBERS [PORT]]")?;
    match env::args().nth(2).as_deref() {
        Some("typed") => return measure_alone(Accounts::default(), size).await,
        Some("unchecked") => return measure_alone(Unchecked::default(), size).await,
        _ => {}
    }
    let count = argument(2)?.unwrap_or(1);
    let port = argument(3)?.unwrap_or(7130);
    let directory = tempfile::tempdir()?;
    let before = memory("VmRSS")?;
    let address = |id: u64| format!("127.0.0.1:{}", port + id);
    let path = |id: u64| directory.path().join(id.to_string());
    let config = |id| Config::founder(path(id), id, (1..=count).map(|id| (id, address(id))));
    let open_all = async |start: Start, snapshot_count| {
        let mut members = Vec::new();
        for id in 1..=count {
            let config = config(id).snapshot_count(snapshot_count);
            members.push(config.open(start.clone(), Blocks::default()).await?);
        }
        Ok::<_, BoxError>(members)
    };
    // No automatic snapshot becomes due, so the baseline is measured without one.
    let members = open_all(Start::Found, 1 << 40).await?;
    let first = members.first().ok_or("there are no members")?;
    first.try_transfer_leader(1).await?;
    for _ in 0..size {
        first.propose(&Command::Grow).await?;
    }
    let began = Instant::now();
    let usual = measure("usual", first, || began.elapsed() >= USUAL).await?;
    let snapshot = |member: Replica<_>| tokio::spawn(async move { member.take_snapshot().await });
    let snapshots: Vec<_> = members.iter().cloned().map(snapshot).collect();
    let are_written = || snapshots.iter().all(tokio::task::JoinHandle::is_finished);
    let during = measure("during the snapshot", first, are_written).await?;
    for snapshot in snapshots {
        snapshot.await??;
    }
    let added = memory("VmHWM")?.saturating_sub(before + count * size) / count;
    println!("p99 rises by a factor of {:.2}", during.div_duration_f64(usual));
    println!("a member adds {added} MiB at its peak to a state of {size} MiB");

    // A restart with a small snapshot count compacts the log, so a new member needs the snapshot.
    drop(members);
    let members = open_all(Start::Resume, 2).await?;
    let first = members.first().ok_or("there are no members")?;
    let new = count + 1;
    first.add_learner(new, address(new)).await?;
    for member in &members {
        member.read(|_| ()).await?;
        member.take_snapshot().await?;
    }
    let began = Instant::now();
    let joining = Config::join(path(new), new, address(new), [address(1)])
        .request_timeout(Duration::from_mins(10));
    let joined = joining.open(Start::Resume, Blocks::default()).await?;
    let blocks = joined.read(|state| state.0.len()).await?;
    let installs = joined.metrics().into_iter().find(|it| it.name.ends_with("installed_total"));
    let took = began.elapsed();
    let installs = installs.map_or(0.0, |metric| metric.value);
    println!("a new member has {blocks} MiB after {took:.1?}, from {installs} snapshot");
    Ok(())
}
