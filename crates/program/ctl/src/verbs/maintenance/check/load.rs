//! A write load from many clients, and its latency statistics.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use quorate_cli_common::{
    CliError,
    progress::{ProgressReporter, ProgressUnit},
};
use quorate_etcd_proto::etcdserverpb::PutRequest;
use tokio::{task::JoinSet, time::Instant};

use crate::{
    client::{
        channel::Channel,
        session::{CallError, Session},
    },
    signals::StopSignals,
};

/// A write load.
#[derive(Debug)]
pub(super) struct Load {
    pub(super) prefix: String,
    /// Each client has its own connection and one write in flight.
    pub(super) clients: usize,
    /// The key length after the prefix.
    pub(super) key_bytes: usize,
    pub(super) value_bytes: usize,
    pub(super) pace: Pace,
}

/// The rate and extent of a load.
#[derive(Clone, Copy, Debug)]
pub(super) enum Pace {
    Steady { writes_per_second: u32, duration: Duration },
    Fastest { writes: u32 },
}

/// The writes in flight. Each returns its client and its latency.
type Writes = JoinSet<(Channel, Result<Duration, CallError>)>;

impl Load {
    /// Runs the load until it is done or a signal arrives. Either way it waits for all writes, so
    /// that none lands after the clean-up.
    pub(super) async fn run(
        &self,
        session: &Session,
        stop: &mut StopSignals,
    ) -> Result<Tally, CliError> {
        let clients = stop.cancels(self.connect(session)).await?;
        let mut writes = Writes::new();
        let mut tally = Tally::default();
        let began = Instant::now();
        let outcome = stop.cancels(self.write(clients, &mut writes, &mut tally)).await;
        writes.join_all().await.into_iter().for_each(|(_, took)| tally.add(took));
        tally.elapsed = began.elapsed();
        outcome.map(|()| tally)
    }

    async fn connect(&self, session: &Session) -> Result<Vec<Channel>, CliError> {
        let mut clients = Vec::new();
        for index in 0..self.clients {
            clients.push(session.connect_from(index).await?);
        }
        Ok(clients)
    }

    async fn write(
        &self,
        mut unused: Vec<Channel>,
        writes: &mut Writes,
        tally: &mut Tally,
    ) -> Result<(), CliError> {
        let began = Instant::now();
        let value = Bytes::from(vec![0; self.value_bytes]);
        let progress = ProgressReporter::begin(
            "check",
            ProgressUnit::Items("writes"),
            Some(self.pace.writes()),
        );
        for number in 0..u32::MAX {
            if unused.is_empty()
                && let Some(ended) = writes.join_next().await
            {
                let (client, took) = ended.map_err(anyhow::Error::from)?;
                tally.add(took);
                unused.push(client);
            }
            let is_due = self.pace.wait_for(number, began).await;
            let Some(client) = unused.pop().filter(|_| is_due) else { break };
            let put =
                PutRequest { key: self.key(number), value: value.clone(), ..Default::default() };

            writes.spawn(async move {
                let sent = Instant::now();
                let answer = client.unary(&put).await;
                (client, answer.map(|_| sent.elapsed()))
            });
            progress.add(1);
        }
        progress.finish();
        Ok(())
    }

    /// The key of write `number`. Keys are scattered, since sequential inserts are cheaper for a
    /// tree.
    fn key(&self, number: u32) -> Bytes {
        format!("{}{:0width$x}", self.prefix, number.reverse_bits(), width = self.key_bytes).into()
    }
}

impl Pace {
    /// The number of writes, if the cluster keeps up.
    fn writes(self) -> u64 {
        match self {
            Self::Fastest { writes } => writes.into(),
            Self::Steady { writes_per_second, duration } => {
                duration.saturating_mul(writes_per_second).as_secs()
            }
        }
    }

    /// Waits until write `number` is due; false if it never is.
    async fn wait_for(self, number: u32, began: Instant) -> bool {
        match self {
            Self::Fastest { writes } => number < writes,
            Self::Steady { writes_per_second, duration } => {
                let due = began + Duration::from_secs(number.into()) / writes_per_second;
                if due > Instant::now() {
                    tokio::time::sleep_until(due).await;
                }
                began.elapsed() < duration
            }
        }
    }
}

/// The results of the writes.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// The count of each error text.
    pub(super) errors: BTreeMap<String, u32>,
    pub(super) slowest_seconds: f64,
    written: u32,
    seconds: f64,
    squares: f64,
    elapsed: Duration,
}

impl Tally {
    /// Acknowledged writes per second.
    pub(super) fn rate(&self) -> f64 {
        f64::from(self.written) / self.elapsed.as_secs_f64()
    }

    /// The standard deviation of the latency, in seconds.
    pub(super) fn deviation(&self) -> f64 {
        let count = f64::from(self.written.max(1));
        (self.squares / count - (self.seconds / count).powi(2)).max(0.0).sqrt()
    }

    fn add(&mut self, took: Result<Duration, CallError>) {
        match took.map(|took| took.as_secs_f64()) {
            Ok(seconds) => {
                self.written += 1;
                self.seconds += seconds;
                self.squares += seconds * seconds;
                self.slowest_seconds = self.slowest_seconds.max(seconds);
            }
            Err(error) => *self.errors.entry(error.text).or_default() += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_acknowledged_writes_count() {
        let mut tally = Tally { elapsed: Duration::from_secs(1), ..Tally::default() };
        tally.add(Ok(Duration::from_millis(100)));
        tally.add(Ok(Duration::from_millis(400)));
        tally.add(Err(CallError::unanswered("gone".into())));
        assert_eq!(
            super::super::verdicts(&tally, 3),
            [
                (false, "FAIL: Throughput too low: 2 writes/s".into()),
                (true, "PASS: Slowest request took 0.400000s".into()),
                (false, "Stddev too high: 0.150000s".into()),
            ]
        );
    }
}
