//! A member's web console: its static files, and the API that gathers data from the cluster.
//!
//! The pages are the modules under `assets/`, served as they are written. Keys, leases and logging
//! in go from the browser to the JSON gateway, so this crate reads no stored value and no
//! password. Everything else is a call to `/ui/api`, which the serving member answers by putting
//! questions to the members, itself included:
//!
//! - `files`: the static files and their content security policy;
//! - `calls`: the browser's calls and their permissions; `cluster`: the overview of all members;
//!   `uplinks`: its sites' silence; `consensus`: the mode and its evidence;
//! - `values`: decoding the values that a browser sends, and planning its undo;
//! - `turns`, `lines`, `jobs`: concurrency limits, and fairness between users;
//! - `member`: one member's answers; `history`: its last hour; `flight`: its recording, step by step;
//! - `workload`: its sampled requests; `census`: its store's regions; `leadership`: moving the leader;
//! - `events`: what it has seen happen; `timeline`: the events of all; `bundle`: the support bundle;
//!   `support`: the calls for both; `continuity`: a standby's and the archive's figures;
//! - `views`: what other extensions show; `untrusting`: the console of a member whose peers may lie.
//!
//! Ids, terms, indexes and revisions are strings in JSON, because JavaScript's numbers have 53
//! bits. Times are ages, so no two clocks need to agree. The design is explained in
//! `docs/decisions/0027-the-console-is-plain-modules.md`.

mod bundle;
mod calls;
mod census;
mod cluster;
mod consensus;
mod continuity;
mod events;
mod files;
mod flight;
mod history;
mod jobs;
mod leadership;
mod lines;
mod member;
mod support;
mod timeline;
mod turns;
mod untrusting;
mod uplinks;
mod values;
mod views;
mod workload;

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Instant,
};

use bytes::Bytes;
use http::{Response, request::Parts};
use parking_lot::Mutex;
use quorate_duties::DiskRoom;
use quorate_etcd_api::{
    ConsolePages, ConsoleVisitor, JsonAnswer, backend::Backend, metrics::Metrics,
};
use quorate_etcd_server::{Handle, ServerConfig};
use serde::Serialize;

pub use crate::calls::COMPLAINT_CHARS_MAX;
pub use crate::consensus::{ConsensusCall, ConsensusSource};
pub use crate::events::EventLog;
pub use crate::history::rounded;
pub use crate::untrusting::{UntrustingConsole, UntrustingMember};
pub use crate::views::{AdviceView, SitesView, StoreCall, StoreSource, StoreView, ViewAnswer};
use crate::{
    flight::Taken,
    history::{History, Readings},
    jobs::Jobs,
    turns::BrowserTurns,
    views::Views,
    workload::{TikvCounts, Workload},
};

/// The console of one member.
#[derive(Debug)]
pub struct Console {
    handle: Handle,
    metrics: Arc<Metrics>,
    settings: Vec<SettingInForce>,
    build: String,
    disk: Arc<DiskRoom>,
    txn_ops_max: usize,
    opened: Instant,
    history: Mutex<History>,
    events: Arc<EventLog>,
    workload: Mutex<Workload>,
    /// Unset in plain Raft.
    consensus: OnceLock<Arc<dyn ConsensusSource>>,
    recording: Mutex<Option<Arc<Taken>>>,
    views: Views,
    /// The last census of regions, and when it expires.
    census: Mutex<Option<(Instant, serde_json::Value)>>,
    turns: BrowserTurns,
    jobs: Jobs,
    has_story: AtomicBool,
}

/// One row of the Settings page.
#[derive(Clone, Debug, Serialize)]
pub struct SettingInForce {
    /// The flag, without dashes.
    pub name: &'static str,
    /// The value; `None` for a secret.
    pub value: Option<String>,
    /// The flag, variable, or file and line that set it, or `cluster`, `members` or `fallback`;
    /// `None` for the default.
    pub origin: Option<String>,
    /// The setting's help text.
    pub help: String,
}

/// A layer of a member in another mode of consensus, if its console is enabled. The mode's extension
/// opens the console with it.
#[derive(Clone, Debug)]
pub struct ConsoleSettings(pub Vec<SettingInForce>);

impl Console {
    /// Opens the console of a running member, with the views among its `layers`. From now on it
    /// answers the other members' consoles.
    pub fn open(
        handle: &Handle,
        metrics: &Arc<Metrics>,
        config: &ServerConfig,
        settings: &[SettingInForce],
        layers: &http::Extensions,
    ) -> Arc<Self> {
        let console = Arc::new(Self {
            handle: handle.clone(),
            metrics: Arc::clone(metrics),
            settings: settings.to_vec(),
            build: config.build.clone(),
            disk: Arc::clone(&config.disk.keys),
            txn_ops_max: config.max_txn_ops,
            opened: Instant::now(),
            history: Mutex::default(),
            events: EventLog::of(metrics),
            workload: Mutex::default(),
            consensus: OnceLock::new(),
            recording: Mutex::default(),
            views: Views::among(layers),
            census: Mutex::default(),
            turns: BrowserTurns::new(),
            jobs: Jobs::default(),
            has_story: AtomicBool::new(false),
        });
        handle.set_respondent(Arc::<Self>::downgrade(&console));
        // The first drain switches the sampler on.
        metrics.transport.sampler.drain();
        console
    }

    /// Makes the pages show the narration of `quorate demo --show`, and samples every second,
    /// since a story lasts about a minute.
    pub fn follow_story(&self) {
        self.has_story.store(true, Relaxed);
        self.history.lock().sample_every_second();
    }

    /// Records the history. Call it every [`quorate_etcd_server::TICK`], which is also the
    /// resolution of the recorded leader changes.
    pub fn tick(&self) {
        let now = self.opened.elapsed();
        let status = self.handle.status();
        self.history.lock().note(now, &status, &self.metrics, || {
            let batch = self.metrics.transport.sampler.drain();
            let tikv = TikvCounts::of(&batch);
            self.workload.lock().push(now, batch);
            let watchers = self.handle.watches().stats().watchers;
            Readings { watchers, quota_bytes: status.quota_bytes, tikv }
        });
        self.events.note_members(&self.handle);
        self.recording.lock().take_if(|taken| taken.has_expired(now));
    }
}

impl ConsolePages for Console {
    fn file(&self, name: &str, request: &Parts) -> Response<Bytes> {
        files::serve(name, request)
    }

    fn call(self: Arc<Self>, visitor: ConsoleVisitor, body: Vec<u8>) -> JsonAnswer {
        Box::pin(async move { Ok(self.answer(&visitor, &body).await?.to_string().into()) })
    }
}

/// Formats a member's or a cluster's id as `quorate ctl` does.
fn hex(id: u64) -> String {
    format!("{id:x}")
}
