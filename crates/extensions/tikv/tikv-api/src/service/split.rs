//! `SplitRegion`.

use bytes::Bytes;
use quorate_rpc::{ClientInfo, Status};
use quorate_tikv_pd::{region_meta, rounded_region};
use quorate_tikv_proto::{
    errorpb,
    kvrpcpb::{SplitRegionRequest, SplitRegionResponse},
    metapb,
};
use quorate_tikv_txn::{final_error, memcomparable};

use super::TikvService;
use crate::{
    TikvStore,
    bounds::SenderBounds,
    errors::{busy, described, region_error},
};

impl TikvService {
    pub(super) async fn split(
        &self,
        client: &ClientInfo,
        request: SplitRegionRequest,
    ) -> Result<SplitRegionResponse, Status> {
        let Some(rights) = self.access.rights(client)? else {
            return Ok(self.store.split(request).await);
        };
        let bounds = boundaries(&request);
        let refusal = if let Err(why) = rights.charge_placement(bounds.len()) {
            busy(&why)
        } else if let Err(why) = rights.require_split(&self.store.agent, &bounds)
            && !self.access.is_member(client).await
        {
            final_error(why)
        } else {
            return Ok(self.store.split(request).await);
        };
        Ok(SplitRegionResponse { region_error: Some(refusal.into()), ..Default::default() })
    }
}

/// The request's keys as bounds of regions, ascending.
fn boundaries(request: &SplitRegionRequest) -> Vec<Bytes> {
    let is_plain = SenderBounds::of(request.is_raw_kv, request.context.as_ref()).is_plain;
    let single = [&request.split_key].into_iter().filter(|key| !key.is_empty());
    let is_ready =
        |key: &Bytes| is_plain || (request.is_raw_kv && memcomparable::decode(key).is_some());
    let boundary =
        |key: &Bytes| if is_ready(key) { key.clone() } else { memcomparable::encode(key).into() };
    let mut keys: Vec<_> = request.split_keys.iter().chain(single).map(boundary).collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}

impl TikvStore {
    pub(crate) async fn split(&self, request: SplitRegionRequest) -> SplitRegionResponse {
        let bounds = SenderBounds::of(request.is_raw_kv, request.context.as_ref());
        match self.split_parts(request, bounds).await {
            Ok(regions) => {
                let left = regions.first().cloned();
                let right = regions.last().cloned();
                SplitRegionResponse { left, right, regions, ..Default::default() }
            }
            Err(mut error) => {
                bounds.translate(&mut error);
                SplitRegionResponse { region_error: Some(error), ..Default::default() }
            }
        }
    }

    async fn split_parts(
        &self,
        request: SplitRegionRequest,
        bounds: SenderBounds,
    ) -> Result<Vec<metapb::Region>, Box<errorpb::Error>> {
        if let Some(error) = bounds.mismatch(self) {
            return Err(error.into());
        }
        let route = self.route(request.context.as_ref())?;
        self.view(route).await.map_err(|error| region_error(&error, route.region))?;
        let keys = boundaries(&request);
        self.agent.check_split_keys(&keys).map_err(|error| final_error(error.to_string()))?;
        let parts = self.agent.split(route.region, keys).await;
        let parts = parts.map_err(|error| described(error.to_string()))?;
        let parts = parts.iter().map(region_meta);
        Ok(if bounds.is_plain {
            parts.collect()
        } else {
            parts.filter_map(rounded_region).collect()
        })
    }
}
