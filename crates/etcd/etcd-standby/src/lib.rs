//! Drives a [standby](quorate_etcd_kv::standby) in a member, with the clock, the sockets and the
//! files that the key space lacks.
//!
//! - `source`: the interface of a source, and the [`Sink`] that takes its log;
//! - `etcd`, `quorate`: the two kinds of source;
//! - `follower`: the leader's loop; `base`: merging a backup; `compare`: comparing hashes;
//! - `service`: the operator's RPC; `duties`: findings and metrics.
//!
//! Only the standby's leader follows. All that it learns goes through the standby's log, its
//! reports too, so any member can answer for the standby and a new leader continues exactly.

mod backoff;
mod base;
mod compare;
mod duties;
mod etcd;
mod follower;
mod quorate;
mod service;
mod source;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use quorate_etcd_api::{
    backend::Backend,
    metrics::Metrics,
    standby::{SourceConfig, StandbyConfig},
};
use quorate_etcd_kv::standby::{StandbyRecord, StandbyRefusal};
use quorate_etcd_server::Handle;
use tokio::runtime;

use crate::{duties::Report, etcd::EtcdSource, follower::Link, quorate::QuorateSource};
pub use crate::{
    duties::StandbyMetrics,
    source::{BoxFuture, Sink, Source, SourceError, SourceHash},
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
    runtime: runtime::Handle,
    link: Mutex<Link>,
    /// Held by the comparison that runs.
    comparing: tokio::sync::Mutex<()>,
    report: Mutex<Report>,
}

impl StandbyDriver {
    /// Starts the driver and its thread, which runs until the process ends.
    ///
    /// # Errors
    /// The member has a source and data of its own; the learner's address cannot be bound; the system gives no thread.
    pub fn start(
        handle: Handle,
        config: Option<&StandbyConfig>,
        data_dir: &Path,
        bcrypt_cost: u32,
        metrics: &Metrics,
    ) -> io::Result<Arc<Self>> {
        if let Some(refusal @ StandbyRefusal::NotEmpty) = handle.standby_refusal() {
            return Err(io::Error::other(refusal));
        }
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let source = config.map(|config| open_source(config, runtime.handle())).transpose()?;
        let driver = Arc::new(Self {
            handle,
            source,
            compare_interval: config.map_or(Duration::MAX, |config| config.compare_interval),
            bcrypt_cost,
            base_path: data_dir.join(BASE_FILE),
            runtime: runtime.handle().clone(),
            link: Mutex::default(),
            comparing: tokio::sync::Mutex::default(),
            report: Mutex::default(),
        });
        driver.remove_base();
        if let Some(source) = &driver.source {
            runtime.spawn(Arc::clone(&driver).follow(Arc::clone(source)));
            runtime.spawn(Arc::clone(&driver).keep_observation());
            runtime.spawn(Arc::clone(&driver).keep_comparing());
        }
        runtime.spawn(Arc::clone(&driver).keep_report(metrics.registry.group()));
        metrics.subsystems.register(driver.subsystem());
        thread::Builder::new()
            .name("standby".into())
            .spawn(move || runtime.block_on(std::future::pending::<()>()))?;
        Ok(driver)
    }

    /// The applied record. A state that cannot be read is damage, which its own subsystem reports.
    fn record(&self) -> Option<StandbyRecord> {
        self.handle.reader().standby().ok().flatten()
    }

    fn leads(&self) -> bool {
        self.handle.serves()
            && self.handle.status().leader == Some(self.handle.identity().member_id)
    }

    /// The source sends a base again whenever one is needed.
    fn remove_base(&self) {
        if let Err(error) = std::fs::remove_file(&self.base_path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, path = %self.base_path.display(), "failed to remove a base");
        }
    }
}

fn open_source(config: &StandbyConfig, runtime: &runtime::Handle) -> io::Result<Arc<dyn Source>> {
    let _entered = runtime.enter();
    match &config.source {
        SourceConfig::Etcd(learner) => Ok(EtcdSource::open(learner.clone(), config.tls.clone())?),
        SourceConfig::Quorate(feed) => Ok(QuorateSource::new(feed.clone(), config.tls.clone())),
    }
}

/// The wall clock, which reports carry from one member to the others.
fn now_ms() -> u64 {
    let since_epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}
