//! The console's pages about regions, served through this member's store: the census behind the
//! banner, pages of regions, and placement's own routes for load, plans and draining. `locks` finds
//! transactions.
//!
//! Region keys are hexadecimal, as in PD's API.

mod locks;

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Request, StatusCode, header::CONTENT_TYPE};
use http_body_util::{BodyExt, Full};
use quorate_console::{COMPLAINT_CHARS_MAX, StoreCall, StoreSource, StoreView, ViewAnswer};
use quorate_rpc::{ClientInfo, ClientTransport, RequestBody, Service};
use quorate_tikv_api::TikvStore;
use quorate_tikv_pd::{PdAgent, RegionHealth, RegionOverview};
use quorate_tikv_proto::hex;
use quorate_tikv_region::{RegionId, ReplicaId, StoreId};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use tonic::Status;

use crate::{Backends, Regions};

/// The most regions on one page.
const PAGE_REGIONS_MAX: usize = 50;

/// The running store of the serving member.
#[derive(Clone, Debug)]
struct ConsoleStore {
    agent: Arc<PdAgent>,
    /// PD's service, without access control.
    pd: Arc<dyn Service>,
    tikv: Arc<TikvStore>,
}

/// A filter for a page of regions.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RegionQuery {
    id: Option<u64>,
    /// The page begins with the region that has this region key.
    from: String,
    store: Option<u32>,
    health: Option<RegionHealth>,
}

impl RegionQuery {
    fn parse(filter: Value) -> Result<Self, Status> {
        serde_json::from_value(filter).map_err(|error| {
            let why = error.to_string();
            Status::invalid_argument(format!("invalid console call: {why:.COMPLAINT_CHARS_MAX$}"))
        })
    }

    fn admits(&self, found: &RegionOverview) -> bool {
        self.health.is_none_or(|health| health == found.health)
            && self.store.is_none_or(|store| found.region.replica_on(StoreId(store)).is_some())
    }
}

#[derive(Debug, Default)]
struct RegionPage {
    regions: Vec<RegionOverview>,
    /// The start of the first region that did not fit.
    next: Option<String>,
}

impl RegionPage {
    fn offer(
        &mut self,
        found: RegionOverview,
        length: usize,
        query: &RegionQuery,
    ) -> ControlFlow<()> {
        if query.admits(&found) {
            if self.regions.len() == length {
                self.next = Some(hex::encode(&found.region.start));
                return ControlFlow::Break(());
            }
            self.regions.push(found);
        }
        ControlFlow::Continue(())
    }
}

/// The member's store without its access control: the console applies etcd's users and permissions
/// itself.
impl StoreSource for Regions {
    fn store(&self) -> Result<Arc<dyn StoreView>, String> {
        let Backends { agent, pd, regions, .. } = self.open_store()?;
        let store = ConsoleStore {
            agent: Arc::clone(agent),
            pd: Arc::clone(pd),
            tikv: Arc::clone(regions),
        };
        Ok(Arc::new(store))
    }
}

impl StoreView for ConsoleStore {
    fn census(&self) -> Value {
        let stores = self.agent.store_overviews().into_iter().map(|store| {
            let down_seconds = store.down_for.as_ref().map(Duration::as_secs);
            json!({ "id": store.id.0, "name": store.name, "down_seconds": down_seconds })
        });
        json!({
            "stores": stores.collect::<Value>(),
            "former_stores": self.agent.former_store_names(),
            "census": self.agent.region_census(),
        })
    }

    fn lock_waits(&self) -> Value {
        self.listed_waits()
    }

    fn answer(&self, call: StoreCall) -> ViewAnswer {
        let store = self.clone();
        Box::pin(async move {
            match call {
                StoreCall::Stores => store.stores().await,
                StoreCall::Plans => {
                    store.agent.plans().await.map_err(|it| Status::unavailable(it.to_string()))
                }
                StoreCall::Regions(filter) => store.regions(RegionQuery::parse(filter)?).await,
                StoreCall::Locks(from) => store.locks(&from).await,
                StoreCall::Placement { route, body } => store.placement(&route, body).await,
            }
        })
    }
}

impl ConsoleStore {
    /// A page of regions, and the key at which the next begins.
    async fn regions(self, query: RegionQuery) -> Result<Value, Status> {
        if let Some(id) = query.id {
            let found = self.agent.region_overview(RegionId(id));
            return Ok(json!({ "regions": found.iter().map(region).collect::<Value>() }));
        }
        let page = self.page(from_hex(&query.from)?, PAGE_REGIONS_MAX, query).await?;
        let regions: Value = page.regions.iter().map(region).collect();
        Ok(json!({ "regions": regions, "next": page.next }))
    }

    async fn page(
        &self,
        from: Vec<u8>,
        length: usize,
        query: RegionQuery,
    ) -> Result<RegionPage, Status> {
        let agent = Arc::clone(&self.agent);
        let walk = spawn_blocking(move || {
            let mut page = RegionPage::default();
            agent.walk_regions(&from, |found| page.offer(found, length, &query));
            page
        });
        walk.await.map_err(|_| Status::unavailable("the member is stopping"))
    }

    /// The load of the stores, without the keys of their hottest regions.
    async fn stores(self) -> Result<Value, Status> {
        let mut load = self.placement("quorate/load?limit=1", None).await?;
        load.as_object_mut().and_then(|load| load.remove("regions"));
        Ok(load)
    }

    /// Calls a route under `/pd/api/v1/`: a POST if there is a body.
    async fn placement(self, route: &str, body: Option<Value>) -> Result<Value, Status> {
        let request = Request::builder()
            .method(if body.is_some() { "POST" } else { "GET" })
            .uri(format!("/pd/api/v1/{}", checked_route(route)?))
            .header(CONTENT_TYPE, "application/json");
        let body = Bytes::from(body.map_or_default(|body| body.to_string()));
        let request = request.body(RequestBody::new(Full::new(body)));
        let request = request.map_err(|_| Status::invalid_argument("the route is malformed"))?;
        let connection = Arc::new(ClientTransport::default()).connect(ClientInfo::default());
        let (head, body) = self.pd.http(connection, request).await.into_parts();
        let Ok(body) = body.collect().await;
        let answer: Value = serde_json::from_slice(&body.to_bytes())
            .map_err(|error| Status::internal(format!("placement's answer: {error}")))?;
        let why = || answer.as_str().unwrap_or("placement refused the request").to_owned();
        match head.status {
            StatusCode::OK => Ok(answer),
            status if status.is_client_error() => Err(Status::invalid_argument(why())),
            _ => Err(Status::unavailable(why())),
        }
    }
}

/// Allows only the routes that the pages need: the operators and Quorate's own. PD's other routes
/// can return all regions.
fn checked_route(route: &str) -> Result<&str, Status> {
    if route == "operators" || route.starts_with("quorate/") {
        return Ok(route);
    }
    Err(Status::invalid_argument("the route must be `operators` or begin with `quorate/`"))
}

fn region(found: &RegionOverview) -> Value {
    let region = &found.region;
    let replica = |replica: ReplicaId| {
        let is_learner = region.members.learners.contains(&replica.member());
        json!({ "store": replica.store().0, "is_learner": is_learner })
    };
    json!({
        "id": region.id.0,
        "has_range": region.has_range(),
        "start_key": hex::encode(&region.start),
        "end_key": hex::encode(&region.end),
        "version": region.epoch.version,
        "conf_version": region.epoch.conf_version,
        "replicas": region.replicas().map(replica).collect::<Value>(),
        "leader": found.leader.map(|store| store.0),
        "bytes": found.size.map(|(bytes, _)| bytes),
        "keys": found.size.map(|(_, keys)| keys),
        "health": found.health,
    })
}

fn from_hex(text: &str) -> Result<Vec<u8>, Status> {
    hex::decode(text).ok_or_else(|| Status::invalid_argument("a region key is not hexadecimal"))
}

#[cfg(test)]
mod tests {
    use quorate_tikv_region::RegionDescriptor;

    use super::*;

    /// Regions that start at the numbers from 1 on, in two bytes. The even ones are degraded.
    pub(super) fn overviews() -> impl Iterator<Item = RegionOverview> {
        let boundaries: Vec<Bytes> =
            (1..1000_u16).map(|it| it.to_be_bytes().to_vec().into()).collect();
        let regions = RegionDescriptor::bootstrap(&[StoreId(1)].into(), &boundaries);
        let healths = [RegionHealth::Healthy, RegionHealth::Degraded].into_iter().cycle();
        regions.into_iter().skip(2).zip(healths).map(|(region, health)| RegionOverview {
            region: Arc::new(region),
            leader: None,
            size: None,
            health,
        })
    }

    #[test]
    fn page_ends_at_its_length_and_names_the_next_region() {
        let page = |length, query: RegionQuery| {
            let mut page = RegionPage::default();
            _ = overviews().try_for_each(|found| page.offer(found, length, &query));
            (page.regions.len(), page.next)
        };
        let degraded =
            RegionQuery { health: Some(RegionHealth::Degraded), ..RegionQuery::default() };
        assert_eq!(page(PAGE_REGIONS_MAX, degraded), (50, Some("0066".into())));
        let all = page(locks::SEARCHED_REGIONS_MAX, RegionQuery::default());
        assert_eq!(all, (256, Some("0101".into())));
        assert_eq!(page(1, RegionQuery { store: Some(2), ..RegionQuery::default() }), (0, None));
    }

    #[test]
    fn malformed_keys_and_foreign_routes_are_refused() {
        assert_eq!(from_hex(&hex::encode(b"\0a\xff")).unwrap(), b"\0a\xff");
        assert!(["6", "+1", "zz", "é"].iter().all(|text| from_hex(text).is_err()));
        let refusal = RegionQuery::parse(json!({ "health": "x".repeat(10_000) })).unwrap_err();
        assert!(refusal.message().len() < 2 * COMPLAINT_CHARS_MAX);
        assert!(checked_route("quorate/plans/7/cancel").is_ok());
        assert!(["regions", "../v2/keyspaces", ""].iter().all(|it| checked_route(it).is_err()));
    }
}
