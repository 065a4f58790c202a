//! The errors of requests, and the errors that stop a store.

use std::path::PathBuf;

use quorate_node::LogError;
use quorate_tikv_region::{RegionDescriptor, RegionId, ReplicaId, StoreId};

/// The error of a request. The request has no effect, now or later, unless the error is
/// `Undetermined`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegionError {
    /// This store has no replica of the region.
    #[error("this store has no replica of the region")]
    NotFound,
    /// This store's replica does not lead. It names the leader, if it knows one.
    #[error("this store does not lead the region")]
    NotLeader(Option<ReplicaId>),
    /// The route names another epoch. It lists the region and its left neighbour as they are here.
    #[error("the region's epoch has changed")]
    EpochChanged(Vec<RegionDescriptor>),
    /// The route names another term than the one in which this replica leads.
    #[error("the region has had an election")]
    TermChanged,
    /// A merge or another change of the region has to end first.
    #[error("the region is being split, merged or moved")]
    Changing,
    /// The store has too many requests.
    #[error("the store has too many requests")]
    Overloaded,
    /// These stores have no room for the command, and the region can't do without them.
    #[error("{}", describe_full(.0))]
    DiskFull(Vec<StoreId>),
    /// The command is over [`COMMAND_BYTES_MAX`](crate::COMMAND_BYTES_MAX).
    #[error("a command of {0} bytes is too large")]
    TooLarge(usize),
    /// The order can't be carried out.
    #[error("{0}")]
    Invalid(&'static str),
    /// This replica's data is damaged. It is being replaced if the region has others.
    #[error("this replica's data is damaged")]
    Damaged,
    /// The request may have taken effect or may yet: leadership was lost, the store stopped, or a
    /// move was replaced or took too long.
    #[error("the outcome is unknown")]
    Undetermined,
}

fn describe_full(stores: &[StoreId]) -> String {
    let stores: Vec<_> = stores.iter().map(StoreId::to_string).collect();
    format!(
        "the disk of store {} is full: delete data, or give it more space; reads and deletions are \
         served",
        stores.join(" and of store ")
    )
}

/// An error that keeps a store from starting or continuing.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The engine failed.
    #[error(transparent)]
    Engine(#[from] quorate_engine::Error),
    /// The log failed.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The directory is another store's, or a part of it is missing.
    #[error("{}: {what}", dir.display())]
    Directory {
        /// The store's directory.
        dir: PathBuf,
        /// A description of the problem.
        what: String,
    },
    /// A region's record or log breaks an invariant.
    #[error("region {region}: {what}")]
    Region {
        /// The region.
        region: RegionId,
        /// The violated condition.
        what: String,
    },
    /// The region's leader has had entries acknowledged that this store's log lacks. The files must
    /// not be opened again.
    #[error(
        "region {0} has lost entries that it had acknowledged: the store's files are an old copy, \
         or its disk loses synced writes"
    )]
    OldCopy(RegionId),
    /// A thread could not start, or has panicked.
    #[error("{0}")]
    Thread(String),
}

impl StoreError {
    pub(crate) fn of_region(region: RegionId, what: impl std::fmt::Display) -> Self {
        Self::Region { region, what: what.to_string() }
    }
}
