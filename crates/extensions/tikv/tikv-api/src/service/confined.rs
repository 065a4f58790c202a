//! Lock resolution for a client that may not write every key.
//!
//! A client's resolver tells the store the outcome of a transaction, often for a whole region. So
//! such a request is carried out key by key, on the locks within the client's grants. Where the
//! client may only read, the store does not take its word for an outcome, a primary or the time: a
//! reader could otherwise commit or roll back a part of any transaction.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_tikv_pd::{
    ClientRights, Duty,
    KeyRight::{Read, Write},
};
use quorate_tikv_proto::{
    LOGICAL_BITS, errorpb,
    kvrpcpb::{
        CheckTxnStatusRequest, CheckTxnStatusResponse, CleanupRequest, CleanupResponse, Context,
        KeyError, LockInfo, Op, PessimisticRollbackRequest, PessimisticRollbackResponse,
        ResolveLockRequest, ResolveLockResponse, ScanLockRequest,
    },
};
use quorate_tikv_txn::{KvMethod, KvRequest, KvResponse, memcomparable};

use crate::{TikvStore, UnknownOutcome, budget::ClientBudget, errors::described};

/// The number of locks read per scan.
const LOCKS_PER_SCAN: u32 = 256;

/// Whether `request` must be executed by [`Confined`].
#[expect(clippy::wildcard_enum_match_arm, reason = "`permit` covers all that the others touch")]
pub(crate) fn is_needed(rights: &ClientRights, request: &KvRequest) -> bool {
    let may_not_write = |key: &Bytes| !rights.covers_key(Write, key);
    let is_beyond = |keys: &[Bytes]| {
        if keys.is_empty() {
            !rights.covers(Write, &[], &[])
        } else {
            keys.iter().any(may_not_write)
        }
    };
    match request {
        KvRequest::ResolveLock(it) => is_beyond(&it.keys),
        KvRequest::PessimisticRollback(it) => is_beyond(&it.keys),
        KvRequest::CheckTxnStatus(it) => may_not_write(&it.primary_key),
        KvRequest::Cleanup(it) => may_not_write(&it.key),
        _ => false,
    }
}

/// Removes from the report of a deadlock the keys that the client has no right to. The chain of
/// waits can lead through any transaction whose timestamp the client has used as its own.
pub(crate) fn hide_foreign_keys(rights: &ClientRights, response: &mut KvResponse) {
    let KvResponse::PessimisticLock(response) = response else { return };
    let is_foreign = |key: &Bytes| !rights.covers_key(Read, key) && !rights.covers_key(Write, key);
    for deadlock in response.errors.iter_mut().filter_map(|error| error.deadlock.as_mut()) {
        deadlock.wait_chain.retain(|wait| !is_foreign(&wait.key));
        if is_foreign(&deadlock.deadlock_key) {
            deadlock.deadlock_key = Bytes::new();
            deadlock.deadlock_key_hash = 0;
        }
    }
}

/// The reason why a request ends before its last step.
enum Halt {
    Region(Box<errorpb::Error>),
    Refused(String),
    Unknown,
}

impl Halt {
    /// The one region error that all clients retry.
    fn retry(why: &str) -> Self {
        let stale_command = Some(errorpb::StaleCommand {});
        Self::Region(errorpb::Error { stale_command, ..described(why.to_owned()) }.into())
    }
}

/// One request of such a client.
pub(crate) struct Confined<'a> {
    pub(crate) store: &'a TikvStore,
    pub(crate) rights: &'a ClientRights,
    pub(crate) budget: Option<&'a ClientBudget>,
}

impl Confined<'_> {
    #[expect(clippy::wildcard_enum_match_arm, reason = "`is_needed` chooses no other")]
    pub(crate) async fn execute(&self, request: KvRequest) -> Result<KvResponse, UnknownOutcome> {
        let method = request.method();
        let result = match request {
            KvRequest::ResolveLock(it) => self.resolve(it).await,
            KvRequest::PessimisticRollback(it) => self.unlock(it).await,
            KvRequest::CheckTxnStatus(it) => self.status(it).await.map(KvResponse::from),
            KvRequest::Cleanup(it) => self.clean_up(it).await,
            other => self.run(other).await,
        };
        match result {
            Ok(response) => Ok(response),
            Err(Halt::Region(error)) => Ok(method.region_error(*error)),
            Err(Halt::Refused(why)) => Ok(method.refusal(why)),
            Err(Halt::Unknown) => Err(UnknownOutcome),
        }
    }

    async fn run(&self, request: KvRequest) -> Result<KvResponse, Halt> {
        let response = Box::pin(self.store.execute_within(request, self.budget)).await;
        let response = response.map_err(|UnknownOutcome| Halt::Unknown)?;
        match response.region_error() {
            Some(error) => Err(Halt::Region(error.clone().into())),
            None => Ok(response),
        }
    }

    /// The next locks that `scan` finds; empty at the end.
    async fn next_locks(&self, scan: &mut ScanLockRequest) -> Result<Vec<LockInfo>, Halt> {
        let response = self.run(scan.clone().into()).await?;
        if response.has_met_lock() {
            return Err(Halt::retry("a prewrite is in flight"));
        }
        let KvResponse::ScanLock(found) = response else { return Err(Halt::Unknown) };
        if let Some(error) = found.error {
            return Err(Halt::Refused(error.abort));
        }
        if let Some(last) = found.locks.last() {
            scan.start_key = [&last.key[..], &[0]].concat().into();
        }
        Ok(found.locks)
    }

    async fn resolve(&self, request: ResolveLockRequest) -> Result<KvResponse, Halt> {
        let ResolveLockRequest { context, start_version, commit_version, txn_infos, keys } =
            request;
        let told: BTreeMap<u64, u64> = match start_version {
            0 => txn_infos.iter().map(|info| (info.txn, info.status)).collect(),
            _ => BTreeMap::from([(start_version, commit_version)]),
        };
        let keys = BTreeSet::from_iter(keys);
        let newest = told.last_key_value().map_or(0, |(start_ts, _)| *start_ts);
        let mut scan = lock_scan(context.as_ref(), newest);
        if let Some((first, last)) = keys.first().zip(keys.last()) {
            scan.start_key = first.clone();
            scan.end_key = [&last[..], &[0]].concat().into();
        }
        loop {
            let locks = self.next_locks(&mut scan).await?;
            if locks.is_empty() {
                return Ok(ResolveLockResponse::default().into());
            }
            // By transaction, and for a reader also by the primary that decides.
            let mut groups = BTreeMap::<(u64, Option<Bytes>), Vec<LockInfo>>::new();
            for lock in locks.into_iter().filter(|it| keys.is_empty() || keys.contains(&it.key)) {
                if self.rights.covers_key(Write, &lock.key) {
                    groups.entry((lock.lock_version, None)).or_default().push(lock);
                } else if self.rights.covers_key(Read, &lock.key) && !is_pessimistic(&lock) {
                    let group = (lock.lock_version, Some(lock.primary_lock.clone()));
                    groups.entry(group).or_default().push(lock);
                }
            }
            for ((start_version, primary), locks) in groups {
                let outcome = match (told.get(&start_version), locks.first()) {
                    (Some(_), Some(lock)) if primary.is_some() => self.decided(lock).await,
                    (outcome, _) => outcome.copied(),
                };
                let Some(commit_version) = outcome else { continue };
                // A pessimistic lock leaves no record, so resolving it twice would be an error.
                let (unwritten, written): (Vec<_>, Vec<_>) =
                    locks.into_iter().partition(is_pessimistic);
                self.unlock_keys(context.clone(), start_version, u64::MAX, unwritten).await?;
                if written.is_empty() {
                    continue;
                }
                let request = ResolveLockRequest {
                    context: context.clone(),
                    start_version,
                    commit_version,
                    txn_infos: Vec::new(),
                    keys: written.into_iter().map(|lock| lock.key).collect(),
                };
                let response = self.run(request.into()).await?;
                if matches!(&response, KvResponse::ResolveLock(it) if it.error.is_some()) {
                    return Ok(response);
                }
            }
        }
    }

    async fn unlock(&self, request: PessimisticRollbackRequest) -> Result<KvResponse, Halt> {
        let PessimisticRollbackRequest { context, start_version, for_update_ts, .. } = request;
        let mut scan = lock_scan(context.as_ref(), start_version);
        loop {
            let mut locks = self.next_locks(&mut scan).await?;
            if locks.is_empty() {
                return Ok(PessimisticRollbackResponse::default().into());
            }
            locks.retain(|lock| {
                lock.lock_version == start_version && self.rights.covers_key(Write, &lock.key)
            });
            self.unlock_keys(context.clone(), start_version, for_update_ts, locks).await?;
        }
    }

    /// Sends nothing without locks, since a request without keys means the whole region.
    async fn unlock_keys(
        &self,
        context: Option<Context>,
        start_version: u64,
        for_update_ts: u64,
        locks: Vec<LockInfo>,
    ) -> Result<(), Halt> {
        if !locks.is_empty() {
            let keys = locks.into_iter().map(|lock| lock.key).collect();
            let request =
                PessimisticRollbackRequest { context, start_version, for_update_ts, keys };
            self.run(request.into()).await?;
        }
        Ok(())
    }

    /// The outcome of the lock's transaction, if it has one, or is an async commit that has
    /// expired. A backup waits for no TTL.
    async fn decided(&self, lock: &LockInfo) -> Option<u64> {
        let request = |context| CheckTxnStatusRequest {
            context,
            primary_key: lock.primary_lock.clone(),
            lock_ts: lock.lock_version,
            ..CheckTxnStatusRequest::default()
        };
        let key = memcomparable::encode(&lock.primary_lock);
        let call = self.store.call_leader(&key, KvMethod::CheckTxnStatus, request);
        let (_, status): (_, CheckTxnStatusResponse) = Box::pin(call).await?;
        if status.region_error.is_some() || status.error.is_some() {
            return None;
        }
        let Some(primary) = status.lock_info else { return Some(status.commit_version) };
        let now = self.store.fresh_timestamp().await.ok()?;
        let expires_ms = (primary.lock_version >> LOGICAL_BITS).saturating_add(primary.lock_ttl);
        let is_due = expires_ms < now >> LOGICAL_BITS || self.rights.has(Duty::Backup);
        if !primary.use_async_commit || !is_due {
            return None;
        }
        Box::pin(self.store.outcome_of(lock)).await
    }

    async fn status(
        &self,
        mut request: CheckTxnStatusRequest,
    ) -> Result<CheckTxnStatusResponse, Halt> {
        let now = self.store.fresh_timestamp().await;
        let now = now.map_err(|_| Halt::retry("placement gives no timestamp"))?;
        request.current_ts = request.current_ts.min(now);
        request.verify_is_primary = true;
        // The client has found that an async commit fell back to two phases. The store checks that.
        let may_have_fallen_back = std::mem::take(&mut request.force_sync_commit);
        let ask = async || {
            let response = self.run(request.clone().into()).await?;
            if let KvResponse::CheckTxnStatus(it) = response { Ok(it) } else { Err(Halt::Unknown) }
        };
        let status = ask().await?;
        match status.lock_info.as_ref().filter(|_| may_have_fallen_back) {
            Some(primary) if self.decided(primary).await.is_some() => ask().await,
            Some(_) | None => Ok(status),
        }
    }

    /// The older form of [`Self::status`], which would roll back any lock.
    async fn clean_up(&self, request: CleanupRequest) -> Result<KvResponse, Halt> {
        let status = self.status(CheckTxnStatusRequest {
            context: request.context,
            primary_key: request.key,
            lock_ts: request.start_version,
            current_ts: if request.current_ts == 0 { u64::MAX } else { request.current_ts },
            rollback_if_not_exist: true,
            ..CheckTxnStatusRequest::default()
        });
        let CheckTxnStatusResponse { error, lock_info, commit_version, .. } = status.await?;
        let locked = lock_info.map(|lock| KeyError { locked: Some(lock), ..KeyError::default() });
        let error = error.or(locked.map(Box::new));
        Ok(CleanupResponse { region_error: None, error, commit_version }.into())
    }
}

fn lock_scan(context: Option<&Context>, max_version: u64) -> ScanLockRequest {
    let at_leader = |it: &Context| Context { replica_read: false, stale_read: false, ..it.clone() };
    let context = context.map(at_leader);
    ScanLockRequest { context, max_version, limit: LOCKS_PER_SCAN, ..ScanLockRequest::default() }
}

fn is_pessimistic(lock: &LockInfo) -> bool {
    matches!(lock.lock_type(), Op::PessimisticLock | Op::SharedPessimisticLock)
}
