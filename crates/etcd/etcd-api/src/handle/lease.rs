//! Lease requests. Leases are replicated state; the leader tracks their expiry.

use std::{
    collections::VecDeque,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use quorate_etcd_kv::{
    ReadError, RequestError,
    auth::{Access, Right},
    check,
    lessor::ttl_min_seconds,
};
use quorate_etcd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use quorate_rpc::admission::{Charge, may_hold};
use tokio_stream::Stream;

use crate::{
    admission::long_work::{Listing, Paced, PermittedResponse},
    auth::random,
    backend::ServerError,
    front::{Front, proposed},
};

/// The time to live reported for a lease that does not exist.
const TTL_UNKNOWN: i64 = -1;

/// Once a connection has this many leases, each grant checks whether some of them have ended.
const LEASES_UNCHECKED_MAX: usize = 256;

/// This many ids take as much of the leader's memory as a call does, and count as one more.
const LEASES_PER_CALL: usize = 64;

/// Grants a lease. Picks an id for 0 and raises a time to live that an election could outlast.
///
/// # Errors
/// Those of [`check::lease_grant`] and of a proposal; [`ServerError::TooManyLeases`].
pub async fn grant(
    front: &Front,
    mut request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, ServerError> {
    check::lease_grant(&request)?;
    let election_millis =
        u64::try_from(front.settings.election_timeout.as_millis()).unwrap_or(u64::MAX);
    request.ttl = request.ttl.max(ttl_min_seconds(election_millis));
    let picks_id = request.id == 0;
    if picks_id {
        request.id = front.next_lease_id();
    }
    check_lease_count(front).await?;
    let granted = loop {
        match propose_grant(front, request).await {
            // The next ids can be predicted, so another client may have taken them.
            Err(ServerError::Request(RequestError::LeaseExists)) if picks_id => {
                request.id = (i64::from_be_bytes(random()?) & i64::MAX).max(1);
            }
            outcome => break outcome?,
        }
    };
    front.leases.lock().push_back(granted.id);
    Ok(granted)
}

async fn propose_grant(
    front: &Front,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, ServerError> {
    Ok(proposed!(front, LeaseGrant, request))
}

/// Refuses a grant if the cluster, or this connection, has reached its limit of leases. Grants in
/// flight do not count yet.
async fn check_lease_count(front: &Front) -> Result<(), ServerError> {
    let limits = &front.settings.limits;
    let oldest: Vec<i64> = {
        let mut own = front.leases.lock();
        let looks = match own.len() {
            count if count >= limits.leases_of_client_max => count.min(LEASES_UNCHECKED_MAX),
            // Check more than the one being added, so that the list stays close to the live leases.
            LEASES_UNCHECKED_MAX.. => 2,
            _ => 0,
        };
        // They stay in the list during the lookup, which may be canceled.
        let oldest = own.iter().copied().take(looks).collect();
        own.rotate_left(looks);
        oldest
    };
    let ended = front.look_up(oldest.as_slice(), ended_leases).await??;
    let mut own = front.leases.lock();
    for id in ended {
        if let Some(place) = own.iter().rposition(|it| *it == id) {
            own.remove(place);
        }
    }
    if own.len() >= limits.leases_of_client_max || !has_share(front) {
        front.metrics.hit("leases");
        return Err(ServerError::TooManyLeases);
    }
    Ok(())
}

/// Whether the cluster has room for another lease of this user. Once tenants have limits, a user
/// may hold only as many leases as are still free, so that it never takes the last ones.
fn has_share(front: &Front) -> bool {
    let count = front.backend.lease_count();
    let free = front.settings.limits.leases_max.saturating_sub(count);
    let is_shared = front.caller.is_some() && front.is_divided();
    let held = if is_shared { front.backend.lease_count_of(front.user()) } else { 0 };
    may_hold(held as u64, free as u64)
}

fn ended_leases(front: &Front, ids: &[i64]) -> Result<Vec<i64>, ReadError> {
    let reader = front.backend.reader();
    let mut ended = Vec::new();
    for id in ids {
        if reader.lease(*id)?.is_none() {
            ended.push(*id);
        }
    }
    Ok(ended)
}

/// Revokes a lease and deletes its keys.
///
/// # Errors
/// Those of a proposal.
pub async fn revoke(
    front: &Front,
    request: LeaseRevokeRequest,
) -> Result<LeaseRevokeResponse, ServerError> {
    Ok(proposed!(front, LeaseRevoke, request))
}

/// Renews leases in one batch; a `ttl` of 0 means that a lease is gone.
///
/// The header is taken before the renewal, so that its revision is never one at which a lease was
/// already revoked.
///
/// # Errors
/// Those of [`Backend::leases_renew`](crate::backend::Backend::leases_renew).
pub async fn keep_alive(
    front: &Front,
    ids: Vec<i64>,
) -> Result<Vec<LeaseKeepAliveResponse>, ServerError> {
    front.permit_stored(ids.as_slice(), may_renew).await?;
    let header = Some(front.header());
    let ttls = ask_leader(front, ids.len(), front.backend.leases_renew(ids.clone())).await?;
    // Finding a leader may have taken seconds.
    front.permitted_stored(ids.as_slice(), may_renew).await?;
    let answer = |(id, ttl): (i64, Option<i64>)| LeaseKeepAliveResponse {
        header,
        id,
        ttl: ttl.unwrap_or(0),
    };
    Ok(ids.into_iter().zip(ttls).map(answer).collect())
}

/// Runs a call to the leader about this many `leases`. In a divided cluster, one principal's calls
/// can fill neither its queue nor its memory for calls.
async fn ask_leader<T>(front: &Front, leases: usize, call: impl Future<Output = T>) -> T {
    if !front.is_divided() {
        return call.await;
    }
    let weight = 1 + (leases / LEASES_PER_CALL) as u64;
    let _place = front.admission.leader_calls.acquire_without_place(front.client, weight).await;
    call.await
}

/// Renews the leases before the first one that may be refused, or else that one. Also returns the
/// others.
async fn renew_permitted(front: Arc<Front>, mut ids: Vec<i64>) -> Result<Renewed, ServerError> {
    let count = |front: &Front, ids: &[i64]| {
        let permits = |ids: &[i64]| front.permitted(|access| may_renew(access, ids)).is_ok();
        if permits(ids) { ids.len() } else { ids.iter().take_while(|id| permits(&[**id])).count() }
    };
    let permitted = front.look_up(ids.as_slice(), count).await?;
    let deferred = ids.split_off(permitted.max(1));
    Ok((keep_alive(&front, ids).await?, deferred))
}

fn may_renew(access: Access<'_>, ids: &[i64]) -> Result<(), ReadError> {
    ids.iter().try_for_each(|id| access.lease(Right::Write, *id))
}

/// Returns a lease's remaining time; -1 if it does not exist.
///
/// # Errors
/// Those of [`Backend::lease_time_to_live`](crate::backend::Backend::lease_time_to_live).
pub async fn time_to_live(
    front: &Front,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, ServerError> {
    Ok(time_to_live_with_permit(front, request).await?.response)
}

/// The same, with the memory permit for many keys. They are read from this member's state.
pub(crate) async fn time_to_live_with_permit(
    front: &Front,
    request: LeaseTimeToLiveRequest,
) -> Result<PermittedResponse<LeaseTimeToLiveResponse>, ServerError> {
    let id = request.id;
    let may_ask = |access: Access<'_>, request: &LeaseTimeToLiveRequest| {
        if request.keys { access.lease(Right::Read, request.id) } else { Ok(()) }
    };
    front.permit_stored(&request, may_ask).await?;
    let mut known = if front.lease_clock().is_some() {
        // The time is read from this member's state, which must have every acknowledged renewal.
        front.read_barrier().await?;
        let stored = |front: &Front, id: &i64| {
            front.lease_clock().map_or(Ok(None), |clock| clock.stored_time_to_live(*id))
        };
        front.look_up(&id, stored).await??
    } else {
        ask_leader(front, 1, front.backend.lease_time_to_live(id)).await?
    };
    // Either wait may have taken seconds, in which the user may have been deleted.
    front.check_user()?;
    let mut keys = PermittedResponse { response: Vec::new(), permit: None };
    if request.keys && known.is_some() {
        // The leader's answer does not show that this member has applied the grant, or the puts
        // that attached the keys.
        front.read_barrier().await?;
        let begin = || {
            let reader = front.permitted(|_| Ok(()))?;
            let caller = front.caller.clone();
            Ok(Listing::new(move |keys, budget| {
                // Part of the first slice, since the check reads the lease's keys too.
                if keys.is_empty() {
                    may_ask(reader.access(caller.as_ref())?, &request)?;
                }
                reader.more_lease_keys(id, keys, budget)
            }))
        };
        keys = front.short_or_long(begin).await?;
        // A lease that has ended since its time was read has no keys either, and must not be
        // reported as alive and empty.
        if keys.response.is_empty() && !front.look_up(&[id][..], ended_leases).await??.is_empty() {
            known = None;
        }
    }
    let (ttl, granted_ttl) =
        known.map_or((TTL_UNKNOWN, 0), |it| (it.remaining_ttl, it.granted_ttl));
    let answer = LeaseTimeToLiveResponse {
        header: Some(front.header()),
        id,
        ttl,
        granted_ttl,
        keys: keys.response,
    };
    Ok(PermittedResponse { response: answer, permit: keys.permit })
}

/// Lists all leases. Linearizable, whereas etcd lists the member's local state.
///
/// # Errors
/// Those of a read barrier and of the read.
pub(crate) async fn leases(
    front: &Front,
    _: LeaseLeasesRequest,
) -> Result<PermittedResponse<LeaseLeasesResponse>, ServerError> {
    front.wait_until_readable(false).await?;
    let begin = || {
        let reader = front.permitted(|_| Ok(()))?;
        let front = front.for_caller(front.caller.clone());
        Ok(Listing::new(move |ids, budget| {
            let known = ids.len();
            let is_whole = reader.more_lease_ids(ids, budget)?;
            front.permitted(|access| {
                ids.iter().skip(known).try_for_each(|id| access.lease(Right::Read, *id))
            })?;
            Ok(is_whole)
        }))
    };
    let PermittedResponse { response: answer, permit } = front.short_or_long(begin).await?;
    let leases = answer.into_iter().map(|id| LeaseStatus { id }).collect();
    Ok(PermittedResponse {
        response: LeaseLeasesResponse { header: Some(front.header()), leases },
        permit,
    })
}

/// The maximum batch of one client's renewals: as many as one response of the leader holds.
const RENEWALS_AT_ONCE_MAX: usize = 4096;

/// The answers to a batch of renewals, and the leases that it has deferred.
type Renewed = (Vec<LeaseKeepAliveResponse>, Vec<i64>);

/// Renewals under way.
type Renewals = Pin<Box<dyn Future<Output = Result<Renewed, ServerError>> + Send>>;

/// Answers a client's renewals in order. Pending requests are batched: a client with many leases
/// renews all of them at once, and each confirmation of leadership takes a round trip.
pub struct KeepAlives<R, E> {
    front: Arc<Front>,
    requests: R,
    renewals: Option<Renewals>,
    /// Requests that were read but deferred, starting at one that may be refused: those before it
    /// are renewed first.
    deferred: Vec<i64>,
    answers: VecDeque<LeaseKeepAliveResponse>,
    /// The memory charge for the latest batch of renewals.
    charge: Charge,
    /// The end of the request stream; reported once all earlier requests are answered.
    end: Option<Result<(), E>>,
}

impl<R, E> KeepAlives<R, E> {
    /// A stream of answers to `requests`; it ends with them.
    pub fn new(front: &Arc<Front>, requests: R) -> Self {
        let answers = VecDeque::new();
        Self {
            front: Arc::clone(front),
            requests,
            renewals: None,
            deferred: Vec::new(),
            answers,
            charge: front.connection.account.charge(0),
            end: None,
        }
    }
}

impl<R, E> std::fmt::Debug for KeepAlives<R, E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeepAlives")
            .field("renewing", &self.renewals.is_some())
            .field("answers", &self.answers.len())
            .finish_non_exhaustive()
    }
}

impl<R, E> KeepAlives<R, E>
where
    R: Stream<Item = Result<LeaseKeepAliveRequest, E>> + Unpin,
{
    /// The lease ids of the requests that have arrived.
    fn poll_waiting(&mut self, cx: &mut Context<'_>) -> Vec<i64> {
        if !self.deferred.is_empty() {
            return std::mem::take(&mut self.deferred);
        }
        let mut ids = Vec::new();
        while ids.len() < RENEWALS_AT_ONCE_MAX && self.end.is_none() {
            match Pin::new(&mut self.requests).poll_next(cx) {
                Poll::Pending => break,
                Poll::Ready(Some(Ok(request))) => ids.push(request.id),
                Poll::Ready(Some(Err(error))) => self.end = Some(Err(error)),
                Poll::Ready(None) => self.end = Some(Ok(())),
            }
        }
        ids
    }
}

/// It holds nothing that other clients wait for.
impl<R, E> Paced for KeepAlives<R, E> {}

impl<R, E> Stream for KeepAlives<R, E>
where
    R: Stream<Item = Result<LeaseKeepAliveRequest, E>> + Unpin,
    E: From<ServerError> + Unpin,
{
    type Item = Result<LeaseKeepAliveResponse, E>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        loop {
            if let Some(answer) = this.answers.pop_front() {
                return Poll::Ready(Some(Ok(answer)));
            }
            if let Some(renewals) = &mut this.renewals {
                let renewed = ready!(renewals.as_mut().poll(cx));
                this.renewals = None;
                match renewed {
                    Ok((answers, deferred)) => {
                        (this.answers, this.deferred) = (answers.into(), deferred);
                    }
                    Err(error) => return Poll::Ready(Some(Err(error.into()))),
                }
                continue;
            }
            let ids = this.poll_waiting(cx);
            if ids.is_empty() {
                return match this.end.take() {
                    Some(Ok(())) => Poll::Ready(None),
                    Some(Err(error)) => Poll::Ready(Some(Err(error))),
                    None => Poll::Pending,
                };
            }
            this.charge.set(ids.len() * size_of::<LeaseKeepAliveResponse>());
            this.renewals = Some(Box::pin(renew_permitted(Arc::clone(&this.front), ids)));
        }
    }
}
