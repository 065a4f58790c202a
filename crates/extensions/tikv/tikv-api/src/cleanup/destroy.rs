//! `UnsafeDestroyRange`, which names no region.
//!
//! Clients send it to every store, and TiKV deletes from that store's engine. Here it goes through
//! each region's log, so that replicas stay equal. Every store covers the whole range: covering
//! only the regions that it leads would miss one whose leadership moves meanwhile.

use quorate_probe::rare;
use quorate_tikv_proto::kvrpcpb::{Context, UnsafeDestroyRangeRequest, UnsafeDestroyRangeResponse};
use quorate_tikv_txn::{CheckedRequest, KvMethod, KvResponse};

use crate::TikvStore;

const METHOD: KvMethod = KvMethod::UnsafeDestroyRange;
/// The most lookups of a region after it has moved or changed.
const ATTEMPTS_MAX: usize = 16;

impl TikvStore {
    pub(crate) async fn destroy_range(&self, request: UnsafeDestroyRangeRequest) -> KvResponse {
        let span = match quorate_tikv_txn::check(request.clone().into(), 0) {
            Ok(CheckedRequest::Write(command)) => command.destroyed_span(),
            Ok(CheckedRequest::Read(_)) => None,
            Err(response) => return *response,
        };
        let Some(mut span) = span else { return METHOD.refusal("it names no range") };
        let api_version = request.context.as_ref().map_or(0, |context| context.api_version);
        let mut attempts = 0;
        while !span.is_empty() {
            let in_region = |context: Option<Context>| UnsafeDestroyRangeRequest {
                context: context.map(|context| Context { api_version, ..context }),
                ..request.clone()
            };
            match self
                .call_leader::<_, UnsafeDestroyRangeResponse>(&span.start, METHOD, in_region)
                .await
            {
                Some((_, response)) if !response.error.is_empty() => return response.into(),
                Some((region, response)) if response.region_error.is_none() => {
                    if region.end.is_empty() {
                        break;
                    }
                    (span.start, attempts) = (region.end.clone(), 0);
                }
                Some(_) | None if attempts < ATTEMPTS_MAX => attempts += 1,
                Some(_) | None => {
                    rare!("range destruction gives up at a region");
                    return METHOD.refusal(
                        "a region of the range is unavailable; those before it are deleted",
                    );
                }
            }
        }
        UnsafeDestroyRangeResponse::default().into()
    }
}
