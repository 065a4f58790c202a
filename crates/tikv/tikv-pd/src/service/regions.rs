//! The calls that find, split and scatter regions.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use quorate_rpc::Status;
use quorate_tikv_proto::pdpb::{self, ErrorType, OperatorStatus, RequestHeader};
use quorate_tikv_region::RegionId;

use super::{checked, failed, peer_meta, region_meta};
use crate::{
    PdError,
    agent::{Core, Lookup, Route},
};

pub(crate) async fn get_region(
    core: &Arc<Core>,
    request: pdpb::GetRegionRequest,
) -> Result<pdpb::GetRegionResponse, Status> {
    one_region(core, request.header, Lookup::Key(&request.region_key)).await
}

pub(crate) async fn get_prev_region(
    core: &Arc<Core>,
    request: pdpb::GetRegionRequest,
) -> Result<pdpb::GetRegionResponse, Status> {
    one_region(core, request.header, Lookup::Before(&request.region_key)).await
}

pub(crate) async fn get_region_by_id(
    core: &Arc<Core>,
    request: pdpb::GetRegionByIdRequest,
) -> Result<pdpb::GetRegionResponse, Status> {
    one_region(core, request.header, Lookup::Id(RegionId(request.region_id))).await
}

/// The placement region is hidden: a client would take its empty bounds for the whole key space.
async fn one_region(
    core: &Core,
    header: Option<RequestHeader>,
    lookup: Lookup<'_>,
) -> Result<pdpb::GetRegionResponse, Status> {
    let header = checked(core, header.as_ref())?;
    let route = routes(core, lookup).await?.pop().filter(|route| route.region.has_range());
    let pdpb::Region { region, leader, .. } = route.as_ref().map(listed).unwrap_or_default();
    Ok(pdpb::GetRegionResponse { header, region, leader, ..Default::default() })
}

/// A store that knows neither a region's leader nor PD's is probably cut off, and sends the client
/// to another member.
async fn routes(core: &Core, lookup: Lookup<'_>) -> Result<Vec<Route>, PdError> {
    let routes = core.route(lookup).await?;
    if routes.iter().any(|route| route.leader.is_none()) && core.leader().is_none() {
        return Err(PdError::Unavailable("this store reaches no leader".into()));
    }
    Ok(routes)
}

fn listed(route: &Route) -> pdpb::Region {
    let (region, leader) = (Some(region_meta(&route.region)), route.leader.map(peer_meta));
    pdpb::Region { region, leader, ..Default::default() }
}

/// As in PD, a limit below 1 is none.
fn limit_of(limit: i32) -> usize {
    limit.try_into().ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX)
}

pub(crate) async fn scan_regions(
    core: &Arc<Core>,
    request: pdpb::ScanRegionsRequest,
) -> Result<pdpb::ScanRegionsResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    let range = [(&*request.start_key, &*request.end_key)];
    let routes = routes(core, Lookup::Ranges(&range, limit_of(request.limit))).await?;
    Ok(pdpb::ScanRegionsResponse {
        header,
        region_metas: routes.iter().map(|route| region_meta(&route.region)).collect(),
        leaders: routes.iter().map(|it| it.leader.map(peer_meta).unwrap_or_default()).collect(),
        regions: routes.iter().map(listed).collect(),
    })
}

/// A reply never has a hole, regardless of `contain_all_key_range`.
pub(crate) async fn batch_scan_regions(
    core: &Arc<Core>,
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
    let routes = routes(core, Lookup::Ranges(&ranges, limit_of(request.limit))).await?;
    Ok(pdpb::BatchScanRegionsResponse { header, regions: routes.iter().map(listed).collect() })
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
