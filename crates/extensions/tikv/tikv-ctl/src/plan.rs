//! `region plan` and `region scheduler`.

use anyhow::Context;
use clap::{Args, Subcommand, ValueEnum};
use quorate_cli_common::CliError;
use quorate_ctl::{
    client::{pd_http::PdHttp, session::Session},
    print::PdListing,
};
use serde::Deserialize;
use serde_json::{Value, json};

const PLAN_HEAD: &[&str] = &["ID", "STATE", "REGION", "STEPS", "REASON", "EFFECT"];
const SCHEDULER_HEAD: &[&str] = &["MODE", "PLANS-PER-MINUTE", "MOVES"];
const OPEN_STATES: [&str; 3] = ["proposed", "running", "rolling-back"];

/// `region plan`
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct PlanArgs {
    /// Also list the last 64 finished plans
    #[arg(long)]
    all: bool,
    #[command(subcommand)]
    verb: Option<PlanVerb>,
}

#[derive(Debug, Subcommand)]
enum PlanVerb {
    /// Start proposed plans
    Approve {
        #[arg(required = true)]
        ids: Vec<u64>,
    },
    /// Drop proposed plans, and roll back running ones
    Cancel {
        #[arg(required = true)]
        ids: Vec<u64>,
    },
}

/// `region scheduler`
#[derive(Debug, Args)]
pub(crate) struct SchedulerArgs {
    /// How new plans are handled
    mode: Option<ModeArg>,
    /// Maximum number of new plans per minute; 0 means no limit
    #[arg(long, value_name = "COUNT")]
    plans_per_minute: Option<u32>,
    /// Maximum number of concurrent moves, merges and transfers, from 1 to 32
    #[arg(long, value_name = "COUNT")]
    moves: Option<u32>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum ModeArg {
    /// Run new plans at once
    Auto,
    /// Hold new plans for `region plan approve`
    Ask,
    /// Make no plans, not even for repairs
    #[value(alias = "paused")]
    Pause,
}

#[derive(Deserialize)]
struct PlanRow {
    id: u64,
    region: u64,
    state: String,
    reason: String,
    effect: String,
    steps: Vec<String>,
    note: String,
}

#[derive(Deserialize)]
struct SchedulerRow {
    mode: String,
    plans_per_minute: u32,
    moves: u32,
}

/// Lists, approves or cancels plans.
pub(crate) async fn plan(session: &Session, pd: &PdHttp, args: PlanArgs) -> Result<(), CliError> {
    let (verb, ids) = match args.verb {
        Some(PlanVerb::Approve { ids }) => ("approve", ids),
        Some(PlanVerb::Cancel { ids }) => ("cancel", ids),
        None => {
            let mut json: Value = pd.get("quorate/plans").await?;
            let plans = json.get_mut("plans").and_then(Value::as_array_mut);
            let plans = plans.context("PD's answer has no plans")?;
            let is_open = |state: &Value| OPEN_STATES.iter().any(|open| state == open);
            plans.retain(|plan| args.all || plan.get("state").is_some_and(is_open));
            let rows = plans.iter().map(row).collect::<anyhow::Result<_>>()?;
            return session.show(&PdListing { head: PLAN_HEAD, rows, json });
        }
    };
    for id in ids {
        let json = pd.post(&format!("quorate/plans/{id}/{verb}"), &Value::Null).await?;
        session.show(&PdListing { head: PLAN_HEAD, rows: vec![row(&json)?], json })?;
    }
    Ok(())
}

fn row(plan: &Value) -> anyhow::Result<Vec<String>> {
    let PlanRow { id, region, state, reason, effect, steps, note } =
        PlanRow::deserialize(plan).context("read PD's plan")?;
    let state = if note.is_empty() { state } else { format!("{state} ({note})") };
    Ok(vec![id.to_string(), state, region.to_string(), steps.join(" and then "), reason, effect])
}

/// Shows the scheduler's settings, after changing those that are given.
pub(crate) async fn scheduler(
    session: &Session,
    pd: &PdHttp,
    SchedulerArgs { mode, plans_per_minute, moves }: SchedulerArgs,
) -> Result<(), CliError> {
    let mode = mode.map(|mode| match mode {
        ModeArg::Auto => "auto",
        ModeArg::Ask => "ask",
        ModeArg::Pause => "paused",
    });
    let json = if mode.is_none() && plans_per_minute.or(moves).is_none() {
        pd.get("quorate/scheduler").await?
    } else {
        let change = json!({ "mode": mode, "plans_per_minute": plans_per_minute, "moves": moves });
        pd.post("quorate/scheduler", &change).await?
    };
    let now = SchedulerRow::deserialize(&json).context("read the scheduler's settings")?;
    let rows = vec![vec![now.mode, now.plans_per_minute.to_string(), now.moves.to_string()]];
    session.show(&PdListing { head: SCHEDULER_HEAD, rows, json })
}
