//! Answers share the peer connections and the processors with Raft, so browsers take turns.

use std::{sync::Arc, time::Duration};

use quorate_etcd_api::backend::ServerError;
use serde_json::Value;
use tokio::{sync::Mutex, time::Instant};

use crate::lines::FairQueue;

/// How long a picture is shown again. So members are asked no more often, however many pages are open.
const PICTURE_AGE_MAX: Duration = Duration::from_millis(250);
/// How many other questions of browsers are under way at once.
const QUESTIONS_MAX: usize = 4;
/// How many checks of YAML run at once, and how many of the invariants.
const CHECKS_MAX: usize = 2;

#[derive(Debug)]
pub(crate) struct BrowserTurns {
    /// The last picture of the cluster, and when it was complete. Whoever holds the lock gathers for all who wait.
    picture: Arc<Mutex<Option<(Instant, Value)>>>,
    pub(crate) questions: FairQueue,
    /// Calls of the store. Those that change something may wait for minutes, in a line of their own.
    pub(crate) store_reads: FairQueue,
    pub(crate) actions: FairQueue,
    pub(crate) yaml_checks: FairQueue,
    pub(crate) consensus_calls: FairQueue,
    pub(crate) invariant_checks: FairQueue,
}

impl BrowserTurns {
    pub(crate) fn new() -> Self {
        Self {
            picture: Arc::default(),
            questions: FairQueue::new(QUESTIONS_MAX),
            store_reads: FairQueue::new(QUESTIONS_MAX),
            actions: FairQueue::new(QUESTIONS_MAX),
            yaml_checks: FairQueue::new(CHECKS_MAX),
            consensus_calls: FairQueue::new(crate::consensus::CONSENSUS_CALLS_MAX),
            invariant_checks: FairQueue::new(CHECKS_MAX),
        }
    }

    /// The last picture, or else the one that `gather` makes, in a task of its own: hanging up does not end it.
    pub(crate) async fn picture(
        &self,
        gather: impl Future<Output = Result<Value, ServerError>> + Send + 'static,
    ) -> Result<Value, ServerError> {
        let mut kept = Arc::clone(&self.picture).lock_owned().await;
        if let Some((at, picture)) = &*kept
            && at.elapsed() < PICTURE_AGE_MAX
        {
            return Ok(picture.clone());
        }
        let turn = tokio::spawn(async move {
            let picture = gather.await?;
            *kept = Some((Instant::now(), picture.clone()));
            Ok(picture)
        });
        turn.await.map_err(|_| ServerError::Stopped)?
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_picture_is_shown_again_until_it_is_old() {
        let turns = BrowserTurns::new();
        for (gathered, shown) in [(1, 1), (2, 1), (3, 3)] {
            assert_eq!(turns.picture(ready(Ok(gathered.into()))).await.unwrap(), shown);
            advance(PICTURE_AGE_MAX / 2).await;
        }
    }
}
