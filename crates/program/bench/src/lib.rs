//! Runs the same loads on clusters that speak etcd's API or TiKV's, in turn, and compares them: `quorate bench`.
//!
//! The generator is one thread that speaks HTTP/2 itself, so that it leaves most of a small machine to the servers. A cluster either runs
//! already, or is started here with etcd's flags on loopback; then what it spends is read from `/proc`, which needs Linux. How endpoints
//! are reached, with TLS and tokens, is the caller's business: see [`Dial`].

#![allow(clippy::cast_precision_loss, reason = "measured figures have three digits")]

mod allowance;
mod client;
mod cluster;
mod error;
mod floor;
mod keys;
mod load;
mod pace;
mod plot;
mod processes;
mod report;
mod requests;
mod run;
mod subject;
mod tikv;
mod watchers;
mod writers;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, bail};

pub use crate::{
    client::Dial, error::Error, floor::MachineFloor, load::Workload, report::Comparison,
    subject::Subject,
};
use crate::{cluster::Cluster, load::Scope, report::Figures, subject::Source, writers::Writers};

/// What is measured, and how often.
#[derive(Debug, clap::Args)]
#[command(after_help = load::HELP)]
pub struct Bench {
    /// Clusters to compare, in place of --endpoints: NAME=ENDPOINT,ENDPOINT for one that speaks etcd's API; NAME=tikv://PD,PD for TiKV's raw
    /// API, tikv+txn:// for its transactions and tikv+1pc:// for those in one phase; NAME=DIRECTORY/PROGRAM for one that is started with
    /// etcd's flags, NAME=tikv://DIRECTORY/PROGRAM for one that is started with --tikv too, and NAME=bft://DIRECTORY/PROGRAM for
    /// at least four members with --consensus bft
    #[arg(value_name = "CLUSTER")]
    pub subjects: Vec<Subject>,
    /// A load; may be repeated. Without any, the usual ones are run
    #[arg(long = "load", short, value_name = "KIND[,SETTING=N]...")]
    loads: Vec<String>,
    /// How often each load is run on each cluster
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// How long each run measures
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u16).range(1..))]
    seconds: u16,
    /// Where to write. No key may be there, and all are deleted afterwards
    #[arg(long, default_value = "/quorate-bench/", value_parser = keys::prefix)]
    prefix: String,
    /// Where started clusters have their data: this disk is measured [default: the temporary directory]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Keep a started cluster for all rounds of a load, where filling it takes long
    #[arg(long)]
    fill_once: bool,
}

impl Bench {
    /// The loads that were asked for.
    ///
    /// # Errors
    /// One can't be read, or would harm a cluster that was not started for it.
    pub fn loads(&self) -> Result<Vec<Workload>, Error> {
        Workload::parse_all(&self.loads, &self.prefix, self.scope())
            .map_err(|error| Error::Usage(error.into()))
    }

    /// How many runs one load takes.
    pub fn runs(&self) -> u64 {
        u64::from(self.rounds) * self.subjects.len() as u64
    }

    /// What this machine allows at best; `None` where the clusters may be on others.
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

    /// Runs all rounds of `load`, and calls `ran` after each run. What was written or started is removed again, also after an error.
    ///
    /// # Errors
    /// A request was refused or wrongly answered, or `stop` came first.
    pub async fn compare(
        &self,
        load: &Workload,
        dial: &impl Dial,
        ran: impl Fn(),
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

    async fn take_turns<D: Dial>(
        &self,
        load: &Workload,
        dial: &D,
        writers: &Writers,
        ran: impl Fn(),
        clusters: &mut [Option<Measured<D>>],
    ) -> Result<Comparison> {
        let mut comparison = Comparison::new(load, self.subjects.len());
        let lasts = Duration::from_secs(self.seconds.into());
        // All are looked at before any is written to: two of them may be members of one cluster.
        for (subject, kept) in self.subjects.iter().zip(&mut *clusters) {
            *kept =
                Measured::join(&subject.source, dial, load).await.context(subject.name.clone())?;
        }
        for _ in 0..self.rounds {
            for ((subject, kept), runs) in
                self.subjects.iter().zip(&mut *clusters).zip(&mut comparison.runs)
            {
                if kept.is_none() {
                    let started = Measured::start(&subject.source, &self.dir(), dial, load).await;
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
enum Measured<D> {
    Etcd(Cluster<D>),
    Tikv(tikv::Cluster),
}

impl<D: Dial> Measured<D> {
    /// `None` for one that is to be started.
    async fn join(source: &Source, dial: &D, load: &Workload) -> Result<Option<Self>> {
        Ok(match source {
            Source::Etcd(at) => Some(Self::Etcd(Cluster::join(at, dial, load).await?)),
            Source::Tikv(at, protocol) => {
                Some(Self::Tikv(Box::pin(tikv::Cluster::join(at, *protocol, dial, load)).await?))
            }
            Source::Program(_) | Source::BftProgram(_) | Source::TikvProgram(..) => None,
        })
    }

    /// `None` for one that runs already.
    async fn start(source: &Source, dir: &Path, dial: &D, load: &Workload) -> Result<Option<Self>> {
        Ok(match source {
            Source::Program(program) => Some(Self::Etcd(Cluster::start(program, dir, load)?)),
            Source::BftProgram(program) => {
                Some(Self::Etcd(Cluster::start_bft(program, dir, load)?))
            }
            Source::TikvProgram(program, protocol) => {
                let started = tikv::Cluster::start(program, dir, *protocol, dial, load);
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
