//! Executes a client's request within its rights, and reports it to the log, the list of clients
//! and the request sampler.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use quorate_calls::Rate;
use quorate_rpc::{
    ClientConnection, ClientInfo, Code, activity::RefusalKind, sampling::SampledApi,
};
use quorate_tikv_pd::{ABOVE_RATE, ClientRights, LoadRates, StoreShares};
use quorate_tikv_proto::{errorpb, kvrpcpb as pb};
use quorate_tikv_region::RegionId;
use quorate_tikv_txn::{KvRequest, KvResponse};

use super::{
    TikvService,
    audit::AuditedDeletion,
    confined::{self, Confined},
    permissions,
};
use crate::{UnknownOutcome, budget::ClientBudget, errors::busy};

/// The reason why a client's request is not executed.
enum Denial {
    /// Its user lacks a right.
    Forbidden(String),
    /// Its user is above its rate or its share, or this store cannot know the user's rights now.
    Later(String),
}

impl TikvService {
    /// The rights that `request` is executed with; `None` for all.
    async fn admit(
        &self,
        client: &ClientInfo,
        request: &KvRequest,
        request_bytes: usize,
    ) -> Result<Option<Arc<ClientRights>>, Denial> {
        let rights = self.access.rights(client).map_err(|status| {
            let why = status.message().to_owned();
            if status.code() == Code::Unavailable {
                Denial::Later(why)
            } else {
                Denial::Forbidden(why)
            }
        });
        let Some(rights) = rights? else { return Ok(None) };
        if let Err(why) = permissions::permit(&rights, request) {
            let is_member = self.access.is_member(client).await;
            return if is_member { Ok(None) } else { Err(Denial::Forbidden(why)) };
        }
        if let Some(limit) = &rights.rate {
            let bytes = (request_bytes + repeated_bytes(request)) as u64;
            let fits_log = || request.method().is_read() || limit.admit_logged(bytes);
            let is_admitted = match permissions::rules(request.method()).rate {
                Rate::Write => limit.admit(Some(bytes)),
                Rate::Request | Rate::ByRequest => limit.admit(None) && fits_log(),
                Rate::Exempt => fits_log(),
            };
            if !is_admitted {
                return Err(Denial::Later(ABOVE_RATE.to_owned()));
            }
        }
        Ok(Some(rights))
    }

    /// A region error counts as a failure; a key error, such as a conflict, is an answer.
    pub(super) async fn execute(
        &self,
        request: KvRequest,
        request_bytes: usize,
        connection: &ClientConnection,
        budget: &ClientBudget,
    ) -> Result<KvResponse, UnknownOutcome> {
        let method = request.method();
        let mut timed = connection.time_request(SampledApi::Tikv, method.name(), Instant::now());
        timed.key = first_key(&request).cloned();
        (timed.is_write, timed.bytes) = (!method.is_read(), request_bytes);
        timed.may_wait = matches!(request, KvRequest::PessimisticLock(_));
        let region = RegionId(request.context().map_or(0, |context| context.region_id));
        let mut audited = AuditedDeletion::of(connection, &request);
        let admitted =
            match self.limits.admit(StoreShares::claimant(connection), request_bytes, budget) {
                Ok(budget) => {
                    let rights = self.admit(&connection.info, &request, request_bytes).await;
                    rights.map(|rights| (rights, budget))
                }
                Err(why) => Err(Denial::Later(why.to_owned())),
            };
        let (rights, budget) = match admitted {
            Ok(admitted) => admitted,
            Err(denial) => {
                let (kind, why, response) = match &denial {
                    Denial::Forbidden(why) => (RefusalKind::Denied, why, method.refusal(why)),
                    Denial::Later(why) => {
                        (RefusalKind::TooMany, why, method.region_error(busy(why)))
                    }
                };
                match &mut audited {
                    Some(audited) => {
                        audited.refuse(why);
                        connection.activity.record_refusal(kind, timed.facts(), why);
                    }
                    None => connection.report_refusal(kind, timed.facts(), why),
                }
                timed.fail(why);
                return Ok(response);
            }
        };
        let response = match rights.as_ref().filter(|rights| confined::is_needed(rights, &request))
        {
            Some(rights) => {
                let confined = Confined { store: &self.store, rights, budget: Some(&budget) };
                Box::pin(confined.execute(request)).await
            }
            None => self.store.execute_within(request, Some(&budget)).await,
        };
        if let Some(audited) = &mut audited {
            audited.end(response.as_ref().ok());
        }
        let Ok(mut response) = response else {
            timed.fail("the outcome is unknown");
            return Err(UnknownOutcome);
        };
        if let Some(rights) = &rights {
            confined::hide_foreign_keys(rights, &mut response);
        }
        if let Some(error) = response.region_error() {
            if let Some(kind) = refusal_kind(error) {
                connection.report_refusal(kind, timed.facts(), &error.message);
            }
            timed.fail(&error.message);
            return Ok(response);
        }
        if let Some(client) = connection.info.remote {
            self.store.agent.record_origin(region, client.ip(), || {
                let none = LoadRates::default();
                if method.is_read() {
                    LoadRates { reads: 1, read_bytes: response.encoded_len() as u64, ..none }
                } else {
                    LoadRates { writes: 1, written_bytes: request_bytes as u64, ..none }
                }
            });
        }
        timed.succeed(response.encoded_len());
        Ok(response)
    }
}

/// The bytes that `request` stores beyond its own size: each of its locks names the primary key.
fn repeated_bytes(request: &KvRequest) -> usize {
    if let KvRequest::Prewrite(pb::PrewriteRequest { mutations, primary_lock: primary, .. })
    | KvRequest::Flush(pb::FlushRequest { mutations, primary_key: primary, .. })
    | KvRequest::PessimisticLock(pb::PessimisticLockRequest {
        mutations,
        primary_lock: primary,
        ..
    }) = request
    {
        return mutations.len() * primary.len();
    }
    0
}

/// `None` for an error that only makes the client look for the region again.
fn refusal_kind(error: &errorpb::Error) -> Option<RefusalKind> {
    if error.disk_full.is_some() {
        Some(RefusalKind::OverQuota)
    } else if error.raft_entry_too_large.is_some() {
        Some(RefusalKind::TooLarge)
    } else {
        error.server_is_busy.is_some().then_some(RefusalKind::TooMany)
    }
}

fn first_key(request: &KvRequest) -> Option<&Bytes> {
    use KvRequest as R;
    match request {
        R::Get(pb::GetRequest { key, .. })
        | R::Cleanup(pb::CleanupRequest { key, .. })
        | R::RawGet(pb::RawGetRequest { key, .. })
        | R::RawPut(pb::RawPutRequest { key, .. })
        | R::RawDelete(pb::RawDeleteRequest { key, .. })
        | R::RawGetKeyTtl(pb::RawGetKeyTtlRequest { key, .. })
        | R::RawCas(pb::RawCasRequest { key, .. })
        | R::MvccGetByKey(pb::MvccGetByKeyRequest { key, .. })
        | R::Scan(pb::ScanRequest { start_key: key, .. })
        | R::ScanLock(pb::ScanLockRequest { start_key: key, .. })
        | R::DeleteRange(pb::DeleteRangeRequest { start_key: key, .. })
        | R::RawScan(pb::RawScanRequest { start_key: key, .. })
        | R::RawDeleteRange(pb::RawDeleteRangeRequest { start_key: key, .. })
        | R::UnsafeDestroyRange(pb::UnsafeDestroyRangeRequest { start_key: key, .. })
        | R::CheckTxnStatus(pb::CheckTxnStatusRequest { primary_key: key, .. })
        | R::TxnHeartBeat(pb::TxnHeartBeatRequest { primary_lock: key, .. }) => Some(key),
        R::Commit(pb::CommitRequest { keys, .. })
        | R::BatchGet(pb::BatchGetRequest { keys, .. })
        | R::BufferBatchGet(pb::BufferBatchGetRequest { keys, .. })
        | R::BatchRollback(pb::BatchRollbackRequest { keys, .. })
        | R::ResolveLock(pb::ResolveLockRequest { keys, .. })
        | R::RawBatchGet(pb::RawBatchGetRequest { keys, .. })
        | R::RawBatchDelete(pb::RawBatchDeleteRequest { keys, .. })
        | R::PessimisticRollback(pb::PessimisticRollbackRequest { keys, .. })
        | R::CheckSecondaryLocks(pb::CheckSecondaryLocksRequest { keys, .. }) => keys.first(),
        R::Prewrite(pb::PrewriteRequest { mutations, .. })
        | R::Flush(pb::FlushRequest { mutations, .. })
        | R::PessimisticLock(pb::PessimisticLockRequest { mutations, .. }) => {
            mutations.first().map(|mutation| &mutation.key)
        }
        R::RawBatchPut(put) => put.pairs.first().map(|pair| &pair.key),
        R::RawBatchScan(pb::RawBatchScanRequest { ranges, .. })
        | R::RawChecksum(pb::RawChecksumRequest { ranges, .. }) => {
            ranges.first().map(|range| &range.start_key)
        }
        R::Gc(_) | R::MvccGetByStartTs(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn primary_key_counts_once_for_each_lock() {
        let prewrite = pb::PrewriteRequest {
            mutations: vec![pb::Mutation::default(); 3],
            primary_lock: "primary".into(),
            ..Default::default()
        };
        assert_eq!(repeated_bytes(&prewrite.into()), 21);
    }
}
