//! Reads the remaining times of the source's leases.
//!
//! A source renews leases behind its fence, outside its log. So they are read again and again
//! until its leader is gone, and the last reading counts. A lease without a recent reading gets its
//! whole TTL, which ends none early.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use quorate_ctl::client::channel::Channel;
use quorate_etcd_proto::etcdserverpb::{self as pb, LeaseCheckpoint};
use tokio::{sync::oneshot, task::JoinSet, time};

/// The longest wait for the list, for the first round, and for one lease. Writes pause meanwhile.
const LEASE_READING: Duration = Duration::from_millis(300);

/// The pause between two rounds.
const ROUND_PAUSE: Duration = Duration::from_millis(10);

/// The leases that are read side by side.
const LEASES_AT_ONCE: usize = 64;

/// The most leases whose time is carried over, in one entry of the standby's log.
const LEASES_CARRIED_MAX: usize = 20_000;

/// A reading counts if it is at most this old when the source loses its quorum.
const READING_AGE_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
struct Reading {
    asked: Instant,
    /// Seconds, rounded down.
    remaining: i64,
    granted: i64,
}

type Readings = BTreeMap<i64, Reading>;

/// The latest readings, and the task that renews them until this is dropped.
#[derive(Debug, Default)]
pub(super) struct LeaseReader {
    readings: Arc<Mutex<Readings>>,
    task: JoinSet<()>,
}

impl LeaseReader {
    /// Begins to read through `channel`, and returns after the first round.
    pub(super) async fn start(channel: Channel) -> Self {
        let mut reader = Self::default();
        let listed = channel.unary_within(LEASE_READING, &pb::LeaseLeasesRequest {}).await;
        let ids = listed.into_iter().flat_map(|listed| listed.leases).map(|lease| lease.id);
        let ids = ids.collect::<Vec<_>>();
        let readings = Arc::clone(&reader.readings);
        let (first_round, ended) = oneshot::channel::<()>();
        reader.task.spawn(async move {
            read_round(&channel, &ids, &readings).await;
            drop(first_round);
            loop {
                time::sleep(ROUND_PAUSE).await;
                read_round(&channel, &ids, &readings).await;
            }
        });
        let _ = time::timeout(LEASE_READING, ended).await;
        reader
    }

    /// The checkpoints for a source that had no quorum at `quorum_lost`.
    pub(super) fn checkpoints(
        &self,
        quorum_lost: Instant,
        time_min: Duration,
    ) -> Vec<LeaseCheckpoint> {
        carried(&self.readings.lock(), quorum_lost, time_min)
    }
}

async fn read_round(channel: &Channel, ids: &[i64], readings: &Mutex<Readings>) {
    for some in ids.chunks(LEASES_AT_ONCE) {
        let ask = |&id: &i64| {
            channel.unary_within(LEASE_READING, &pb::LeaseTimeToLiveRequest { id, keys: false })
        };
        let asked = Instant::now();
        let answers = some.iter().map(ask).collect::<JoinSet<_>>().join_all().await;
        let read = |it: pb::LeaseTimeToLiveResponse| {
            (it.id, Reading { asked, remaining: it.ttl, granted: it.granted_ttl })
        };
        readings.lock().extend(answers.into_iter().flatten().map(read));
    }
}

/// `time_min` lets a holder reconnect before its lease ends.
fn carried(readings: &Readings, quorum_lost: Instant, time_min: Duration) -> Vec<LeaseCheckpoint> {
    let least = i64::try_from(time_min.as_secs()).unwrap_or(i64::MAX).max(1);
    let checkpoint = |(&id, reading): (&i64, &Reading)| {
        let remaining_ttl = reading.remaining.saturating_add(1).max(least);
        let is_recent = quorum_lost.saturating_duration_since(reading.asked) <= READING_AGE_MAX;
        (is_recent && remaining_ttl < reading.granted)
            .then_some(LeaseCheckpoint { id, remaining_ttl })
    };
    readings.iter().filter_map(checkpoint).take(LEASES_CARRIED_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME_MIN: Duration = Duration::from_secs(5);

    #[test]
    fn lease_keeps_its_time_or_restarts() {
        let asked = Instant::now();
        let seconds = |remaining, granted, age| {
            let readings = [(1, Reading { asked, remaining, granted })].into();
            carried(&readings, asked + age, TIME_MIN).first().map(|it| it.remaining_ttl)
        };
        assert_eq!(seconds(900, 3600, READING_AGE_MAX), Some(901));
        assert_eq!(seconds(20, 60, Duration::ZERO), Some(21));
        assert_eq!(seconds(-1, 3600, Duration::ZERO), Some(5));
        assert_eq!(seconds(3599, 3600, Duration::ZERO), None);
        assert_eq!(seconds(2, 5, Duration::ZERO), None);
        assert_eq!(seconds(900, 3600, 2 * READING_AGE_MAX), None);
    }

    #[test]
    fn carried_leases_are_bounded() {
        let reading = Reading { asked: Instant::now(), remaining: 9, granted: 60 };
        let readings = (0..).take(LEASES_CARRIED_MAX + 1).map(|id| (id, reading)).collect();
        assert_eq!(carried(&readings, reading.asked, TIME_MIN).len(), LEASES_CARRIED_MAX);
    }
}
