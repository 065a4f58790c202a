//! When commands are proposed: each at once, so that what comes during a sync goes into the next one, or in batches of a fixed size, as
//! others do. Three members in one process, on real disks and sockets; arrivals do not wait for answers.
//!
//! A fixed batch leaves when it is full, or 5 ms after its first command. Latency is counted from a command's arrival.
//!
//! usage: cargo run --release --bin batching [-- DIRECTORY [SECONDS]]

use std::io::Read;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate::{
    Batch, BoxError, Config, FrozenState, LogPosition, Machine, RawBytes, Replica, Start,
};
use tokio::task::JoinSet;

/// Arrivals in a second.
const RATES: [u64; 5] = [100, 1_000, 4_000, 8_000, 12_000];
/// Commands in a batch; one is no batch.
const BATCHES: [usize; 4] = [1, 16, 64, 256];
const BATCH_WAIT: Duration = Duration::from_millis(5);
const COMMAND_BYTES: usize = 256;
/// How often all is measured, one after the other.
const ROUNDS: usize = 3;

#[derive(Default)]
struct Count(u64);

impl Machine for Count {
    type Command = Vec<u8>;
    type Answer = Vec<u8>;
    type Codec = RawBytes;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<Vec<u8>>) -> Result<Vec<Vec<u8>>, BoxError> {
        Ok(batch.map(|_index, _command| {
            self.0 += 1;
            Vec::new()
        }))
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        let count = self.0;
        Ok(FrozenState::new(move |to| Ok(to.write_all(&count.to_le_bytes())?)))
    }

    fn restore(&mut self, from: &mut dyn Read, _: LogPosition) -> Result<(), BoxError> {
        let mut count = [0; 8];
        from.read_exact(&mut count)?;
        self.0 = u64::from_le_bytes(count);
        Ok(())
    }
}

/// What came of one run: latencies in microseconds, and how many were refused.
#[derive(Default)]
struct Outcome {
    latencies_us: Vec<u64>,
    refused: usize,
}

impl Outcome {
    fn quantile_ms(&self, part: f64) -> f64 {
        let place = (self.latencies_us.len() as f64 * part) as usize;
        self.latencies_us.get(place).map_or(f64::NAN, |us| *us as f64 / 1000.0)
    }
}

async fn run(member: &Replica<Count>, rate: u64, batch: usize, time: Duration) -> Outcome {
    let outcome = Arc::new(Mutex::new(Outcome::default()));
    let began = Instant::now();
    let mut proposals = JoinSet::new();
    let arrivals = rate * time.as_millis() as u64 / 1000;
    let arrival = |number: u64| began + Duration::from_nanos(number * 1_000_000_000 / rate);
    let mut waiting = Vec::new();
    for number in 0..arrivals {
        let at = arrival(number);
        tokio::time::sleep_until(at.into()).await;
        waiting.push(at);
        let is_due = waiting.first().is_some_and(|first| arrival(number + 1) > *first + BATCH_WAIT);
        if is_due && waiting.len() < batch {
            // Nobody comes before the batch has waited for long enough.
            tokio::time::sleep_until((waiting[0] + BATCH_WAIT).into()).await;
        }
        if waiting.len() >= batch || is_due {
            for at in waiting.drain(..) {
                let member = member.clone();
                let outcome = Arc::clone(&outcome);
                proposals.spawn(async move {
                    let answer = member.propose(&vec![7; COMMAND_BYTES]).await;
                    let mut outcome = outcome.lock().expect("nobody panics with it");
                    match answer {
                        Ok(_) => outcome.latencies_us.push(at.elapsed().as_micros() as u64),
                        Err(_) => outcome.refused += 1,
                    }
                });
            }
        }
    }
    while proposals.join_next().await.is_some() {}
    let mut outcome = std::mem::take(&mut *outcome.lock().expect("nobody panics with it"));
    outcome.latencies_us.sort_unstable();
    outcome
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let directory = arguments.next().map_or_else(std::env::temp_dir, PathBuf::from);
    let directory = directory.join(format!("quorate-batching-{}", std::process::id()));
    let time = Duration::from_secs(arguments.next().map_or(Ok(3), |text| text.parse())?);
    let listeners = [1, 2, 3].map(|_| TcpListener::bind("127.0.0.1:0"));
    let mut addresses = Vec::new();
    for (id, listener) in (1..).zip(listeners) {
        addresses.push((id, listener?.local_addr()?.to_string()));
    }
    let start = |id: u64| {
        let config = Config::founder(directory.join(id.to_string()), id, addresses.clone());
        config.open(Start::Found, Count::default())
    };
    let members = [start(1).await?, start(2).await?, start(3).await?];
    while members[0].propose(&vec![0]).await.is_err() {}
    let leader = members.iter().find(|member| member.leader() == Some(member.id()));
    let leader = leader.ok_or("nobody leads")?;
    println!("| Commands a second | batch | p50 ms | p99 ms | refused |\n|---|---|---|---|---|");
    for rate in RATES {
        let mut outcomes: Vec<Vec<Outcome>> = BATCHES.iter().map(|_| Vec::new()).collect();
        for _ in 0..ROUNDS {
            for (batch, outcomes) in BATCHES.iter().zip(&mut outcomes) {
                outcomes.push(run(leader, rate, *batch, time).await);
            }
        }
        for (batch, mut rounds) in BATCHES.iter().zip(outcomes) {
            // The middle one.
            rounds.sort_by(|one, two| one.quantile_ms(0.99).total_cmp(&two.quantile_ms(0.99)));
            let refused: usize = rounds.iter().map(|outcome| outcome.refused).sum();
            let middle = &rounds[ROUNDS / 2];
            let name = if *batch == 1 { "none".to_owned() } else { batch.to_string() };
            let [p50, p99] = [0.5, 0.99].map(|part| middle.quantile_ms(part));
            println!("| {rate} | {name} | {p50:.2} | {p99:.2} | {refused} |");
        }
    }
    for member in &members {
        member.stop()?;
    }
    std::fs::remove_dir_all(&directory)?;
    Ok(())
}
