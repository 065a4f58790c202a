//! Giving out timestamps on PD's leader, by the three rules of [`TimestampOracle`].
//!
//! Requests queue while a read is in flight, and the next read confirms them all.

use std::sync::Arc;

use futures_channel::oneshot;
use quorate_raft::Term;
use quorate_tikv_placement::{
    PlacementCommand, TIMESTAMP_COUNT_MAX, TIMESTAMP_FLOOR_MAX, TimestampOracle,
};

use super::{Core, number, task};
use crate::PdError;

/// The most requests that wait for the next read.
const TIMESTAMP_QUEUE_MAX: usize = 1 << 16;

#[derive(Default)]
pub(super) struct Timestamps {
    /// The oracle of the last term in which a read succeeded here.
    pub(super) oracle: Option<TimestampOracle>,
    queue: Vec<(u32, oneshot::Sender<Result<u64, PdError>>)>,
    is_granting: bool,
    is_raising: bool,
}

impl Core {
    /// The last of `count` timestamps, if this store leads.
    pub(super) async fn grant(self: &Arc<Self>, count: u32) -> Result<u64, PdError> {
        if !(1..=TIMESTAMP_COUNT_MAX).contains(&count) {
            let why = format!("a request takes 1 to {TIMESTAMP_COUNT_MAX} timestamps, not {count}");
            return Err(PdError::Invalid(why));
        }
        let (sender, receiver) = oneshot::channel();
        let was_granting = {
            let timestamps = &mut self.state.lock().timestamps;
            if timestamps.queue.len() >= TIMESTAMP_QUEUE_MAX {
                return Err(PdError::Unavailable("too many requests for timestamps".into()));
            }
            timestamps.queue.push((count, sender));
            std::mem::replace(&mut timestamps.is_granting, true)
        };
        if !was_granting {
            task::spawn(Arc::clone(self).grant_batches());
        }
        receiver.await.unwrap_or(Err(PdError::Stopped))
    }

    async fn grant_batches(self: Arc<Self>) {
        loop {
            let batch = {
                let timestamps = &mut self.state.lock().timestamps;
                timestamps.is_granting = !timestamps.queue.is_empty();
                std::mem::take(&mut timestamps.queue)
            };
            if batch.is_empty() {
                return;
            }
            let mut confirmed = self.confirm().await.map(|view| view.term);
            for (count, sender) in batch {
                let granted = match &confirmed {
                    Ok(term) => self.grant_in(*term, count).await,
                    Err(error) => Err(error.clone()),
                };
                if let Err(error) = &granted {
                    confirmed = Err(error.clone());
                }
                _ = sender.send(granted);
            }
        }
    }

    /// The clocks are read once, so that one raise is enough however long it takes.
    async fn grant_in(&self, term: Term, count: u32) -> Result<u64, PdError> {
        let now = self.clocks();
        loop {
            let granted = {
                let oracle = &mut self.state.lock().timestamps.oracle;
                let oracle = oracle.as_mut().filter(|oracle| oracle.term() == term.0);
                oracle.map(|oracle| oracle.grant(count, now))
            };
            match granted.ok_or(quorate_tikv_store::RegionError::TermChanged)? {
                Ok(last) => return Ok(last),
                Err(bound) => self.raise_bound(term, bound).await?,
            }
        }
    }

    async fn raise_bound(&self, term: Term, bound: u64) -> Result<(), PdError> {
        let command = PlacementCommand::RaiseTimestampBound(bound);
        let bound = number(&self.write_here(&command, Some(term)).await?)?;
        if let Some(oracle) = &mut self.state.lock().timestamps.oracle {
            oracle.raise(term.0, bound);
        }
        Ok(())
    }

    /// Makes all later timestamps greater than `floor`, for data that comes from another cluster.
    pub(crate) async fn skip_timestamps(self: &Arc<Self>, floor: u64) -> Result<(), PdError> {
        if floor > TIMESTAMP_FLOOR_MAX {
            return Err(PdError::Invalid(format!("timestamp {floor} is beyond the year 2527")));
        }
        self.write(PlacementCommand::RaiseTimestampBound(floor)).await?;
        if self.timestamps(1).await? <= floor {
            let why = "placement's leader runs an earlier release: upgrade it, or restart it";
            return Err(PdError::Invalid(why.into()));
        }
        Ok(())
    }

    /// The leader's part in that. A later leader starts from the bound anyway.
    pub(super) async fn skip_here(&self, floor: u64) -> Result<u64, PdError> {
        let term = self.confirm().await?.term;
        self.raise_bound(term, floor).await?;
        if let Some(oracle) = &mut self.state.lock().timestamps.oracle {
            oracle.skip_to(term.0, floor, self.clocks());
        }
        Ok(floor)
    }

    /// Raises the bound before a request needs it, while timestamps are in demand.
    pub(super) fn raise_bound_ahead(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let Some(term) = state.leading_term().filter(|_| !state.timestamps.is_raising) else {
            return;
        };
        let oracle = state.timestamps.oracle.as_mut().filter(|oracle| oracle.term() == term.0);
        let Some(bound) = oracle.and_then(|oracle| oracle.wanted_bound(self.clocks())) else {
            return;
        };
        state.timestamps.is_raising = true;
        drop(state);
        let core = Arc::clone(self);
        task::spawn(async move {
            // After a failure, the request that needs the bound raises it.
            _ = core.raise_bound(term, bound).await;
            core.state.lock().timestamps.is_raising = false;
        });
    }
}
