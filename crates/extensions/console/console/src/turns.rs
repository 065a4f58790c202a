//! Limits on browsers' calls, whose answers share the peer connections and the CPUs with Raft.

use std::{sync::Arc, time::Duration};

use quorate_etcd_api::backend::ServerError;
use serde_json::Value;
use tokio::{sync::Mutex, time::Instant};

use crate::lines::FairQueue;

/// The time a cluster overview is cached. It bounds how often members are asked, however many pages
/// are open.
const PICTURE_AGE_MAX: Duration = Duration::from_millis(250);
/// The most other questions from browsers in flight at once.
const QUESTIONS_MAX: usize = 4;
/// The most concurrent YAML checks, and likewise decodings, invariant checks, timelines and support
/// bundles.
const CHECKS_MAX: usize = 2;

#[derive(Debug)]
pub(crate) struct BrowserTurns {
    /// The last cluster overview, and when it was completed. The lock's holder gathers for all
    /// waiters.
    picture: Arc<Mutex<Option<(Instant, Value)>>>,
    pub(crate) questions: FairQueue,
    /// Reads of the store. Changes may wait for minutes, so they have their own queue, `actions`.
    pub(crate) store_reads: FairQueue,
    pub(crate) actions: FairQueue,
    pub(crate) yaml_checks: FairQueue,
    pub(crate) decodings: FairQueue,
    pub(crate) consensus_calls: FairQueue,
    pub(crate) invariant_checks: FairQueue,
    pub(crate) timelines: FairQueue,
    pub(crate) bundles: FairQueue,
}

impl BrowserTurns {
    pub(crate) fn new() -> Self {
        Self {
            picture: Arc::default(),
            questions: FairQueue::new(QUESTIONS_MAX),
            store_reads: FairQueue::new(QUESTIONS_MAX),
            actions: FairQueue::new(QUESTIONS_MAX),
            yaml_checks: FairQueue::new(CHECKS_MAX),
            decodings: FairQueue::new(CHECKS_MAX),
            consensus_calls: FairQueue::new(crate::consensus::CONSENSUS_CALLS_MAX),
            invariant_checks: FairQueue::new(CHECKS_MAX),
            timelines: FairQueue::new(CHECKS_MAX),
            bundles: FairQueue::new(CHECKS_MAX),
        }
    }

    /// The cached overview, or else a new one from `gather`. That runs in its own task, so a
    /// disconnect does not cancel it.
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
