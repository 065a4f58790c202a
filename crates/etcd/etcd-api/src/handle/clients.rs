//! `quorate.Clients`: who is connected to this member, watching, slow or refused.
//!
//! The member answers from memory, without a quorum. It examines every connection, but keeps only
//! those that the answer may have, and does so beside the serving threads.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc, time::SystemTime};

use bytes::Bytes;
use prost::Message;
pub use quorate_etcd_common::LISTED_CLIENTS_MAX;
use quorate_etcd_common::methods::Method;
use quorate_etcd_kv::auth::Privilege;
use quorate_etcd_proto::{
    inspect::{
        Client, ClientCall, ClientRefusals, ClientsRequest, ClientsResponse, clients_request::Order,
    },
    schema,
};
use quorate_rpc::activity::{ActivityRecord, ClientActivity, ClientList, FirstRequest, Incident};
use serde_json::Value;

use crate::{
    backend::ServerError,
    clock::unix_ms,
    front::Front,
    json::{self, JsonDialect},
    metrics::Metrics,
    watches::{Watches, listing::ClientWatches},
};

const ORDERS: &str = "the order is one of CALLS, WATCHES, LAG, SLOW, REFUSED and AGE";

pub(crate) async fn list(
    front: &Arc<Front>,
    request: ClientsRequest,
) -> Result<ClientsResponse, ServerError> {
    let order = Order::try_from(request.order).map_err(|_| ServerError::Refused(ORDERS.into()))?;
    // A state that is known to be old may lack the users.
    if front.backend.receives_snapshot() {
        front.confirm(Privilege::Monitoring).await?;
    }
    let turn = front.admission.client_lists.acquire(front.client, 1)?.await;
    let own = Arc::clone(front);
    let gathering = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        gather(&own.metrics.transport.clients, own.backend.watches(), order, request.limit)
    });
    let failed = |_| ServerError::Internal("the list of clients was not finished".into());
    let response = gathering.await.map_err(failed)?;
    catch_up_briefly(front).await;
    front.enter_again(Method::ClientsList).await?;
    Ok(ClientsResponse { header: Some(front.header()), ..response })
}

/// Applies the revocations that this member lacks, if a quorum confirms them within an election
/// timeout. The list serves diagnosis, so otherwise the local state judges the caller.
async fn catch_up_briefly(front: &Front) {
    if front.backend.reader().auth().is_enabled() && front.backend.leaderless_for().is_none() {
        let barrier = front.backend.read_barrier();
        let _ = tokio::time::timeout(front.settings.election_timeout, barrier).await;
    }
}

/// The list as the gateway spells it, for the console. It blocks, and checks no permission.
///
/// # Errors
/// `order` names no order.
pub fn as_json(metrics: &Metrics, watches: &Watches, order: &str) -> Result<Value, String> {
    let order = Order::from_str_name(order).ok_or(ORDERS)?;
    let response = gather(&metrics.transport.clients, watches, order, LISTED_CLIENTS_MAX);
    let kind = schema::message("quorate.ClientsResponse").ok_or("the schema lacks clients")?;
    let text = json::print(kind, &response.encode_to_vec(), JsonDialect::Declared);
    serde_json::from_str(&text.map_err(|it| it.to_string())?).map_err(|it| it.to_string())
}

/// The common names of the certificates that are connected to TiKV's API. It blocks.
pub fn tikv_common_names(metrics: &Metrics) -> BTreeSet<String> {
    let open = metrics.transport.clients.open();
    let of_tikv = open.filter(|it| it.first_request().is_some_and(|first| api(first) == "tikv"));
    of_tikv.map(|it| it.common_name.to_string()).filter(|name| !name.is_empty()).collect()
}

fn gather(clients: &ClientList, watches: &Watches, order: Order, limit: u32) -> ClientsResponse {
    let limit = if limit == 0 { LISTED_CLIENTS_MAX } else { limit.min(LISTED_CLIENTS_MAX) };
    let limit = limit as usize;
    let mut open_count = 0;
    let ranked = clients.open().map(|activity| {
        open_count += 1;
        let watches = watches.of_client(activity.id);
        let figure = match order {
            Order::Calls => activity.calls(),
            Order::Watches => watches.count,
            Order::Lag => watches.lag,
            Order::Slow => activity.read(|record| record.slow_calls),
            Order::Refused => activity.read(ActivityRecord::refusals),
            Order::Age => 0,
        };
        (figure, (activity, watches))
    });
    let open = largest(ranked, limit);
    let closed = clients.closed();
    let none = ClientWatches::default();
    ClientsResponse {
        header: None,
        open: open.iter().map(|(_, (activity, watches))| client(activity, watches)).collect(),
        open_count,
        closed: closed.iter().take(limit).map(|activity| client(activity, &none)).collect(),
        closed_count: closed.len() as u64,
        time_ms: unix_ms(SystemTime::now()),
    }
}

/// The items with the largest figures. Equal ones keep their order.
fn largest<T>(items: impl Iterator<Item = (u64, T)>, limit: usize) -> Vec<(u64, T)> {
    let trim = |kept: &mut Vec<(u64, T)>| {
        kept.sort_by_key(|(figure, _)| Reverse(*figure));
        kept.truncate(limit);
    };
    let mut kept = Vec::new();
    for item in items {
        kept.push(item);
        if kept.len() >= 2 * limit {
            trim(&mut kept);
        }
    }
    trim(&mut kept);
    kept
}

fn client(activity: &ClientActivity, watches: &ClientWatches) -> Client {
    let record = activity.read(ActivityRecord::clone);
    let ActivityRecord { denied, over_quota, too_large, too_many, .. } = record;
    let first = activity.first_request();
    Client {
        id: activity.id,
        address: activity.remote.map_or_default(|remote| remote.to_string()),
        user: record.user.into(),
        common_name: activity.common_name.to_string(),
        api: first.map_or("", api).to_owned(),
        user_agent: first.map_or_default(|first| first.user_agent.to_string()),
        opened_ms: unix_ms(activity.opened_at),
        closed_ms: record.closed_at.map_or(0, unix_ms),
        calls: activity.calls(),
        slow_calls: record.slow_calls,
        refusals: Some(ClientRefusals { denied, over_quota, too_large, too_many }),
        last_slow: record.last_slow.as_deref().map(call),
        last_refused: record.last_refused.as_deref().map(call),
        watches: watches.count,
        watch_lag: watches.lag,
        watched: watches.ranges(),
    }
}

fn api(first: &FirstRequest) -> &'static str {
    match first.path {
        None => "http",
        Some(path) if Method::from_path(path).is_some() => "etcd",
        Some(path) if path.starts_with("/quorate.SiteLink/") => "sites",
        Some(_) => "tikv",
    }
}

fn call(incident: &Incident) -> ClientCall {
    ClientCall {
        time_ms: unix_ms(incident.at),
        method: incident.method.to_owned(),
        user: incident.user.to_string(),
        key: Bytes::copy_from_slice(&incident.key),
        range_end: Bytes::copy_from_slice(&incident.range_end),
        took_ms: incident.took.as_millis().try_into().unwrap_or(u64::MAX),
        error: incident.error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_of_many_clients_keeps_only_the_largest() {
        let kept = largest((0..100_000).map(|id| (id % 1000, id)), 3);
        assert_eq!(kept, [(999, 999), (999, 1999), (999, 2999)]);
        assert!(kept.capacity() <= 8);
    }
}
