//! The messages between agents. Any message may be lost, repeated or delayed.
//!
//! The order of fields and variants is part of the format; a new variant goes last.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use quorate_tikv_placement::{
    PlacementCatalog, PlacementCommand, PlacementQuery, PlacementReply, RegionReport,
    ReplicatedSettings, StoreInfo, StoreLoadReport,
};
use quorate_tikv_region::{RegionDescriptor, RegionEpoch, RegionId, StoreId};
use quorate_tikv_store::RegionOrder;
use serde::{Deserialize, Serialize};

use super::recovery::{RecoveryAnswer, RecoveryCall};
use super::status::StoreStatusReport;
use crate::PdError;

/// A message with its sender's [`incarnation`](crate::PdConfig::incarnation).
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Envelope {
    pub(super) incarnation: u64,
    pub(super) message: Message,
}

/// Names a message that wants an answer. No two of a store's are equal, across restarts too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Ticket {
    pub(super) incarnation: u64,
    pub(super) sequence: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Message {
    Heartbeat {
        info: StoreInfo,
        catalog_revision: u64,
        engine_bytes: u64,
        free_bytes: Option<u64>,
    },
    /// For a store whose heartbeat showed an older revision, and for all after a change.
    Catalog(PlacementCatalog),
    Reports(Ticket, Vec<RegionReport>),
    ReportsTaken(Ticket),
    Call(Ticket, Call),
    Return(Ticket, Result<Outcome, PdError>),
    /// A client waits for this region's election.
    Hurry(RegionId),
    /// A client's operator holds these regions, or has failed and releases them.
    Manual {
        regions: BTreeSet<RegionId>,
        holds: bool,
    },
    /// These ranges have no lock below the announced safe point.
    Resolved {
        point: u64,
        ranges: Vec<(Bytes, Bytes)>,
    },
    /// For the receiver's listeners.
    Program(Bytes),
    /// The load that the sender has served in the last second.
    Load(StoreLoadReport),
    /// Asks for a `Status`, with the sender's incarnation and monotonic time. From feature level 5.
    Probe(u64, Duration),
    Status(StoreStatusReport),
    /// For all after a change.
    Settings(ReplicatedSettings),
    /// For all after a change, so that a recovery finds it. Release 0.2.0 drops it with a warning.
    ExternalTimestamp(u64),
}

/// A request for a region's leader: the placement region's, unless it names another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Call {
    Timestamps(u32),
    Write(PlacementCommand),
    Read(PlacementQuery),
    Order(RegionId, RegionEpoch, Order),
    /// For any store. From feature level 5.
    Recovery(RecoveryCall),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Outcome {
    Placement(PlacementReply),
    Regions(Vec<RegionDescriptor>),
    Recovery(RecoveryAnswer),
}

/// A [`RegionOrder`] on its way to a leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Order {
    Split(Vec<(Bytes, RegionId)>),
    Absorb(RegionId),
    Place(BTreeSet<StoreId>),
    TransferLeader(StoreId),
}

impl From<Order> for RegionOrder {
    fn from(order: Order) -> Self {
        match order {
            Order::Split(children) => Self::Split(children),
            Order::Absorb(source) => Self::Absorb(source),
            Order::Place(stores) => Self::Place(stores),
            Order::TransferLeader(store) => Self::TransferLeader(store),
        }
    }
}
