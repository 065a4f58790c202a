//! A client's transaction: pessimistic locks, prewrites, and the four ways to commit.

use std::{cell::Cell, collections::BTreeMap, slice};

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_tikv_proto::kvrpcpb::{
    BatchRollbackRequest, BatchRollbackResponse, BufferBatchGetRequest, BufferBatchGetResponse,
    CommitRequest, CommitResponse, Context, FlushRequest, FlushResponse, Mutation, Op,
    PessimisticLockRequest, PessimisticLockResponse, PrewriteRequest, PrewriteResponse,
    prewrite_request::PessimisticAction,
};

use super::client::{ATTEMPTS, Client, key};

/// From the start timestamp on.
const LOCK_TTL_MS: u64 = 250;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    TwoPhase,
    Async,
    /// Async commit if the keys are in several regions.
    OnePhase,
    /// Two phases, the first of which flushes a draft of each value and then the value.
    Pipelined,
}

/// The outcome that the application sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Committed(u64),
    Failed,
    Unknown,
}

pub(super) struct Transaction<'a> {
    client: &'a Client,
    pub(super) start_ts: u64,
    pub(super) protocol: Protocol,
    pub(super) max_commit_ts: u64,
    for_update_ts: u64,
    /// The first is the primary.
    keys: Vec<Bytes>,
    /// An empty value is a deletion.
    values: BTreeMap<Bytes, Bytes>,
    /// The key that it locks in shared mode.
    shared: Option<Bytes>,
}

impl Client {
    pub(super) async fn begin(&self, protocol: Protocol) -> Transaction<'_> {
        let start_ts = self.timestamp().await;
        let keys = Vec::new();
        let values = BTreeMap::new();
        let max_commit_ts = 0;
        let for_update_ts = 0;
        Transaction {
            client: self,
            start_ts,
            protocol,
            max_commit_ts,
            for_update_ts,
            keys,
            values,
            shared: None,
        }
    }

    /// A transaction that will put `value` under each name.
    pub(super) async fn writing(
        &self,
        protocol: Protocol,
        names: &[&str],
        value: &str,
    ) -> Transaction<'_> {
        let mut transaction = self.begin(protocol).await;
        for name in names {
            transaction.put(&key(name), key(value));
        }
        transaction
    }

    /// Commits such a transaction in one phase, and returns its commit timestamp.
    pub(super) async fn put(&self, name: &str, value: &str) -> u64 {
        self.writing(Protocol::OnePhase, &[name], value).await.must_commit().await
    }
}

impl Transaction<'_> {
    pub(super) fn put(&mut self, key: &Bytes, value: Bytes) {
        if self.values.insert(key.clone(), value).is_none() {
            self.keys.push(key.clone());
        }
    }

    /// One request for a pessimistic lock, which may wait for another's.
    pub(super) async fn lock_once(&mut self, key: &Bytes) -> Option<PessimisticLockResponse> {
        self.put(key, Bytes::new());
        self.for_update_ts = self.client.timestamp().await;
        let is_shared = self.shared.as_ref() == Some(key);
        let op = if is_shared { Op::SharedPessimisticLock } else { Op::PessimisticLock }.into();
        if is_shared || self.protocol == Protocol::Pipelined {
            self.protocol = Protocol::TwoPhase;
        }
        let request = |context| PessimisticLockRequest {
            context,
            mutations: vec![Mutation { op, key: key.clone(), ..Default::default() }],
            primary_lock: self.keys[0].clone(),
            start_version: self.start_ts,
            lock_ttl: LOCK_TTL_MS,
            for_update_ts: self.for_update_ts,
            is_first_lock: self.keys.len() == 1,
            wait_timeout: 200,
            return_values: true,
            min_commit_ts: self.for_update_ts + 1,
            ..Default::default()
        };
        self.client.send(key, request).await
    }

    /// Locks `key`, and returns its latest value.
    pub(super) async fn lock(&mut self, key: &Bytes) -> Option<Bytes> {
        for _ in 0..ATTEMPTS {
            let mut response = self.lock_once(key).await?;
            let Some(error) = response.errors.first() else { return response.values.pop() };
            if error.conflict.is_none() {
                self.client.resolve(error.locked.as_ref()?, 0).await;
            }
        }
        None
    }

    /// Takes a shared lock on `key`, and returns its latest value.
    pub(super) async fn share(&mut self, key: &Bytes) -> Option<Bytes> {
        self.shared = Some(key.clone());
        self.lock(key).await
    }

    /// Flushes one key: a long draft in generation 1, and its value in any later one.
    pub(super) async fn flush(&self, key: &Bytes, generation: u64) -> Option<()> {
        let mut mutations = self.prewrite_request(slice::from_ref(key), None).mutations;
        if generation == 1 {
            (mutations[0].op, mutations[0].value) = (Op::Put.into(), vec![1; 264].into());
        }
        let request = |context| FlushRequest {
            context,
            mutations: mutations.clone(),
            primary_key: self.keys[0].clone(),
            start_ts: self.start_ts,
            generation,
            lock_ttl: LOCK_TTL_MS,
            ..Default::default()
        };
        for attempt in 0..ATTEMPTS {
            let response: FlushResponse = self.client.send(key, request).await?;
            let Some(error) = response.errors.first() else { return Some(()) };
            let older = error.locked.as_ref().filter(|lock| lock.lock_version < self.start_ts)?;
            self.client.resolve(older, 0).await;
            self.client.back_off(attempt).await;
        }
        None
    }

    /// `None`: the transaction must be rolled back.
    pub(super) async fn flush_all(&self) -> Option<()> {
        // The last one stands for copies that the network has delayed.
        for generation in [1, 2].into_iter().chain(self.client.cluster.one_in(4).then_some(1)) {
            let flushed = join_all(self.keys.iter().map(|key| self.flush(key, generation))).await;
            flushed.into_iter().collect::<Option<()>>()?;
        }
        let last = self.keys.last()?;
        let version = self.start_ts;
        let request =
            |context| BufferBatchGetRequest { context, keys: vec![last.clone()], version };
        self.client.send::<_, BufferBatchGetResponse>(last, request).await?.pairs.pop().map(drop)
    }

    pub(super) fn prewrite_request(
        &self,
        keys: &[Bytes],
        context: Option<Context>,
    ) -> PrewriteRequest {
        let mutation = |key: &Bytes| {
            let value = self.values[key].clone();
            let op = if value.is_empty() { Op::Del } else { Op::Put };
            let op = if self.shared.as_ref() == Some(key) { Op::SharedLock } else { op };
            Mutation { op: op.into(), key: key.clone(), value, ..Default::default() }
        };
        let actions = if self.for_update_ts == 0 { 0 } else { keys.len() };
        PrewriteRequest {
            context,
            mutations: keys.iter().map(mutation).collect(),
            primary_lock: self.keys[0].clone(),
            start_version: self.start_ts,
            lock_ttl: LOCK_TTL_MS,
            for_update_ts: self.for_update_ts,
            pessimistic_actions: vec![PessimisticAction::DoPessimisticCheck.into(); actions],
            min_commit_ts: self.start_ts.max(self.for_update_ts) + 1,
            max_commit_ts: self.max_commit_ts,
            use_async_commit: self.protocol != Protocol::TwoPhase,
            secondaries: self.keys[1..].to_vec(),
            try_one_pc: self.protocol == Protocol::OnePhase && keys.len() == self.keys.len(),
            ..Default::default()
        }
    }

    /// Prewrites keys of one region. The error is the transaction's resulting outcome.
    pub(super) async fn prewrite(&self, keys: &[Bytes]) -> Result<PrewriteResponse, Ending> {
        let is_in_doubt = Cell::new(false);
        for attempt in 0..ATTEMPTS {
            let request = |context| self.prewrite_request(keys, context);
            let sent = self.client.send_in_doubt(&keys[0], &is_in_doubt, request).await;
            let Some::<PrewriteResponse>(response) = sent else { break };
            let Some(error) = response.errors.first() else { return Ok(response) };
            let Some(lock) = &error.locked else { break };
            self.client.resolve(lock, 0).await;
            // Waiting only for older transactions avoids deadlocks.
            if lock.lock_version > self.start_ts {
                break;
            }
            self.client.back_off(attempt).await;
        }
        let may_commit = is_in_doubt.get() && self.protocol != Protocol::TwoPhase;
        Err(if may_commit { Ending::Unknown } else { Ending::Failed })
    }

    pub(super) fn commit_request(
        &self,
        key: &Bytes,
        commit_version: u64,
        context: Option<Context>,
    ) -> CommitRequest {
        let start_version = self.start_ts;
        let keys = vec![key.clone()];
        CommitRequest { context, start_version, keys, commit_version }
    }

    pub(super) async fn commit_primary(&self) -> Ending {
        let primary = &self.keys[0];
        let is_in_doubt = Cell::new(false);
        for _ in 0..ATTEMPTS {
            let commit_ts = self.client.timestamp().await;
            let request = |context| self.commit_request(primary, commit_ts, context);
            let sent = self.client.send_in_doubt(primary, &is_in_doubt, request).await;
            let Some::<CommitResponse>(response) = sent else { break };
            match response.error {
                None => return Ending::Committed(commit_ts),
                Some(error) if error.commit_ts_expired.is_some() => {}
                // As in the Go client, an answer ends the doubt.
                Some(_) => return Ending::Failed,
            }
        }
        if is_in_doubt.get() { Ending::Unknown } else { Ending::Failed }
    }

    /// Runs up to the point at which a client answers its application. Also returns whether locks
    /// are left.
    pub(super) async fn decide(&self) -> (Ending, bool) {
        if self.protocol == Protocol::Pipelined {
            let is_flushed = self.flush_all().await.is_some();
            return (if is_flushed { self.commit_primary().await } else { Ending::Failed }, true);
        }
        let mut batches: BTreeMap<_, Vec<Bytes>> = BTreeMap::new();
        for key in &self.keys {
            batches.entry(self.client.locate(key).await.0.id).or_default().push(key.clone());
        }
        let results = join_all(batches.values().map(|keys| self.prewrite(keys))).await;
        if results.contains(&Err(Ending::Failed)) {
            return (Ending::Failed, true);
        }
        let Ok::<Vec<_>, _>(responses) = results.into_iter().collect() else {
            return (Ending::Unknown, true);
        };
        let commit_timestamps = || responses.iter().map(|response| response.min_commit_ts);
        match responses[0].one_pc_commit_ts {
            0 if commit_timestamps().any(|it| it == 0) => (self.commit_primary().await, true),
            0 => (Ending::Committed(commit_timestamps().max().unwrap()), true),
            commit_ts => (Ending::Committed(commit_ts), false),
        }
    }

    /// Commits or rolls back the locks.
    pub(super) async fn finish(&self, ending: Ending) {
        let finish = async |key: &Bytes| match ending {
            Ending::Committed(commit_ts) => {
                let request = |context| self.commit_request(key, commit_ts, context);
                self.client.send::<_, CommitResponse>(key, request).await;
            }
            Ending::Failed => {
                let start_version = self.start_ts;
                let keys = slice::from_ref(key);
                let request =
                    |context| BatchRollbackRequest { context, start_version, keys: keys.to_vec() };
                self.client.send::<_, BatchRollbackResponse>(key, request).await;
            }
            Ending::Unknown => {}
        };
        join_all(self.keys.iter().map(finish)).await;
    }

    pub(super) async fn must_commit(&self) -> u64 {
        let (ending, has_locks) = self.decide().await;
        let Ending::Committed(commit_ts) = ending else { panic!("it ended as {ending:?}") };
        if has_locks {
            self.finish(ending).await;
        }
        commit_ts
    }
}
