//! `SplitRegion`.

use bytes::Bytes;
use quorate_tikv_pd::{region_meta, rounded_region};
use quorate_tikv_proto::{
    errorpb,
    kvrpcpb::{SplitRegionRequest, SplitRegionResponse},
    metapb,
};
use quorate_tikv_txn::memcomparable;

use crate::{
    TikvStore,
    bounds::SenderBounds,
    errors::{described, region_error},
};

impl TikvStore {
    pub(crate) async fn split(&self, request: SplitRegionRequest) -> SplitRegionResponse {
        let bounds = SenderBounds::of(request.is_raw_kv, request.context.as_ref());
        match self.split_parts(request, bounds).await {
            Ok(regions) => {
                let (left, right) = (regions.first().cloned(), regions.last().cloned());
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
        let single = [request.split_key].into_iter().filter(|key| !key.is_empty());
        let is_ready = |key: &Bytes| {
            bounds.is_plain || (request.is_raw_kv && memcomparable::decode(key).is_some())
        };
        let boundary =
            |key: Bytes| if is_ready(&key) { key } else { memcomparable::encode(&key).into() };
        let mut keys: Vec<_> = request.split_keys.into_iter().chain(single).map(boundary).collect();
        keys.sort_unstable();
        keys.dedup();
        // The one region error that clients hand to the program at once.
        self.agent.check_split_keys(&keys).map_err(|error| errorpb::Error {
            raft_entry_too_large: Some(errorpb::RaftEntryTooLarge::default()),
            ..described(error.to_string())
        })?;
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
