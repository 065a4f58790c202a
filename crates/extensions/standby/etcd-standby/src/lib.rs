//! Drives a [standby](quorate_etcd_kv::standby) in a member, with the clock, the sockets and the
//! files that the key space lacks.
//!
//! - `source`: the interface of a source, and the [`Sink`] that takes its log;
//! - `etcd`, `trial`, `quorate`: the sources; `client`: the client port, which the last two use;
//! - `follower`: the leader's loop; `base`: merging a backup; `compare`: comparing hashes;
//! - `service`: the operator's RPC; `rehearsal`: its part of a dry run; `duties`: findings and metrics.
//!
//! Only the standby's leader follows. All that it learns goes through the standby's log, its
//! reports too, so any member can answer for the standby and a new leader continues exactly.

mod backoff;
mod base;
mod client;
pub mod codes;
mod compare;
mod config;
mod duties;
mod etcd;
mod follower;
mod listeners;
mod quorate;
mod rehearsal;
mod service;
mod source;
mod trial;

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate_etcd_api::{backend::Backend, metrics::Metrics};
use quorate_etcd_kv::{
    FEATURE_LEVEL_PROMISES,
    standby::{StandbyRecord, StandbyRefusal},
};
use quorate_etcd_server::{Handle, ServerConfig};
use quorate_tasks::{Runtime, TaskThread};
use quorate_vfs::Vfs;

pub use crate::{
    client::{GrpcDialer, SourceCall, SourceChannel, SourceDialer},
    config::{FeedConfig, LearnerConfig, SourceConfig, StandbyConfig, TrialConfig},
    duties::StandbyMetrics,
    source::{Sink, Source, SourceError, SourceHash},
};
use crate::{
    duties::Report, etcd::EtcdSource, follower::Link, quorate::QuorateSource, rehearsal::Rehearsal,
    trial::TrialSource,
};

/// The file in the member's directory that holds a base until it is loaded.
const BASE_FILE: &str = "standby-base";

/// The follower of one member. Without a source it only answers the RPC and reports.
#[derive(Debug)]
pub struct StandbyDriver {
    handle: Handle,
    source: Option<Arc<dyn Source>>,
    compare_interval: Duration,
    /// For the passwords that etcd 3.4 logs in the clear.
    bcrypt_cost: u32,
    base_path: PathBuf,
    vfs: Arc<dyn Vfs>,
    /// Reports carry its wall clock from one member to the others.
    runtime: Runtime,
    thread: TaskThread,
    link: Mutex<Link>,
    /// Held by the comparison that runs.
    comparing: tokio::sync::Mutex<()>,
    report: Mutex<Report>,
    rehearsal: Rehearsal,
    /// The URLs at which the source answers although this cluster has taken over.
    returned: Mutex<Vec<String>>,
}

impl StandbyDriver {
    /// Starts the driver and its thread, which runs until the process ends.
    ///
    /// # Errors
    /// The member has a source and data of its own; the learner's address cannot be bound; the system gives no thread.
    pub fn start(
        runtime: &Runtime,
        vfs: Arc<dyn Vfs>,
        dialer: impl FnOnce(&StandbyConfig) -> Arc<dyn SourceDialer>,
        handle: Handle,
        server: &ServerConfig,
        metrics: &Metrics,
    ) -> io::Result<Arc<Self>> {
        if let Some(refusal @ StandbyRefusal::NotEmpty) = handle.standby_refusal() {
            return Err(io::Error::other(refusal));
        }
        let thread = runtime.network_thread("standby")?;
        let config = server.extensions.get::<StandbyConfig>();
        let open_source = |config: &StandbyConfig| -> io::Result<Arc<dyn Source>> {
            let _entered = thread.enter();
            Ok(match &config.source {
                SourceConfig::Etcd(learner) => match learner.trial.clone() {
                    Some(trial) => {
                        TrialSource::open(runtime, learner.clone(), config.tls.clone(), trial)?
                    }
                    None => EtcdSource::open(runtime, learner.clone(), config.tls.clone())?,
                },
                SourceConfig::Quorate(feed) => {
                    QuorateSource::new(runtime, feed.clone(), dialer(config))
                }
            })
        };
        let source = config.map(open_source).transpose()?;
        let driver = Arc::new(Self {
            handle,
            source,
            compare_interval: config.map_or(Duration::MAX, |config| config.compare_interval),
            bcrypt_cost: server.auth.bcrypt_cost,
            base_path: server.data_dir.join(BASE_FILE),
            vfs,
            runtime: runtime.clone(),
            thread: thread.clone(),
            link: Mutex::default(),
            comparing: tokio::sync::Mutex::default(),
            report: Mutex::default(),
            rehearsal: Rehearsal::new(server),
            returned: Mutex::default(),
        });
        driver.remove_base();
        if let Some(source) = &driver.source {
            thread.spawn(Arc::clone(&driver).follow(Arc::clone(source)));
            thread.spawn(Arc::clone(&driver).keep_observation());
            thread.spawn(Arc::clone(&driver).keep_comparing());
            if let Some(guard) = Arc::clone(source).guard(Sink(Arc::clone(&driver))) {
                thread.spawn(guard);
            }
        }
        thread.spawn(Arc::clone(&driver).keep_report(metrics.registry.group()));
        metrics.subsystems.register(driver.subsystem());
        Ok(driver)
    }

    /// The applied record. A state that cannot be read is damage, which its own subsystem reports.
    fn record(&self) -> Option<StandbyRecord> {
        self.handle.reader().standby().ok().flatten()
    }

    /// Whether every member keeps the position's term and etcd's peer URLs in the record.
    fn records_source_details(&self) -> bool {
        self.handle.reader().feature_level().is_ok_and(|level| level >= FEATURE_LEVEL_PROMISES)
    }

    /// This member's peer URL for etcd, if the standby is a learner only for the take-over.
    fn learner_url(&self) -> Option<&str> {
        self.source.as_ref()?.learner_url()
    }

    fn leads(&self) -> bool {
        self.handle.serves()
            && self.handle.status().leader == Some(self.handle.identity().member_id)
    }

    /// The source sends a base again whenever one is needed.
    fn remove_base(&self) {
        if let Err(error) = self.vfs.remove(&self.base_path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, path = %self.base_path.display(), "failed to remove a base");
        }
    }
}
