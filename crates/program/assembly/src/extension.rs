//! The interface through which an extension joins a member, in the daemon and in a simulator.

use std::{any::Any, fmt, pin::Pin, sync::Arc};

use quorate_duties::FindingChange;
use quorate_etcd_api::metrics::Metrics;
use quorate_etcd_server::ServerConfig;
use quorate_rpc::Service;

use crate::{Member, Volumes};

/// A feature outside the core. The methods are called in the order in which they stand here, and
/// each on all extensions in the order of their list.
///
/// `quorate_daemon::DaemonExtension` adds what needs flags, threads or sockets.
pub trait Extension: fmt::Debug + Send + Sync {
    /// The name of its folder, and of the cargo feature that selects it.
    fn name(&self) -> &'static str;

    /// Refuses settings that would abandon its data in the member's directory.
    fn check_directory(&self, _: &Arc<dyn Volumes>, _: &ServerConfig) -> anyhow::Result<()> {
        Ok(())
    }

    /// Adds its rules to the settings with which the member's log and state are opened.
    fn prepare_member(&self, _: &mut ServerConfig) -> anyhow::Result<()> {
        Ok(())
    }

    /// Starts its tasks, registers its subsystems, and attaches its layers and services.
    fn start_member(&self, _: &mut Member) -> anyhow::Result<()> {
        Ok(())
    }

    /// Called after every examination of the process, with the findings that have changed.
    fn observe_findings(&self, _: &Metrics, _: &[FindingChange]) {}
}

/// The future of a step of a stop. `false`: a task has panicked.
pub type Stopping<'a> = Pin<Box<dyn Future<Output = bool> + 'a>>;

/// An extension's running part of a member.
pub trait MemberPart: Any + fmt::Debug + Send {
    /// Called once, when the peer connections can carry packets.
    fn open(&mut self) -> anyhow::Result<()> {
        Ok(())
    }

    /// Does its share of one stage of a stop, in a bounded time. It calls `step` with a description
    /// before a step that may hang on a disk.
    fn stop<'a>(&'a mut self, stage: StopStage, step: &'a dyn Fn(&'static str)) -> Stopping<'a>;
}

/// The stages of a member's stop, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopStage {
    /// The member still serves.
    Serving,
    /// The client port is about to close.
    ClosingPort,
    /// The client port is closed, and consensus still runs.
    PortClosed,
    /// Consensus has stopped, and committed entries are still applied.
    ConsensusStopped,
    /// All loops have ended.
    Ended,
}

/// What extensions add to a member's client port and to its timer, in any mode of consensus.
#[derive(Default)]
pub struct Attachments {
    /// The layers of etcd's API, by their types.
    pub layers: http::Extensions,
    /// The services on the client port, beside etcd's.
    pub services: Vec<Arc<dyn Service>>,
    /// Called every [`quorate_etcd_server::TICK`].
    pub tickers: Vec<Arc<dyn Fn() + Send + Sync>>,
}

impl fmt::Debug for Attachments {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Attachments").field("layers", &self.layers).finish_non_exhaustive()
    }
}
