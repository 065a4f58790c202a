//! The results of signed requests, from their block until their clients ask for them.
//!
//! A client asks all members at once, so it usually waits here before the block comes. A result is
//! kept after it is handed out, or a liar could take it from under the client. Each origin has a
//! share of its own, so that a liar's requests displace no others.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, atomic::AtomicBool},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use prost::Message;
use quorate_bft as bft;
use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::{Reader, Reply};
use quorate_etcd_signed::wire::RequestId;
use tokio::sync::{oneshot, watch};

use crate::state::{Executed, Outcome, Step};

/// How long a result is kept. It pins the state after its block.
const KEPT_FOR: Duration = Duration::from_secs(3);
/// The most kept results of one origin.
pub(crate) const ORIGIN_RESULTS_MAX: usize = 4_096;
/// The most bytes of one origin's kept results, beside its newest.
const ORIGIN_RESULT_BYTES_MAX: usize = 64 << 20;
/// The most calls that wait for a result.
pub(crate) const AWAITED_MAX: usize = 65_536;

/// The state after a block, which is the same on all members.
#[derive(Debug)]
pub(crate) struct BlockState {
    pub(crate) reader: Reader,
    pub(crate) clock_ms: u64,
    /// By id.
    pub(crate) members: Vec<bft::Member>,
    pub(crate) requires_signatures: bool,
}

/// A request's results, and the state that its reads see.
pub(crate) type Kept = Arc<(Executed, Arc<BlockState>)>;

#[derive(Debug, Default)]
struct Share {
    /// Oldest first, each with its size.
    results: VecDeque<(Instant, RequestId, usize)>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Tables {
    kept: BTreeMap<RequestId, Kept>,
    shares: BTreeMap<u64, Share>,
    awaited: BTreeMap<RequestId, Vec<oneshot::Sender<Kept>>>,
    waiters: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Outcomes {
    tables: Mutex<Tables>,
    /// Whether the cluster requires signatures, as of the last applied block.
    pub(crate) are_required: AtomicBool,
    /// Whether a quorum has withdrawn the approvals that it gave before that.
    pub(crate) unsigned_approvals_are_void: watch::Sender<bool>,
    /// This member lies to signing clients, for tests.
    #[cfg(any(feature = "mutants", test))]
    pub(crate) lies: AtomicBool,
}

impl Outcomes {
    /// The result of the request `id`, now or once it has run.
    pub(crate) fn wait(&self, id: RequestId) -> Result<oneshot::Receiver<Kept>, ServerError> {
        let tables = &mut *self.tables.lock();
        let (waiter, result) = oneshot::channel();
        if let Some(kept) = tables.kept.get(&id) {
            drop(waiter.send(Arc::clone(kept)));
        } else if tables.waiters < AWAITED_MAX {
            tables.waiters += 1;
            tables.awaited.entry(id).or_default().push(waiter);
        } else {
            return Err(ServerError::TooManyRequests);
        }
        Ok(result)
    }

    /// Takes the results of a block.
    pub(crate) fn publish(&self, executed: Vec<Executed>, state: &Arc<BlockState>) {
        let tables = &mut *self.tables.lock();
        let now = Instant::now();
        for executed in executed {
            // A liar can repeat a request for the view. All members keep to the first.
            if tables.kept.contains_key(&executed.id) {
                continue;
            }
            let id = executed.id;
            let origin = executed.origin;
            let bytes = held_bytes(&executed);
            let kept = Arc::new((executed, Arc::clone(state)));
            for waiter in tables.awaited.remove(&id).unwrap_or_default() {
                tables.waiters -= 1;
                drop(waiter.send(Arc::clone(&kept)));
            }
            let share = tables.shares.entry(origin).or_default();
            while (share.results.len() >= ORIGIN_RESULTS_MAX
                || share.bytes > ORIGIN_RESULT_BYTES_MAX)
                && let Some((_, oldest, bytes)) = share.results.pop_front()
            {
                share.bytes -= bytes;
                tables.kept.remove(&oldest);
            }
            share.results.push_back((now, id, bytes));
            share.bytes += bytes;
            tables.kept.insert(id, kept);
        }
    }

    /// Drops old results, and the waiters whose calls have ended.
    pub(crate) fn expire(&self) {
        let tables = &mut *self.tables.lock();
        let now = Instant::now();
        for share in tables.shares.values_mut() {
            while let Some((_, id, bytes)) = share.results.pop_front_if(|it| now - it.0 > KEPT_FOR)
            {
                share.bytes -= bytes;
                tables.kept.remove(&id);
            }
        }
        tables.awaited.retain(|_, waiters| {
            waiters.retain(|waiter| !waiter.is_closed());
            !waiters.is_empty()
        });
        tables.waiters = tables.awaited.values().map(Vec::len).sum();
    }
}

/// The approximate memory of a request's results.
fn held_bytes(executed: &Executed) -> usize {
    let beside = |step: &Step| match step {
        Step::Done(Ok(Outcome::Reply(Reply::Put(it)))) => it.encoded_len(),
        Step::Done(Ok(Outcome::Reply(Reply::DeleteRange(it)))) => it.encoded_len(),
        Step::Done(Ok(Outcome::Reply(Reply::Txn(it)))) => it.encoded_len(),
        Step::Done(Ok(Outcome::Reply(Reply::Cut(it)))) => it.held_bytes(),
        Step::Read(action) => action.encoded_len(),
        Step::Setting(change) => change.encoded_len(),
        Step::ReadTxn(txn) => txn.encoded_len(),
        Step::Done(_)
        | Step::Renewed(..)
        | Step::ChangeMembers(_)
        | Step::Finalize
        | Step::Adopted => 0,
    };
    let steps = executed.statement.iter().flat_map(|(_, steps)| steps);
    steps.map(|step| size_of::<Step>() + beside(step)).sum()
}

#[cfg(test)]
mod tests {
    use quorate_engine::{Durability, MemoryEngine};
    use quorate_etcd_kv::{Command, Committed, Store, auth::Caller};
    use quorate_etcd_proto::etcdserverpb::{self as pb, request_op::Request};

    use super::*;

    #[test]
    fn cut_reply_counts_with_its_previous_pairs() {
        const VALUE_BYTES: usize = 10_000;
        let value = vec![0; VALUE_BYTES].into();
        let put = pb::PutRequest { key: "k".into(), value, prev_kv: true, ..Default::default() };
        let range =
            Request::RequestRange(pb::RangeRequest { key: "k".into(), ..Default::default() });
        let requests = [Request::RequestPut(put), range.clone(), range];
        let success = requests.map(|it| pb::RequestOp { request: Some(it) }).to_vec();
        let command = Command::Txn(pb::TxnRequest { success, ..Default::default() }).encode();
        let entry =
            |index| Committed { index, term: 1, command: Some(&command), reply_bytes_max: 1 };
        let mut store = Store::open(Box::new(MemoryEngine::new())).unwrap();
        let mut output = store.apply(&[entry(1), entry(2)], Durability::Relaxed).unwrap();
        let reply = output.replies.pop().unwrap().unwrap();
        assert!(matches!(reply, Reply::Cut(_)));

        let statement = Some((Caller::default(), vec![Step::Done(Ok(Outcome::Reply(reply)))]));
        let executed = Executed { id: RequestId::default(), origin: 1, deadline_ms: 0, statement };
        assert!(held_bytes(&executed) > VALUE_BYTES);
    }
}
