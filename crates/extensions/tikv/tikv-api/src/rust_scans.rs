//! Raw scans of TiKV's Rust client, on which the Python client is built.
//!
//! The client walks the regions upwards. It sends each the rest of the range, and takes an answer
//! below its limit for the end of that region. Its other calls handle region errors, but a raw scan
//! has these faults, which the store makes up for (`scan_inner` in the crate `tikv-client`):
//!
//! | Release | Fault | The store |
//! |---|---|---|
//! | 0.3.0 | takes a region error for an empty region, and keeps its stale route | fetches the keys up to the end that the client knows |
//! | 0.4.0 | walks upwards in a reverse scan too | answers for the whole range, or fails |
//! | 0.4.0 | starts over at the first key after the last region | fails |
//! | 0.4.0 | can pair a key with a region that has split off that key | makes it look the region up again |

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, header::USER_AGENT};
use prost::Message;
use quorate_rpc::{Status, admission::MemoryAccount};
use quorate_tikv_proto::{
    PERMISSION_DENIED, errorpb,
    kvrpcpb::{ApiVersion, Context, KvPair, RawScanRequest, RawScanResponse},
};
use quorate_tikv_region::RegionId;
use quorate_tikv_txn::{KeySpan, KvMethod, final_error, memcomparable};

use crate::{
    TikvStore,
    bounds::SenderBounds,
    errors::described,
    peers::{PEER_REPLY_BYTES_MAX, REPLY_TOO_LARGE},
};

/// How long a region that rejects a forwarded scan is asked again. The client waits 2 s.
const FORWARD_PATIENCE_MS: u64 = 1_500;

const UNKNOWN_BOUNDS: &str = "the region has changed, and this client does not look it up again for \
                              a scan: connect again, or get a key of the range";
const REVERSE_OUT_OF_ORDER: &str = "this client would return the keys of several regions out of \
                                    order: scan forwards, or lower the limit to the number of keys";
const STARTS_OVER: &str = "this client would start over at the first key: end the scan's range at \
                           a key below eight bytes of 0xFF";

/// The releases of the Rust client whose raw scans need help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RustClient {
    /// 0.3.0, and the build in the Python package.
    IgnoresRegionErrors,
    /// 0.4.0.
    Retries,
}

impl RustClient {
    /// Both name only their gRPC library, and only the later one accepts compressed responses.
    pub(crate) fn of(headers: &HeaderMap) -> Option<Self> {
        let agent = headers.get(USER_AGENT)?.as_bytes();
        let is_rust = agent.starts_with(b"tonic/0.9.") || agent.starts_with(b"tonic/0.10.");
        let retries = headers.contains_key("grpc-accept-encoding");
        is_rust.then_some(if retries { Self::Retries } else { Self::IgnoresRegionErrors })
    }

    /// The status in place of a region error that this client would ignore, or only pass on.
    pub(crate) fn status_for(self, error: &errorpb::Error) -> Option<Status> {
        let why = error.message.clone();
        if error.server_is_busy.is_some() {
            Some(Status::resource_exhausted(why))
        } else if why.starts_with(PERMISSION_DENIED) {
            Some(Status::permission_denied(why))
        } else if error.raft_entry_too_large.is_some() {
            Some(Status::invalid_argument(why))
        } else {
            (self == Self::IgnoresRegionErrors).then(|| Status::unavailable(why))
        }
    }
}

/// One raw scan of such a client.
pub(crate) struct RustScan<'a> {
    pub(crate) store: &'a TikvStore,
    pub(crate) request: &'a RawScanRequest,
    pub(crate) account: Option<&'a Arc<MemoryAccount>>,
}

type Scanned = Result<Vec<KvPair>, Box<errorpb::Error>>;

impl RustScan<'_> {
    /// Turns the region's own `response` into one from which the client builds the right result.
    ///
    /// Other regions are asked without a check of rights. That of the request has covered its whole
    /// range, and a refused request has neither keys nor a routing error.
    pub(crate) async fn amend(
        &self,
        client: RustClient,
        response: RawScanResponse,
    ) -> RawScanResponse {
        let scanned = match (client, response.region_error) {
            (RustClient::IgnoresRegionErrors, Some(error)) if is_routing(&error) => {
                self.in_stale_region().await
            }
            (_, Some(error)) => Err(error),
            (RustClient::IgnoresRegionErrors, None) => Ok(response.kvs),
            (RustClient::Retries, None) => self.in_order(response.kvs).await,
        };
        match scanned {
            Ok(kvs) => RawScanResponse { kvs, region_error: None },
            Err(error) => RawScanResponse { kvs: Vec::new(), region_error: Some(error) },
        }
    }

    /// The keys up to the end that the client knows, at which it sends its next request.
    async fn in_stale_region(&self) -> Scanned {
        let context = self.request.context.as_ref();
        let is_rounded = SenderBounds::of(true, context).mismatch(self.store).is_some();
        let cluster = context.map_or(0, |it| it.cluster_id);
        let is_foreign = cluster != 0 && cluster != self.store.agent.cluster_id();
        let (region, version) = self.route();
        let end = self.store.agent.end_at(region, version).filter(|_| !is_rounded && !is_foreign);
        let end = end.ok_or_else(|| stale(UNKNOWN_BOUNDS))?;
        self.across_regions(self.span().intersection(&KeySpan::new("", end))).await
    }

    /// `kvs` are those of the client's region.
    async fn in_order(&self, kvs: Vec<KvPair>) -> Scanned {
        let span = self.span();
        let limit = self.request.limit as usize;
        let (id, version) = self.route();
        let region = self.store.agent.region_overview(id).map(|it| it.region);
        let region = region.filter(|it| it.epoch.version == version && it.start <= span.start);
        let region = region.ok_or_else(|| stale("the region has changed"))?;
        if region.end.is_empty() {
            return if kvs.len() < limit { Err(refused(STARTS_OVER)) } else { Ok(kvs) };
        }
        if !self.request.reverse || kvs.is_empty() {
            return Ok(kvs);
        }
        let mut all = self.across_regions(KeySpan::new(region.end.clone(), span.end)).await?;
        if all.is_empty() {
            return Ok(kvs);
        }
        all.extend(kvs);
        // Only an answer that reaches the limit keeps the client from appending the higher keys.
        if all.len() < limit {
            return Err(refused(REVERSE_OUT_OF_ORDER));
        }
        all.truncate(limit);
        Ok(all)
    }

    /// The first keys of `rest` in the request's direction, from the leaders of its regions.
    async fn across_regions(&self, mut rest: KeySpan) -> Scanned {
        let deadline = self.store.now_ms() + FORWARD_PATIENCE_MS;
        let mut kvs = Vec::new();
        let mut charge = self.account.map(|account| account.charge(0));
        let mut bytes = 0;
        while !rest.is_empty() && kvs.len() < self.request.limit as usize {
            let limit = self.request.limit - u32::try_from(kvs.len()).unwrap_or_default();
            let (part, covered) = match self.in_first_region(&rest, limit).await {
                Ok(found) => found,
                Err(error) => {
                    let may_retry = is_routing(&error) && self.store.now_ms() < deadline;
                    if may_retry && self.store.agent.await_news().await.is_ok() {
                        continue;
                    }
                    return Err(error);
                }
            };
            bytes += part.iter().map(Message::encoded_len).sum::<usize>();
            if bytes > PEER_REPLY_BYTES_MAX {
                return Err(refused(REPLY_TOO_LARGE));
            }
            if let Some(charge) = charge.as_mut() {
                charge.set(bytes);
            }
            kvs.extend(part);
            let (bound, next) = if self.request.reverse {
                (&mut rest.end, covered.start)
            } else {
                (&mut rest.start, covered.end)
            };
            if next.is_empty() {
                break;
            }
            *bound = next;
        }
        Ok(kvs)
    }

    /// The keys of `span` in the region at which the scan enters it, and that region's range.
    async fn in_first_region(
        &self,
        span: &KeySpan,
        limit: u32,
    ) -> Result<(Vec<KvPair>, KeySpan), Box<errorpb::Error>> {
        let silent = || stale("a region of the range has no leader that answers");
        let mut bounds = [&span.start, &span.end].map(|bound| self.client_key(bound));
        let key = if self.request.reverse {
            bounds.reverse();
            self.store.agent.start_below(&span.end).ok_or_else(silent)?
        } else {
            span.start.clone()
        };
        let [start_key, end_key] = bounds;
        let request = |context: Option<Context>| {
            let api_version = self.request.context.as_ref().map_or(0, |it| it.api_version);
            let context = context.map(|it| Context { api_version, ..it });
            RawScanRequest { context, start_key, end_key, limit, ..self.request.clone() }
        };
        let call = Box::pin(self.store.call_leader(&key, KvMethod::RawScan, request));
        let (region, response): (_, RawScanResponse) = call.await.ok_or_else(silent)?;
        if let Some(error) = response.region_error {
            return Err(error);
        }
        let covered = KeySpan::new(region.start.clone(), region.end.clone());
        // The region may have split since its start was looked up.
        if self.request.reverse && covered.intersection(span).end != span.end {
            return Err(stale("the region has changed"));
        }
        Ok((response.kvs, covered))
    }

    /// The region and its version, as the client knows them.
    fn route(&self) -> (RegionId, u64) {
        let context = self.request.context.as_ref();
        let epoch = context.and_then(|it| it.region_epoch.as_ref());
        (RegionId(context.map_or(0, |it| it.region_id)), epoch.map_or(0, |it| it.version))
    }

    fn is_encoded(&self) -> bool {
        self.request.context.as_ref().is_some_and(|it| it.api_version() == ApiVersion::V2)
    }

    /// The request's range in region keys. A reverse scan begins at its upper bound.
    fn span(&self) -> KeySpan {
        let region_key = |key: &Bytes| {
            if self.is_encoded() && !key.is_empty() {
                memcomparable::encode(key).into()
            } else {
                key.clone()
            }
        };
        let first = region_key(&self.request.start_key);
        let last = region_key(&self.request.end_key);
        if self.request.reverse { KeySpan::new(last, first) } else { KeySpan::new(first, last) }
    }

    /// The client's first key at or above a region key.
    fn client_key(&self, bound: &Bytes) -> Bytes {
        if self.is_encoded() {
            memcomparable::decode(&memcomparable::ceiling(bound)).unwrap_or_default().into()
        } else {
            bound.clone()
        }
    }
}

/// Whether the error says only that the request went to the wrong replica, or at the wrong time.
fn is_routing(error: &errorpb::Error) -> bool {
    error.not_leader.is_some()
        || error.epoch_not_match.is_some()
        || error.region_not_found.is_some()
        || error.store_not_match.is_some()
        || error.stale_command.is_some()
        || error.proposal_in_merging_mode.is_some()
}

fn stale(why: &str) -> Box<errorpb::Error> {
    let stale_command = Some(errorpb::StaleCommand {});
    errorpb::Error { stale_command, ..described(why.to_owned()) }.into()
}

fn refused(why: &str) -> Box<errorpb::Error> {
    final_error(why.to_owned()).into()
}

#[cfg(test)]
mod tests {
    use quorate_rpc::Code;

    use super::*;
    use crate::errors::busy;

    #[test]
    fn releases_are_told_apart_by_their_headers() {
        let of = |agent: &str, compresses: bool| {
            let mut headers = HeaderMap::from_iter([(USER_AGENT, agent.parse().unwrap())]);
            if compresses {
                headers.insert("grpc-accept-encoding", "gzip,identity".parse().unwrap());
            }
            RustClient::of(&headers)
        };
        assert_eq!(of("tonic/0.10.2", false), Some(RustClient::IgnoresRegionErrors));
        assert_eq!(of("tonic/0.10.2", true), Some(RustClient::Retries));
        assert_eq!([of("grpc-go/1.64.0", false), of("tonic/0.14.2", false)], [None; 2]);
    }

    #[test]
    fn stale_route_is_tried_again_and_a_refusal_is_not() {
        assert!(is_routing(&stale("moved")) && !is_routing(&refused("too much")));
    }

    #[test]
    fn client_that_ignores_region_errors_gets_each_as_a_status() {
        for (error, code, is_retried) in [
            (*refused(PERMISSION_DENIED), Code::PermissionDenied, false),
            (*refused("too much"), Code::InvalidArgument, false),
            (busy("rate"), Code::ResourceExhausted, false),
            (*stale("moved"), Code::Unavailable, true),
            (described("anything else".into()), Code::Unavailable, true),
        ] {
            let code_for = |client: RustClient| client.status_for(&error).map(|it| it.code());
            assert_eq!(code_for(RustClient::IgnoresRegionErrors), Some(code));
            assert_eq!(code_for(RustClient::Retries), (!is_retried).then_some(code));
        }
    }
}
