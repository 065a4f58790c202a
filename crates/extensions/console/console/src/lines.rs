//! Fair queues for work with limited concurrency: no single user can take all slots.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use quorate_etcd_api::backend::ServerError;
use tokio::sync::Semaphore;

/// The most calls of one user that run or wait in one queue.
const USER_CALLS_MAX: usize = 64;

/// A queue in front of a fixed number of slots. A user holds or waits for at most half of the
/// slots; the user's other calls wait behind those.
#[derive(Debug)]
pub(crate) struct FairQueue {
    room: Arc<Semaphore>,
    size: usize,
    /// The share of each user with a call here. The key is `None` when authentication is off, so
    /// that callers are indistinguishable.
    shares: Mutex<BTreeMap<Option<String>, Weak<Semaphore>>>,
}

impl FairQueue {
    /// A queue with `size` slots, which must be at least two.
    pub(crate) fn new(size: usize) -> Self {
        Self { room: Arc::new(Semaphore::new(size)), size, shares: Mutex::default() }
    }

    /// Runs `work` when this user gets a slot. It runs in its own task, so a disconnect does not
    /// cancel it.
    pub(crate) async fn turn<T: Send + 'static>(
        &self,
        user: Option<&str>,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, ServerError> {
        let share = self.share_of(user)?.acquire_owned().await;
        let room = Arc::clone(&self.room).acquire_owned().await;
        let turn = tokio::spawn(async move {
            let _held = (share, room);
            work.await
        });
        turn.await.map_err(|_| ServerError::Stopped)
    }

    /// Each call holds one reference to its user's share, while it waits and while it works.
    fn share_of(&self, user: Option<&str>) -> Result<Arc<Semaphore>, ServerError> {
        let mut shares = self.shares.lock();
        shares.retain(|_, share| share.strong_count() > 0);
        let known = shares.entry(user.map(str::to_owned)).or_default();
        if known.strong_count() >= USER_CALLS_MAX {
            return Err(ServerError::TooManyRequests);
        }
        let size = if user.is_some() { self.size / 2 } else { self.size };
        let share = known.upgrade().unwrap_or_else(|| Arc::new(Semaphore::new(size)));
        *known = Arc::downgrade(&share);
        Ok(share)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::{pending, ready},
        time::Duration,
    };

    use tokio::{
        task::JoinSet,
        time::{Instant, sleep, timeout},
    };

    use super::*;

    const WORK: Duration = Duration::from_secs(1);

    /// Each user makes one call more than the limit, which is refused.
    async fn flooded(users: &[&'static str]) -> (Arc<FairQueue>, JoinSet<Result<(), ServerError>>) {
        let line = Arc::new(FairQueue::new(2));
        let mut calls = JoinSet::new();
        for &user in users {
            for _ in 0..=USER_CALLS_MAX {
                let line = Arc::clone(&line);
                calls
                    .spawn(async move { line.turn(Some(user), async { sleep(WORK).await }).await });
            }
            let first = calls.join_next().await.unwrap().unwrap();
            assert!(matches!(first, Err(ServerError::TooManyRequests)));
        }
        (line, calls)
    }

    #[tokio::test(start_paused = true)]
    async fn users_who_flood_a_line_delay_another_by_one_turn_at_most() {
        for (users, delay) in [(&["a"][..], Duration::ZERO), (&["a", "b", "c"], WORK)] {
            let (line, calls) = flooded(users).await;
            let begun = Instant::now();
            line.turn(Some("root"), ready(())).await.unwrap();
            assert_eq!(begun.elapsed(), delay);
            assert!(calls.join_all().await.iter().all(Result::is_ok));
            line.turn(None, ready(())).await.unwrap();
            assert_eq!(line.shares.lock().len(), 1);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn calls_keep_their_room_when_their_browsers_hang_up() {
        let line = FairQueue::new(4);
        for open in 1..=4 {
            timeout(WORK, line.turn(None, pending::<()>())).await.unwrap_err();
            assert_eq!(timeout(WORK, line.turn(None, ready(()))).await.is_ok(), open < 4);
        }
    }
}
