//! `quorate bench`: runs the same loads in turn on clusters that serve etcd's API or TiKV's, and
//! compares them.
//!
//! The generator is one thread that uses HTTP/2 directly, so that it leaves most of a small machine
//! to the servers. A cluster is either already running, or is started here on loopback with etcd's
//! flags; then its resource use is read from `/proc`, which needs Linux. The caller supplies
//! connections to running clusters, with TLS and tokens: see [`Dial`].

#![allow(clippy::cast_precision_loss, reason = "measured figures have three digits")]

mod aging;
mod allowance;
mod client;
mod cluster;
mod costs;
mod error;
mod floor;
mod keys;
mod kubernetes;
mod load;
mod pace;
mod plot;
mod processes;
mod range_count;
mod report;
mod requests;
mod roles;
mod run;
mod subject;
mod tikv;
mod tls;
mod watchers;
mod writers;

use std::{path::PathBuf, pin::Pin, sync::Arc, time::Duration};

use anyhow::{Context, Result, bail};

pub use crate::{
    client::{Dial, UserDialFuture},
    error::Error,
    floor::MachineFloor,
    load::Workload,
    report::Comparison,
    subject::Subject,
};
use crate::{
    cluster::Cluster, load::Scope, processes::Launch, report::Figures, subject::Source,
    writers::Writers,
};

/// The clusters, the loads and the number of rounds.
#[derive(Debug, clap::Args)]
#[command(after_help = load::HELP)]
pub struct Bench {
    /// Clusters to compare, instead of --endpoints. NAME=ENDPOINT,ENDPOINT uses etcd's API.
    /// NAME=tikv://PD,PD uses TiKV's raw API; tikv+txn:// uses transactions, and tikv+1pc://
    /// one-phase commits. NAME=DIRECTORY/PROGRAM starts a cluster with etcd's flags;
    /// NAME=tikv://DIRECTORY/PROGRAM adds --tikv, and NAME=bft://DIRECTORY/PROGRAM starts at least
    /// four members with --consensus bft
    #[arg(value_name = "CLUSTER")]
    pub subjects: Vec<Subject>,
    /// A load to run; may be repeated. Without this flag, a default set is run
    #[arg(long = "load", short, value_name = "KIND[,SETTING=N]...")]
    loads: Vec<String>,
    /// Number of runs of each load on each cluster
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Duration of each run in seconds
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u16).range(1..))]
    seconds: u16,
    /// Prefix of the keys to write. It must have no keys; all are deleted afterwards
    #[arg(long, default_value = "/quorate-bench/", value_parser = keys::prefix)]
    prefix: String,
    /// Directory for the data of started clusters; its disk is measured [default: the temporary
    /// directory]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Keep a started cluster for all rounds of a load, so that it is filled only once
    #[arg(long)]
    fill_once: bool,
    /// Also count the system calls of started clusters (needs perf, and root), and Quorate's
    /// allocations and copied bytes (needs cc). Counting takes CPU, so take times from another run
    #[arg(long)]
    count: bool,
}

impl Bench {
    /// The loads that were asked for.
    ///
    /// # Errors
    /// A load is invalid, or would harm a cluster that was not started for it.
    pub fn loads(&self) -> Result<Vec<Workload>, Error> {
        if self.count && !self.subjects.iter().any(Subject::is_started) {
            let refusal = "--count is only for clusters that are started: NAME=PROGRAM";
            return Err(Error::Usage(refusal.into()));
        }
        Workload::parse_all(&self.loads, &self.prefix, self.scope())
            .map_err(|error| Error::Usage(error.into()))
    }

    /// The number of runs of one load.
    pub fn runs(&self) -> u64 {
        u64::from(self.rounds) * self.subjects.len() as u64
    }

    /// Measures this machine's lower bounds; `None` if a cluster may be on another machine.
    pub async fn floor(&self) -> Result<Option<MachineFloor>, Error> {
        if !self.scope().is_started {
            return Ok(None);
        }
        MachineFloor::measure(&self.dir())
            .await
            .map(Some)
            .map_err(|error| Error::Floor(error.into()))
    }

    /// The head of the table whose rows are [`Comparison`]s.
    pub fn head(&self) -> String {
        report::head(&self.names())
    }

    /// The figures of one load, by cluster.
    pub fn json(&self, comparison: &Comparison) -> serde_json::Value {
        comparison.json(&self.names())
    }

    /// The main figures as an SVG file.
    pub fn plot(&self, comparisons: &[Comparison]) -> String {
        plot::Plot { names: &self.names(), comparisons }.to_string()
    }

    /// Runs all rounds of `load`, and calls `ran` after each run. Written keys and started clusters
    /// are removed afterwards, also after an error.
    ///
    /// # Errors
    /// A request was refused or wrongly answered, or `stop` came first.
    pub fn compare<'a>(
        &'a self,
        load: &'a Workload,
        dial: &'a Arc<dyn Dial>,
        ran: &'a dyn Fn(),
        stop: Pin<Box<dyn Future<Output = ()> + 'a>>,
    ) -> Pin<Box<dyn Future<Output = Result<Comparison, Error>> + 'a>> {
        // Boxed and not generic, so that the loads are compiled with this crate's optimisation
        // level instead of the caller's.
        Box::pin(self.compare_and_clean_up(load, dial, ran, stop))
    }

    async fn compare_and_clean_up(
        &self,
        load: &Workload,
        dial: &Arc<dyn Dial>,
        ran: &dyn Fn(),
        stop: impl Future,
    ) -> Result<Comparison, Error> {
        let mut clusters: Vec<_> = self.subjects.iter().map(|_| None).collect();
        let writers = Writers::default();
        let mut outcome = tokio::select! {
            compared = self.take_turns(load, dial, &writers, ran, &mut clusters) => compared,
            _ = stop => Err(anyhow::anyhow!("interrupted")),
        };
        if let Err(late) = writers.finish().await {
            outcome = outcome.context(late);
        }
        for (subject, cluster) in self.subjects.iter().zip(clusters) {
            if let Some(cluster) = cluster
                && let Err(error) = cluster.clean_up(load).await
            {
                let left = format!("keys under {} are left on {}", self.prefix, subject.name);
                outcome = Err(outcome.err().unwrap_or(error).context(left));
            }
        }
        outcome.map_err(|error| Error::Run(error.into()))
    }

    async fn take_turns(
        &self,
        load: &Workload,
        dial: &Arc<dyn Dial>,
        writers: &Writers,
        ran: impl Fn(),
        clusters: &mut [Option<Measured>],
    ) -> Result<Comparison> {
        let mut comparison = Comparison::new(load, self.subjects.len());
        let lasts = Duration::from_secs(self.seconds.into());
        let launch = Launch { parent: self.dir(), is_counted: self.count };
        // All clusters are checked before any is written to, because two subjects may be one
        // cluster.
        for (subject, kept) in self.subjects.iter().zip(&mut *clusters) {
            *kept =
                Measured::join(&subject.source, dial, load).await.context(subject.name.clone())?;
        }
        for _ in 0..self.rounds {
            for ((subject, kept), runs) in
                self.subjects.iter().zip(&mut *clusters).zip(&mut comparison.runs)
            {
                if kept.is_none() {
                    let started = Measured::start(&subject.source, &launch, dial, load).await;
                    *kept = started.context(subject.name.clone())?;
                }
                let Some(cluster) = kept else { bail!("{} has no cluster", subject.name) };
                let figures = Box::pin(cluster.run(writers, load, lasts)).await;
                runs.push(figures.with_context(|| format!("{} on {}", load.name, subject.name))?);
                kept.take_if(|_| subject.is_started() && !self.fill_once);
                ran();
            }
        }
        Ok(comparison)
    }

    fn scope(&self) -> Scope {
        Scope {
            has_tikv: self.subjects.iter().any(Subject::is_tikv),
            is_started: self.subjects.iter().all(Subject::is_started),
        }
    }

    fn dir(&self) -> PathBuf {
        self.dir.clone().unwrap_or_else(std::env::temp_dir)
    }

    fn names(&self) -> Vec<&str> {
        self.subjects.iter().map(|subject| subject.name.as_str()).collect()
    }
}

/// A cluster, by its API.
enum Measured {
    Etcd(Cluster),
    Tikv(tikv::Cluster),
}

impl Measured {
    /// Checks a running cluster. Returns `None` for a cluster that is to be started.
    async fn join(source: &Source, dial: &Arc<dyn Dial>, load: &Workload) -> Result<Option<Self>> {
        Ok(match source {
            Source::Etcd(at) => Some(Self::Etcd(Cluster::join(at, dial, load).await?)),
            Source::Tikv(at, protocol) => {
                Some(Self::Tikv(Box::pin(tikv::Cluster::join(at, *protocol, dial, load)).await?))
            }
            Source::Program(_) | Source::BftProgram(_) | Source::TikvProgram(..) => None,
        })
    }

    /// Starts a cluster. Returns `None` for a cluster that is already running.
    async fn start(
        source: &Source,
        launch: &Launch,
        dial: &Arc<dyn Dial>,
        load: &Workload,
    ) -> Result<Option<Self>> {
        Ok(match source {
            Source::Program(program) => Some(Self::Etcd(Cluster::start(program, launch, load)?)),
            Source::BftProgram(program) => {
                Some(Self::Etcd(Cluster::start_bft(program, launch, load)?))
            }
            Source::TikvProgram(program, protocol) => {
                let started = tikv::Cluster::start(program, launch, *protocol, dial, load);
                Some(Self::Tikv(Box::pin(started).await?))
            }
            Source::Etcd(_) | Source::Tikv(..) => None,
        })
    }

    async fn run(
        &mut self,
        writers: &Writers,
        load: &Workload,
        lasts: Duration,
    ) -> Result<Figures> {
        match self {
            Self::Etcd(cluster) => run::run(cluster, writers, load, lasts).await,
            Self::Tikv(cluster) => cluster.run(writers, load, lasts).await,
        }
    }

    async fn clean_up(self, load: &Workload) -> Result<()> {
        match self {
            Self::Etcd(cluster) => cluster.clean_up(load).await,
            Self::Tikv(cluster) => Box::pin(cluster.clean_up(load)).await,
        }
    }
}
