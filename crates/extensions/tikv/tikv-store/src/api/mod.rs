//! A store's public interface: its settings, the handle for requests, and the ports that the
//! program implements.

mod config;
mod error;
mod handle;
mod inbox;
mod ports;
mod request;

pub use self::{
    config::{StoreBug, StoreConfig, StoreIdentity},
    error::{RegionError, StoreError},
    handle::{CLEAR_FEATURE_LEVEL, COMMAND_BYTES_MAX, LinkEvent, StoreHandle, StoreStats},
    inbox::StoreWaker,
    ports::{
        Executor, JobKind, MachineReply, PacketLane, RegionMachine, RegionStatus, StoreEnv,
        StoreEvent, StoreJob, StoreNetwork, StoreObserver,
    },
    request::{RegionOrder, RegionRoute, RegionView},
};
pub(crate) use self::{
    inbox::{Inbox, Input},
    request::{OrderResponder, Request, Responder},
};
