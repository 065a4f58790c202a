//! Requests on their way from a [`StoreHandle`](crate::StoreHandle) to the coordinator.

use std::{collections::BTreeSet, fmt, sync::Arc};

use bytes::Bytes;
use quorate_engine::View;
use quorate_raft::{Index, Term};
use quorate_tikv_region::{RegionDescriptor, RegionEpoch, RegionId, StoreId};

use super::{MachineReply, RegionError, inbox::Permit};

/// The region that a caller believes its keys to be in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RegionRoute {
    /// The region.
    pub region: RegionId,
    /// Its epoch's `version`, which fixes its range. The placement region's is always 1.
    pub version: u64,
    /// If given, the request is served only while this store leads in this term.
    pub term: Option<Term>,
}

/// A region's data as of a moment between a read's call and its answer.
#[derive(Clone, Debug)]
pub struct RegionView {
    /// The region at that moment. Only keys in its range may be read.
    pub region: Arc<RegionDescriptor>,
    /// The replica's term. After a leader's read, this store led in it.
    pub term: Term,
    /// The region's last entry that the view has.
    pub applied: Index,
    /// No entry after this one has [pruned history](crate::RegionMachine::prunes_history).
    pub pruned: Index,
    /// The store's engine at that moment.
    pub view: Arc<dyn View>,
}

/// A change to a region, for its leader. Its answer lists the regions that resulted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegionOrder {
    /// Split at these ascending keys. Each key ends a new region with the given unused id, and this
    /// region keeps the right end.
    Split(Vec<(Bytes, RegionId)>),
    /// Absorb this neighbour, which must have its replicas on the same stores.
    Absorb(RegionId),
    /// Have one voter on each of these stores and no other replica. It replaces an earlier order of
    /// this kind, so the stores of before take a move back. The order is lost with the leadership,
    /// and can be given to the next leader.
    Place(BTreeSet<StoreId>),
    /// Hand leadership to the voter on this store. The reply means only that the transfer began.
    TransferLeader(StoreId),
    /// Have the replicas compare checksums. A difference is a
    /// [`StoreEvent::Diverged`](crate::StoreEvent::Diverged).
    Checksum,
}

type Callback<T> = Box<dyn FnOnce(Result<T, RegionError>) + Send>;

/// Answers one request exactly once. Dropped unused, it answers `Undetermined`.
pub(crate) struct Responder<T> {
    callback: Option<Callback<T>>,
    _permit: Permit,
}

pub(crate) type OrderResponder = Responder<Vec<RegionDescriptor>>;

impl<T> Responder<T> {
    pub(super) fn new(callback: Callback<T>, permit: Permit) -> Self {
        Self { callback: Some(callback), _permit: permit }
    }

    pub(crate) fn respond(mut self, result: Result<T, RegionError>) {
        if let Some(callback) = self.callback.take() {
            callback(result);
        }
    }
}

impl<T> Drop for Responder<T> {
    fn drop(&mut self) {
        if let Some(callback) = self.callback.take() {
            callback(Err(RegionError::Undetermined));
        }
    }
}

impl<T> fmt::Debug for Responder<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Responder")
    }
}

/// A request that no region has admitted yet.
#[derive(Debug)]
pub(crate) enum Request {
    Write {
        route: RegionRoute,
        sequence: u64,
        entry: Bytes,
        /// The level of a disk that has no room for it.
        refused_from: Option<quorate_duties::DiskLevel>,
        responder: Responder<MachineReply>,
    },
    Read {
        route: RegionRoute,
        is_for_follower: bool,
        responder: Responder<RegionView>,
    },
    ReadApplied {
        route: RegionRoute,
        index: Index,
        responder: Responder<RegionView>,
    },
    Order {
        region: RegionId,
        epoch: RegionEpoch,
        order: RegionOrder,
        responder: OrderResponder,
    },
}

impl Request {
    pub(crate) fn region(&self) -> RegionId {
        match self {
            Self::Write { route, .. }
            | Self::Read { route, .. }
            | Self::ReadApplied { route, .. } => route.region,
            Self::Order { region, .. } => *region,
        }
    }

    /// The size of a write's entry.
    pub(crate) fn bytes(&self) -> usize {
        if let Self::Write { entry, .. } = self { entry.len() } else { 0 }
    }

    pub(crate) fn refuse(self, error: RegionError) {
        match self {
            Self::Write { responder, .. } => responder.respond(Err(error)),
            Self::Read { responder, .. } | Self::ReadApplied { responder, .. } => {
                responder.respond(Err(error));
            }
            Self::Order { responder, .. } => responder.respond(Err(error)),
        }
    }
}
