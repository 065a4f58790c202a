//! Fetches timestamps from PD's timestamp oracle (TSO).
//!
//! As in TiKV's own clients, one request is in flight at a time, on behalf of all callers that have
//! asked since the previous one was sent.

use std::sync::Arc;

use quorate_dial::grpc::Call;
use quorate_tikv_proto::{
    LOGICAL_BITS,
    methods::TSO,
    pdpb::{TsoRequest, TsoResponse},
};
use tokio::sync::{mpsc, oneshot};

use crate::{
    error::{Error, Result},
    pd::Leader,
    retry::within,
};

/// The most timestamps in one request, and the most callers in the queue. Further callers wait.
const TIMESTAMPS_MAX: usize = 10_000;

/// The Unix time of a timestamp, in milliseconds.
pub fn physical_ms(timestamp: u64) -> u64 {
    timestamp >> LOGICAL_BITS
}

type Waiter = oneshot::Sender<Result<u64>>;

/// The queue of the task that fetches timestamps. The task ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Timestamps(mpsc::Sender<Waiter>);

impl Timestamps {
    pub(crate) fn spawn(leader: Arc<Leader>) -> Self {
        let (sender, waiters) = mpsc::channel(TIMESTAMPS_MAX);
        tokio::spawn(serve(leader, waiters));
        Self(sender)
    }

    /// Fetches one timestamp, without retries.
    pub(crate) async fn next(&self) -> Result<u64> {
        let stopped = || Error::Refused("the client's runtime has stopped".into());
        let (waiter, timestamp) = oneshot::channel();
        self.0.send(waiter).await.map_err(|_| stopped())?;
        timestamp.await.map_err(|_| stopped())?
    }
}

async fn serve(leader: Arc<Leader>, mut queue: mpsc::Receiver<Waiter>) {
    let mut stream = None;
    let mut batch = Vec::new();
    while queue.recv_many(&mut batch, TIMESTAMPS_MAX).await > 0 {
        let count = u32::try_from(batch.len()).unwrap_or(u32::MAX);
        let first = fetch(&leader, &mut stream, count).await.inspect_err(|_| leader.forget());
        for (offset, waiter) in (0..).zip(batch.drain(..)) {
            // The caller may have been cancelled.
            let _ = waiter.send(first.clone().map(|first| first + offset));
        }
    }
}

/// Returns the first of `count` consecutive timestamps. `stream` is kept only after a success.
async fn fetch(leader: &Leader, stream: &mut Option<Call>, count: u32) -> Result<u64> {
    let request = TsoRequest { header: leader.header(), count, ..Default::default() };
    let timeout = leader.policy.call_timeout;
    let mut call = if let Some(mut call) = stream.take() {
        call.send(&request).map_err(|error| Error::of_call(TSO, &error))?;
        call
    } else {
        within(timeout, TSO, leader.channel().await?.stream(TSO, &request)).await?
    };
    let TsoResponse { header, count: given, timestamp } = within(timeout, TSO, call.next()).await?;
    leader.check(TSO, header)?;
    if given != count {
        return Err(Error::Refused(format!("PD gives {given} timestamps for {count}")));
    }
    *stream = Some(call);
    let first = timestamp.and_then(|last| {
        let last = last.physical.checked_mul(1 << LOGICAL_BITS)?.checked_add(last.logical)?;
        u64::try_from(last).ok()?.checked_sub(u64::from(count) - 1)
    });
    first.ok_or_else(|| Error::Refused(format!("PD gives an invalid timestamp: {timestamp:?}")))
}
