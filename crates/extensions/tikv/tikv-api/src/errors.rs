//! A store's errors as the region errors that TiKV's clients retry.
//!
//! The Rust client hands `ServerIsBusy`, `MaxTimestampNotSynced` and `RaftEntryTooLarge` to the
//! program, so those are used only for overload and oversize.

use quorate_tikv_proto::{errorpb, metapb};
use quorate_tikv_region::RegionId;
use quorate_tikv_store::RegionError;
use quorate_tikv_txn::{KvMethod, KvResponse};

/// A write may or may not take effect, and a region error would signal to the client that it has
/// not. The call must fail as a broken connection would.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownOutcome;

/// The reason why a request is rejected before it is evaluated.
#[derive(Debug)]
pub(crate) enum Refusal {
    Region(RegionError),
    /// Placement gave no timestamp or safe point.
    Placement(String),
    Response(Box<KvResponse>),
}

impl From<RegionError> for Refusal {
    fn from(error: RegionError) -> Self {
        Self::Region(error)
    }
}

impl From<quorate_tikv_pd::PdError> for Refusal {
    fn from(error: quorate_tikv_pd::PdError) -> Self {
        Self::Placement(error.to_string())
    }
}

impl From<Box<KvResponse>> for Refusal {
    fn from(response: Box<KvResponse>) -> Self {
        Self::Response(response)
    }
}

impl Refusal {
    pub(crate) fn into_response(self, method: KvMethod, region: RegionId) -> KvResponse {
        match self {
            Self::Region(error) => method.region_error(region_error(&error, region)),
            Self::Placement(why) => method.region_error(errorpb::Error {
                stale_command: Some(errorpb::StaleCommand {}),
                ..described(format!("placement is unavailable: {why}"))
            }),
            Self::Response(response) => *response,
        }
    }
}

pub(crate) fn described(message: String) -> errorpb::Error {
    errorpb::Error { message, ..errorpb::Error::default() }
}

/// The region error on which clients back off.
pub(crate) fn busy(why: &str) -> errorpb::Error {
    let busy = errorpb::ServerIsBusy { reason: why.to_owned(), ..Default::default() };
    errorpb::Error { server_is_busy: Some(busy), ..described(why.to_owned()) }
}

pub(crate) fn region_error(error: &RegionError, region: RegionId) -> errorpb::Error {
    let mut answer = described(format!("region {region}: {error}"));
    let region_id = region.0;
    match error {
        RegionError::NotFound => {
            answer.region_not_found = Some(errorpb::RegionNotFound { region_id });
        }
        RegionError::NotLeader(leader) => {
            let leader = leader.map(|leader| metapb::Peer {
                id: leader.0,
                store_id: leader.store().0.into(),
                ..metapb::Peer::default()
            });
            answer.not_leader = Some(errorpb::NotLeader { region_id, leader });
        }
        // A damaged leader hands over.
        RegionError::Damaged => {
            answer.not_leader = Some(errorpb::NotLeader { region_id, leader: None });
        }
        RegionError::EpochChanged(current) => {
            let current_regions = current.iter().map(quorate_tikv_pd::region_meta).collect();
            answer.epoch_not_match = Some(errorpb::EpochNotMatch { current_regions });
        }
        RegionError::Changing => {
            answer.proposal_in_merging_mode = Some(errorpb::ProposalInMergingMode { region_id });
        }
        RegionError::Overloaded => {
            let reason = error.to_string();
            answer.server_is_busy = Some(errorpb::ServerIsBusy { reason, ..Default::default() });
        }
        RegionError::DiskFull(stores) => {
            let store_id = stores.iter().map(|store| store.0.into()).collect();
            answer.disk_full = Some(errorpb::DiskFull { store_id, reason: error.to_string() });
        }
        RegionError::TooLarge(bytes) => {
            let entry_size = *bytes as u64;
            answer.raft_entry_too_large =
                Some(errorpb::RaftEntryTooLarge { region_id, entry_size });
        }
        RegionError::TermChanged | RegionError::Undetermined => {
            answer.stale_command = Some(errorpb::StaleCommand {});
        }
        RegionError::Invalid(_) => {}
    }
    answer
}
