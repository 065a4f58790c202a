//! A store's part in hiding plain region bounds from the clients that decode bounds. PD's part, and
//! the reasons, are in `quorate-tikv-pd`'s `service/bounds.rs`.

use quorate_tikv_pd::{ROUNDED_PEER, region_meta, round_bound, rounded_region};
use quorate_tikv_proto::{
    errorpb,
    kvrpcpb::{ApiVersion, Context},
};
use quorate_tikv_region::RegionId;

use crate::{TikvStore, errors::described};

/// The sender's idea of its region's bounds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SenderBounds {
    region: RegionId,
    /// It is a raw client of API V1.
    pub(crate) is_plain: bool,
    /// PD has given it rounded bounds.
    is_rounded: bool,
}

impl SenderBounds {
    pub(crate) fn of(is_raw: bool, context: Option<&Context>) -> Self {
        let peer = context.and_then(|it| it.peer.as_ref());
        Self {
            region: RegionId(context.map_or(0, |it| it.region_id)),
            is_plain: is_raw && context.is_none_or(|it| it.api_version() != ApiVersion::V2),
            is_rounded: peer.is_some_and(|peer| peer.id & ROUNDED_PEER != 0),
        }
    }

    /// The error for a raw client with rounded bounds, whose scans and deletions would skip keys.
    /// It must come before any `NotLeader`, whose peer would replace the marked one.
    pub(crate) fn mismatch(self, store: &TikvStore) -> Option<errorpb::Error> {
        (self.is_plain && self.is_rounded).then(|| {
            let known = store.agent.region_overview(self.region);
            let current_regions = known.iter().map(|known| region_meta(&known.region)).collect();
            let why = "these bounds were rounded for transactions: a raw client of API V1 needs a \
                       connection to PD of its own";
            let epoch_not_match = Some(errorpb::EpochNotMatch { current_regions });
            errorpb::Error { epoch_not_match, ..described(why.into()) }
        })
    }

    /// Puts the regions that `error` names into the sender's terms.
    pub(crate) fn translate(self, error: &mut errorpb::Error) {
        if self.is_plain {
            return;
        }
        if let Some(errorpb::EpochNotMatch { current_regions }) = &mut error.epoch_not_match {
            *current_regions = current_regions.drain(..).filter_map(rounded_region).collect();
        }
        if let Some(it) = &mut error.key_not_in_region {
            (it.start_key, it.end_key) = (round_bound(&it.start_key), round_bound(&it.end_key));
        }
        let leader = error.not_leader.as_mut().and_then(|it| it.leader.as_mut());
        if let Some(leader) = leader.filter(|_| self.is_rounded) {
            leader.id |= ROUNDED_PEER;
        }
    }
}
