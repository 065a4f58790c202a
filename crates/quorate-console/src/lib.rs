//! The web console of a member: its files, and what it gathers from the cluster.
//!
//! The pages are the modules under `assets/`, served as they are written. Keys, leases and logging in go from the browser to the
//! JSON gateway, so this crate never sees a stored key or a password. Everything else is a call to `/ui/api`, which the serving
//! member answers by putting questions to the members, itself included:
//!
//! - `files`: what the browser loads, and its content policy;
//! - `calls`: what a browser may ask, and who; `cluster`: the picture of all members;
//! - `turns`, `lines`, `jobs`: how much of that is done at once, and for whom;
//! - `member`: what one member answers; `history`: its last hour; `flight`: its recording, step by step.
//!
//! Ids, terms, indexes and revisions are strings in JSON: JavaScript's numbers have 53 bits. Times are ages, so no two clocks need to
//! agree. Why it is built so: `docs/decisions/0027-the-console-is-plain-modules.md`.

mod calls;
mod cluster;
mod files;
mod flight;
mod history;
mod jobs;
mod lines;
mod member;
mod turns;

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use http::{Response, request::Parts};
use parking_lot::Mutex;
use quorate_etcd::{Site, SiteAnswer, SiteVisitor, backend::Backend, metrics::Metrics};
use quorate_server::{Handle, ServerConfig};
use serde::Serialize;

use crate::{flight::Taken, history::History, jobs::Jobs, turns::BrowserTurns};

/// The console of one member.
#[derive(Debug)]
pub struct Console {
    handle: Handle,
    metrics: Arc<Metrics>,
    settings: Vec<SettingInForce>,
    build: String,
    quota_bytes: u64,
    txn_ops_max: usize,
    opened: Instant,
    history: Mutex<History>,
    recording: Mutex<Option<Arc<Taken>>>,
    turns: BrowserTurns,
    jobs: Jobs,
}

/// One row of the page of settings.
#[derive(Clone, Debug, Serialize)]
pub struct SettingInForce {
    /// The flag, without dashes.
    pub name: &'static str,
    /// `None`: it is a secret.
    pub value: Option<String>,
    /// The flag, variable, or file and line that gave it; `None`: it is the default.
    pub origin: Option<String>,
    /// What it does.
    pub help: String,
}

impl Console {
    /// Opens the console of a running member, which answers those of the others from now on.
    pub fn open(
        handle: &Handle,
        metrics: &Arc<Metrics>,
        config: &ServerConfig,
        settings: &[SettingInForce],
    ) -> Arc<Self> {
        let console = Arc::new(Self {
            handle: handle.clone(),
            metrics: Arc::clone(metrics),
            settings: settings.to_vec(),
            build: config.build.clone(),
            quota_bytes: config.quota_bytes(),
            txn_ops_max: config.max_txn_ops,
            opened: Instant::now(),
            history: Mutex::default(),
            recording: Mutex::default(),
            turns: BrowserTurns::new(),
            jobs: Jobs::default(),
        });
        handle.set_respondent(Arc::<Self>::downgrade(&console));
        console
    }

    /// Keeps the history. Call it every [`quorate_server::TICK`], which is how exactly elections are timed.
    pub fn tick(&self) {
        let (now, status) = (self.opened.elapsed(), self.handle.status());
        self.history.lock().note(now, &status, &self.metrics);
        self.recording.lock().take_if(|taken| taken.has_expired(now));
    }
}

impl Site for Console {
    fn file(&self, name: &str, request: &Parts) -> Response<Bytes> {
        files::serve(name, request)
    }

    fn call(self: Arc<Self>, visitor: SiteVisitor, body: Vec<u8>) -> SiteAnswer {
        Box::pin(async move { Ok(self.answer(&visitor, &body).await?.to_string().into()) })
    }
}

/// A member or a cluster, as `quorate ctl` names it.
fn hex(id: u64) -> String {
    format!("{id:x}")
}
