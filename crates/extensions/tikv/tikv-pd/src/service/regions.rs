//! The calls that find, split and scatter regions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use quorate_rpc::Status;
use quorate_tikv_proto::pdpb::{self, ErrorType, OperatorStatus, RequestHeader};
use quorate_tikv_region::RegionId;

use super::{
    bounds::{ClientView, ROUNDED_PEER, rounded_region},
    checked, failed, peer_meta, region_meta,
};
use crate::{
    PdError,
    agent::{Core, Lookup, Route},
};

/// The most keys and ids in one `QueryRegion` request.
const QUERIED_REGIONS_MAX: usize = 16_384;

/// Answers the requests of a `QueryRegion` stream in order.
pub(crate) fn queries(
    core: Arc<Core>,
    view: Arc<ClientView>,
    requests: impl Stream<Item = Result<pdpb::QueryRegionRequest, Status>> + Send + 'static,
) -> impl Stream<Item = Result<pdpb::QueryRegionResponse, Status>> + Send + 'static {
    requests.then(move |request| {
        let core = Arc::clone(&core);
        let view = Arc::clone(&view);
        async move { query(&core, &view, request?).await }
    })
}

/// A key without a known region gets the id 0, and an unknown id no entry.
async fn query(
    core: &Core,
    view: &ClientView,
    request: pdpb::QueryRegionRequest,
) -> Result<pdpb::QueryRegionResponse, Status> {
    let pdpb::QueryRegionRequest { header: asked, ids, keys, prev_keys } = request;
    let header = checked(core, asked.as_ref())?;
    if keys.len() + prev_keys.len() + ids.len() > QUERIED_REGIONS_MAX {
        let why = format!("a query has at most {QUERIED_REGIONS_MAX} keys and ids");
        return Err(Status::invalid_argument(why));
    }
    let mut lookups: Vec<_> = keys.iter().map(|key| Lookup::Key(key)).collect();
    lookups.extend(prev_keys.iter().map(|key| Lookup::Before(key)));
    lookups.extend(ids.iter().map(|id| Lookup::Id(RegionId(*id))));
    let mut answers = Vec::with_capacity(lookups.len());
    for (route, lookup) in core.route_each(&lookups).await?.into_iter().zip(lookups) {
        let (mut routes, is_rounded) =
            as_seen(core, view, asked.as_ref(), lookup, Vec::from_iter(route)).await?;
        answers.push(routes.pop().map(|route| (route, is_rounded)));
    }
    check_reach(core, answers.iter().flatten().map(|(route, _)| route))?;
    // The reply has room for one range of a region, which may have changed between two lookups or
    // be seen in both ways. The lookups that need another get no region, and ask again.
    let mut regions_by_id = BTreeMap::<u64, &(Route, bool)>::new();
    for answer in answers.iter().flatten().filter(|(route, _)| route.region.has_range()) {
        regions_by_id.entry(answer.0.region.id.0).or_insert(answer);
    }
    let form = |(route, is_rounded): &(Route, bool)| (route.region.epoch.version, *is_rounded);
    let mut found = answers.iter().map(|answer| {
        let Some(answer) = answer else { return 0 };
        let id = answer.0.region.id.0;
        regions_by_id.get(&id).filter(|sent| form(sent) == form(answer)).map_or(0, |_| id)
    });
    let entry = |(id, (route, is_rounded)): (u64, &(Route, bool))| {
        let pdpb::Region { region, leader, .. } = listed(route, *is_rounded);
        (id, pdpb::RegionResponse { region, leader })
    };
    Ok(pdpb::QueryRegionResponse {
        header,
        key_id_map: found.by_ref().take(keys.len()).collect(),
        prev_key_id_map: found.take(prev_keys.len()).collect(),
        regions_by_id: regions_by_id.into_iter().map(entry).collect(),
    })
}

pub(crate) async fn get_region(
    core: &Arc<Core>,
    view: &ClientView,
    request: pdpb::GetRegionRequest,
) -> Result<pdpb::GetRegionResponse, Status> {
    one_region(core, view, request.header, Lookup::Key(&request.region_key)).await
}

pub(crate) async fn get_prev_region(
    core: &Arc<Core>,
    view: &ClientView,
    request: pdpb::GetRegionRequest,
) -> Result<pdpb::GetRegionResponse, Status> {
    one_region(core, view, request.header, Lookup::Before(&request.region_key)).await
}

pub(crate) async fn get_region_by_id(
    core: &Arc<Core>,
    view: &ClientView,
    request: pdpb::GetRegionByIdRequest,
) -> Result<pdpb::GetRegionResponse, Status> {
    one_region(core, view, request.header, Lookup::Id(RegionId(request.region_id))).await
}

async fn one_region(
    core: &Core,
    view: &ClientView,
    asked: Option<RequestHeader>,
    lookup: Lookup<'_>,
) -> Result<pdpb::GetRegionResponse, Status> {
    let header = checked(core, asked.as_ref())?;
    let found = find(core, view, asked.as_ref(), lookup).await?.pop();
    let pdpb::Region { region, leader, .. } = found.unwrap_or_default();
    Ok(pdpb::GetRegionResponse { header, region, leader, ..Default::default() })
}

/// The placement region is hidden: a client would take its empty bounds for the whole key space.
async fn find(
    core: &Core,
    view: &ClientView,
    header: Option<&RequestHeader>,
    lookup: Lookup<'_>,
) -> Result<Vec<pdpb::Region>, PdError> {
    let (routes, rounds) = as_seen(core, view, header, lookup, core.route(lookup).await?).await?;
    check_reach(core, routes.iter())?;
    Ok(routes.iter().filter(|it| it.region.has_range()).map(|it| listed(it, rounds)).collect())
}

/// The answer to a lookup that has found `routes`, and whether its bounds must be rounded.
async fn as_seen(
    core: &Core,
    view: &ClientView,
    header: Option<&RequestHeader>,
    lookup: Lookup<'_>,
    routes: Vec<Route>,
) -> Result<(Vec<Route>, bool), PdError> {
    if view.rounds(core, header, lookup, &routes) {
        Ok((without_raw_only(core, lookup, routes).await?, true))
    } else {
        Ok((routes, false))
    }
}

/// Replaces the regions that can hold only raw keys by the next ones in the lookup's direction.
async fn without_raw_only(
    core: &Core,
    lookup: Lookup<'_>,
    mut routes: Vec<Route>,
) -> Result<Vec<Route>, PdError> {
    match lookup {
        Lookup::Before(_) => {
            while let Some(passed) = routes.pop_if(|it| it.is_raw_only()) {
                routes = core.regions(Lookup::Before(&passed.region.start)).await?;
            }
        }
        // Of the keys that get here, only the empty one can be in such a region.
        Lookup::Key(_) => {
            while let Some(passed) = routes.pop_if(|it| it.is_raw_only()) {
                routes = core.regions(Lookup::Key(&passed.region.end)).await?;
            }
        }
        Lookup::Ranges(ranges, limit) if routes.iter().any(Route::is_raw_only) => {
            let all = core.regions(Lookup::Ranges(ranges, usize::MAX)).await?;
            routes = all.into_iter().filter(|it| !it.is_raw_only()).take(limit).collect();
        }
        Lookup::Ranges(..) | Lookup::Id(_) => routes.retain(|it| !it.is_raw_only()),
    }
    Ok(routes)
}

/// A store that knows neither a region's leader nor PD's is probably cut off, and sends the client
/// to another member.
fn check_reach<'a>(
    core: &Core,
    mut routes: impl Iterator<Item = &'a Route>,
) -> Result<(), PdError> {
    if routes.any(|route| route.leader.is_none()) && core.leader().is_none() {
        return Err(PdError::Unavailable("this store reaches no leader".into()));
    }
    Ok(())
}

fn listed(route: &Route, rounds: bool) -> pdpb::Region {
    let mut region = Some(region_meta(&route.region));
    let mut leader = route.leader.map(peer_meta);
    if rounds && route.has_plain_bound() {
        region = region.and_then(rounded_region);
        if let Some(leader) = &mut leader {
            leader.id |= ROUNDED_PEER;
        }
    }
    pdpb::Region { region, leader, ..Default::default() }
}

/// As in PD, a limit below 1 is none.
fn limit_of(limit: i32) -> usize {
    limit.try_into().ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX)
}

pub(crate) async fn scan_regions(
    core: &Arc<Core>,
    view: &ClientView,
    request: pdpb::ScanRegionsRequest,
) -> Result<pdpb::ScanRegionsResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    let range = [(&*request.start_key, &*request.end_key)];
    let regions =
        find(core, view, request.header.as_ref(), Lookup::Ranges(&range, limit_of(request.limit)))
            .await?;
    Ok(pdpb::ScanRegionsResponse {
        header,
        region_metas: regions.iter().filter_map(|it| it.region.clone()).collect(),
        leaders: regions.iter().map(|it| it.leader.unwrap_or_default()).collect(),
        regions,
    })
}

/// A reply never has a hole, regardless of `contain_all_key_range`.
pub(crate) async fn batch_scan_regions(
    core: &Arc<Core>,
    view: &ClientView,
    request: pdpb::BatchScanRegionsRequest,
) -> Result<pdpb::BatchScanRegionsResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    let ranges: Vec<_> = request.ranges.iter().map(|it| (&*it.start_key, &*it.end_key)).collect();
    if !ranges.is_sorted_by(|(_, end), (start, _)| !end.is_empty() && end <= start) {
        return Err(Status::invalid_argument("the ranges must ascend and must not overlap"));
    }
    if ranges.iter().any(|(start, end)| !end.is_empty() && start > end) {
        return Err(Status::invalid_argument("a range starts after its end"));
    }
    let regions =
        find(core, view, request.header.as_ref(), Lookup::Ranges(&ranges, limit_of(request.limit)))
            .await?;
    Ok(pdpb::BatchScanRegionsResponse { header, regions })
}

pub(crate) async fn split_regions(
    core: &Arc<Core>,
    request: pdpb::SplitRegionsRequest,
) -> Result<pdpb::SplitRegionsResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    let regions_id = split(core, &request.split_keys).await?;
    Ok(pdpb::SplitRegionsResponse { header, finished_percentage: 100, regions_id })
}

/// As in PD, the result is the regions that start at the keys.
async fn split(core: &Arc<Core>, keys: &[Bytes]) -> Result<Vec<u64>, PdError> {
    core.split(keys).await?;
    let mut regions = Vec::new();
    for key in keys.iter().collect::<BTreeSet<_>>() {
        regions.extend(core.regions(Lookup::Key(key)).await?.pop().map(|it| it.region.id.0));
    }
    Ok(regions)
}

/// The moves continue after the reply. `GetOperator` shows them.
pub(crate) async fn scatter_region(
    core: &Arc<Core>,
    request: pdpb::ScatterRegionRequest,
) -> Result<pdpb::ScatterRegionResponse, Status> {
    let mut header = checked(core, request.header.as_ref())?;
    if !request.regions_id.is_empty() {
        let (finished_percentage, failed_regions_id) = scatter(core, &request.regions_id);
        return Ok(pdpb::ScatterRegionResponse { header, finished_percentage, failed_regions_id });
    }
    let result = core.scatter(RegionId(request.region_id));
    let finished_percentage = if result.is_ok() { 100 } else { 0 };
    if let Err(error) = result {
        header = Some(failed(core, ErrorType::Unknown, error.to_string()));
    }
    Ok(pdpb::ScatterRegionResponse { header, finished_percentage, ..Default::default() })
}

/// The percentage of the regions whose move has begun, and the others.
fn scatter(core: &Arc<Core>, regions: &[u64]) -> (u64, Vec<u64>) {
    let failed: Vec<u64> =
        regions.iter().copied().filter(|id| core.scatter(RegionId(*id)).is_err()).collect();
    ((100 - (100 * failed.len()).div_ceil(regions.len().max(1))) as u64, failed)
}

pub(crate) async fn split_and_scatter_regions(
    core: &Arc<Core>,
    request: pdpb::SplitAndScatterRegionsRequest,
) -> Result<pdpb::SplitAndScatterRegionsResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    let regions_id = split(core, &request.split_keys).await?;
    Ok(pdpb::SplitAndScatterRegionsResponse {
        header,
        split_finished_percentage: 100,
        scatter_finished_percentage: scatter(core, &regions_id).0,
        regions_id,
    })
}

pub(crate) async fn get_operator(
    core: &Arc<Core>,
    request: pdpb::GetOperatorRequest,
) -> Result<pdpb::GetOperatorResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    let Some(name) = core.operator_of(RegionId(request.region_id)) else {
        let header = Some(failed(core, ErrorType::RegionNotFound, "Not Found".into()));
        return Ok(pdpb::GetOperatorResponse { header, ..Default::default() });
    };
    Ok(pdpb::GetOperatorResponse {
        header,
        region_id: request.region_id,
        desc: name.into(),
        status: OperatorStatus::Running.into(),
        kind: "admin".into(),
    })
}
