//! Drives `quorate-sites` in a member, with the clock, the sockets and the waiting that it lacks.
//!
//! - `gate`: the steps around each request of etcd's API; `forward`: writes to a cached prefix;
//! - `service`: what a parent answers its sites; `parent_client`: how a site calls it;
//! - `grpc_link`: those calls over a socket;
//! - `tasks`: a site's exchange, the end of terms, and the reports of counts;
//! - `room`: the space that sites take at a parent, and caches and tenants at a site;
//! - `duties`, `metrics`: what the member reports of all this; `reporting`: what a site reports
//!   to its parent.
//!
//! No decision about ownership is final here: the state machine makes it again.

mod config;
mod duties;
mod forward;
mod gate;
mod grpc_link;
mod layer;
mod metrics;
mod parent_client;
mod reporting;
mod room;
mod service;
mod tasks;
mod wish;

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_etcd_api::backend::{Backend, ServerError};
use quorate_etcd_kv::{Command, FEATURE_LEVEL_STORES, auth::Caller};
use quorate_etcd_server::Handle;
use quorate_sites::{
    BacklogShares, ReadSites, SiteChange, SiteCommand, SiteOutcome, SiteView, report::SiteReport,
};
use quorate_tasks::{Moment, Runtime, TaskThread};
use tokio::sync::watch;
use tonic::Code;

pub use crate::{
    config::UplinkConfig,
    grpc_link::GrpcLink,
    parent_client::{CallError, ParentLink},
    service::LINK_METHOD,
};
use crate::{duties::Observed, parent_client::ParentClient};

/// How often a request that waits for the state looks at it.
const POLL: Duration = Duration::from_millis(2);

/// The layer of sites in one member: a [`SiteLayer`](quorate_etcd_api::sites::SiteLayer) for etcd's API,
/// and the [`Service`](quorate_rpc::Service) that sites call.
#[derive(Debug)]
pub struct SiteDriver {
    /// Terms go by its wall clock, since they must outlast a restart and a change of leader.
    runtime: Runtime,
    handle: Handle,
    /// `None`: this member was not told of a parent.
    parent: Option<ParentClient>,
    /// Reads and writes by prefix since the last report.
    counts: Mutex<BTreeMap<Bytes, (u64, u64)>>,
    /// A parent's [version](quorate_sites::parent::version), which sites' calls wait on.
    version: watch::Sender<u64>,
    /// At a parent: the size of the sites' puts that are admitted and not yet applied.
    incoming_bytes: AtomicU64,
    backlog_shares: Mutex<BacklogShares>,
    observed: Mutex<Observed>,
    /// At a site: its members' findings, and when they were asked.
    collected: Mutex<Option<(SiteReport, Moment)>>,
    _thread: TaskThread,
}

impl SiteDriver {
    /// Starts the driver and its thread, which runs until the process ends.
    ///
    /// # Errors
    /// The system gives no thread.
    pub fn start(
        runtime: &Runtime,
        handle: Handle,
        uplink: Option<(UplinkConfig, Arc<dyn ParentLink>)>,
    ) -> io::Result<Arc<Self>> {
        let thread = runtime.network_thread("sites")?;
        let driver = Arc::new(Self {
            runtime: runtime.clone(),
            handle,
            parent: uplink.map(|(config, link)| ParentClient::new(config, link, runtime, &thread)),
            _thread: thread.clone(),
            counts: Mutex::default(),
            version: watch::Sender::new(0),
            incoming_bytes: AtomicU64::new(0),
            backlog_shares: Mutex::default(),
            observed: Mutex::default(),
            collected: Mutex::default(),
        });
        thread.spawn(Arc::clone(&driver).exchange());
        thread.spawn(Arc::clone(&driver).probe());
        thread.spawn(Arc::clone(&driver).keep_terms());
        thread.spawn(Arc::clone(&driver).report_counts());
        thread.spawn(Arc::clone(&driver).keep_report());
        thread.spawn(Arc::clone(&driver).collect_findings());
        Ok(driver)
    }

    /// Looks at the newest state.
    fn look<R>(&self, look: impl FnOnce(&dyn SiteView) -> R) -> Result<R, ServerError> {
        Ok(self.handle.reader().sites(look)?)
    }

    /// Waits until `look` finds something in the newest state. The caller bounds the time.
    async fn wait_for<R>(
        &self,
        look: impl Fn(&dyn SiteView) -> Option<R>,
    ) -> Result<R, ServerError> {
        loop {
            if let Some(found) = self.look(&look)? {
                return Ok(found);
            }
            self.runtime.sleep(POLL).await;
        }
    }

    /// Commits a change: on the server's own authority, unless there is a `caller`.
    async fn commit(
        &self,
        caller: Option<Caller>,
        change: SiteChange,
    ) -> Result<SiteOutcome, ServerError> {
        if self.handle.reader().feature_level()? < FEATURE_LEVEL_STORES {
            return Err(refused(format!(
                "sites need feature level {FEATURE_LEVEL_STORES}: see `quorate ctl upgrade status`"
            )));
        }
        let command = Command::from(SiteCommand::new(self.runtime.wall_ms(), change));
        let command = match caller {
            Some(caller) => Command::By(caller, Box::new(command)),
            None => command,
        };
        if let Some(outcome) = SiteOutcome::of(&self.handle.propose_for_sites(&command).await?) {
            return Ok(outcome);
        }
        Err(ServerError::Internal("a command was answered with a reply of another kind".into()))
    }

    fn leads(&self) -> bool {
        self.handle.serves()
            && self.handle.status().leader == Some(self.handle.identity().member_id)
    }
}

/// Nothing was done, and asking again does not help.
fn refused(text: impl Into<String>) -> ServerError {
    ServerError::Sites(Code::FailedPrecondition, text.into())
}

/// Asking again may help. As with etcd's timeouts, a write may have been made unless the text says not.
fn unavailable(text: impl Into<String>) -> ServerError {
    ServerError::Sites(Code::Unavailable, text.into())
}

/// An outcome that is a refusal, as an error.
fn accepted(outcome: SiteOutcome) -> Result<SiteOutcome, ServerError> {
    if outcome.is_out_of_space {
        return Err(ServerError::Sites(Code::ResourceExhausted, outcome.refusal));
    }
    if outcome.refusal.is_empty() { Ok(outcome) } else { Err(refused(outcome.refusal)) }
}
