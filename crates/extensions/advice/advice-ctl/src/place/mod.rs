//! `place plan`, `explain`, `apply` and `clear`: placement of the prefixes in a topology file.
//!
//! `owners` observes etcd's prefixes and hands them over, and `regions` does the same for TiKV's.
//! `quorate-advice` decides. `docs/book/locality.md` is the manual.

mod owners;
mod regions;
mod report;

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{anyhow, bail};
use clap::{Args, Subcommand};
use quorate_advice::locality::{Assessment, Candidate, DataApi, DataSpec, Topology};
use quorate_cli_common::{CliError, flags};
use quorate_ctl::{client::session::Session, print::Done};

use self::{owners::OwnerSurvey, regions::RegionSurvey};

/// A store counts request origins only while it is polled at least once a minute.
const OBSERVATION_STEP: Duration = Duration::from_secs(20);
/// The latency of a synced write in the cost model.
const SYNC: Duration = Duration::from_millis(2);

/// `place`
#[derive(Debug, Subcommand)]
pub(crate) enum PlaceVerb {
    /// Observe requests, and propose a placement for each prefix in the file
    Plan(PlaceArgs),
    /// Like plan, but also show the other candidates' costs and why some are forbidden
    Explain(PlaceArgs),
    /// Make a plan and apply it
    Apply {
        #[command(flatten)]
        args: PlaceArgs,
        /// Apply it even if it drops or loosens a zone rule, or leaves a region in fewer zones
        #[arg(long)]
        force: bool,
    },
    /// Remove all rules that pin regions to zones, including their constraints
    Clear,
}

#[derive(Debug, Args)]
pub(crate) struct PlaceArgs {
    /// Topology file: the places, and the prefixes with their constraints
    #[arg(long, value_name = "FILE")]
    topology: PathBuf,
    /// How long to count requests
    #[arg(long, default_value = "10s", value_parser = flags::duration)]
    observe: Duration,
}

/// One prefix, with its observed demand and its assessment.
struct Finding<'a> {
    data: &'a DataSpec,
    /// Requests per second, by place.
    requests: Vec<(usize, f64)>,
    assessment: Assessment,
    /// The zones that may hold a replica; empty if there is no constraint.
    permitted: Vec<usize>,
}

impl Finding<'_> {
    fn choice(&self) -> anyhow::Result<&Candidate> {
        self.assessment.choice().ok_or_else(|| {
            anyhow!(
                "no placement of {:?} meets its constraints, so nothing is changed; see `place explain`",
                self.data.prefix
            )
        })
    }
}

/// Runs a verb of `place`.
pub(crate) async fn run(session: &Session, verb: PlaceVerb) -> Result<(), CliError> {
    let (PlaceVerb::Plan(args) | PlaceVerb::Explain(args) | PlaceVerb::Apply { args, .. }) = &verb
    else {
        regions::clear_rules(session).await?;
        return session.show(&Done { text: "OK".to_owned(), header: None });
    };
    let topology = quorate_topology_file::read(&args.topology)?;
    let findings = observe(session, &topology, args.observe).await?;
    if matches!(verb, PlaceVerb::Explain(_)) {
        return session.show(&report::candidates(&topology, &findings));
    }
    session.show(&report::plan(&topology, &findings))?;
    findings.iter().try_for_each(|finding| finding.choice().map(drop))?;
    if let PlaceVerb::Apply { force, .. } = verb {
        let (prefixes, ranges): (Vec<_>, Vec<_>) =
            findings.iter().partition(|finding| finding.data.api == DataApi::Etcd);
        for finding in &prefixes {
            owners::check_site(session, &topology, finding).await?;
        }
        if !ranges.is_empty() {
            let rules = ranges.into_iter().map(|finding| regions::rule(&topology, finding));
            regions::add_rules(session, rules.collect::<anyhow::Result<_>>()?, force).await?;
        }
        for finding in prefixes {
            owners::hand_over(session, &topology, finding).await?;
        }
    }
    Ok(())
}

async fn observe<'a>(
    session: &Session,
    topology: &'a Topology,
    time: Duration,
) -> Result<Vec<Finding<'a>>, CliError> {
    check(topology, time)?;
    let has = |api| topology.data.iter().any(|data| data.api == api);
    let owners = if has(DataApi::Etcd) { Some(OwnerSurvey::begin(session).await?) } else { None };
    let regions = if has(DataApi::Tikv) { Some(RegionSurvey::begin(session).await?) } else { None };
    let began = Instant::now();
    while let Some(left) = time.checked_sub(began.elapsed()) {
        tokio::time::sleep(left.min(OBSERVATION_STEP)).await;
        if let Some(regions) = regions.as_ref().filter(|_| left > OBSERVATION_STEP) {
            regions.counts().await?;
        }
    }
    let seconds = began.elapsed().as_secs_f64();
    let mut findings = Vec::new();
    if let Some(owners) = owners {
        findings.extend(owners.end(session, topology, seconds).await?);
    }
    if let Some(regions) = regions {
        findings.extend(regions.end(session, topology, seconds).await?);
    }
    Ok(findings)
}

fn check(topology: &Topology, time: Duration) -> anyhow::Result<()> {
    if topology.data.is_empty() {
        bail!("the topology file lists no `data` to place");
    } else if time < Duration::from_secs(1) {
        bail!("--observe is at least 1s");
    }
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "an estimate")]
fn amount(count: u64) -> f64 {
    count as f64
}
