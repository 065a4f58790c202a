//! `store recover`: shows the recovery plan, and with `--yes` makes a store execute it.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use clap::Args;
use quorate_cli_common::{CliError, output::complain};
use quorate_ctl::{
    client::{
        pd_http::{PdError, PdHttp},
        session::Session,
    },
    print::{Answer, Lines},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::listing::key_text;

/// The interval between polls.
const RECOVERY_POLL: Duration = Duration::from_millis(250);
/// The time without progress after which the command gives up. It is also the timeout of one call.
const RECOVERY_PATIENCE: Duration = Duration::from_mins(1);

const HOW_TO_KEEP_A_STORE: &str = "A store counts as lost if it does not answer, even if its files are whole. To keep one, \
     start it, wait until `quorate ctl store list` shows it Up, and plan again. After \
     --force-new-cluster, restart every joined store, also one that still runs.";
const HOW_TO_KEEP_REPLICAS: &str = "The survivors' other replicas of these keys are overwritten or deleted. To keep a \
     store's data, first stop it and run `quorate backup save DIR --data-dir ITS_DIR \
     --allow-incomplete`.";
const HOW_TO_KEEP_ANY_STORE: &str = "No store survives. A store counts as lost even if its files \
     are whole, and may be the last copy. To keep one, mount or put back its files, start it, and \
     plan again at its address. After --force-new-cluster, restart every joined store, also one \
     that still runs. The recovery deletes no files, but the lost stores can never serve again. \
     Afterwards, run `quorate ctl region backup restore FILE`.";
const HOW_TO_KEEP_NAMES: &str = "A keyspace whose name is lost keeps its id and its data, and comes back disabled, as \
     recovered-ID. To keep its name, add --keyspace ID=NAME: ids count from 1, in the order of \
     creation, and each earlier recovery of placement has skipped 64.";
const HOW_TO_KEEP_VERSIONS: &str = "If all surviving stores have restarted since the loss, the GC safe point is unknown. It \
     then jumps to the present, past all services' holds, an archive of regions gets a gap, and old \
     versions are collected. To keep \
     them, add --keep-safe-point: reads of the past may then miss versions that are gone already.";

/// `store recover`
#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// The lost stores, by ID, name or client address [default: all that do not respond]
    pub(crate) stores: Vec<String>,
    /// Also abandon keys that no replica of a damaged region can read
    #[arg(long)]
    damaged: bool,
    /// The name of a keyspace, in case placement has lost it; can be repeated
    #[arg(long, value_name = "ID=NAME", value_parser = keyspace_parameter)]
    keyspace: Vec<String>,
    /// Keep the newest surviving GC safe point, even if a later one may be lost
    #[arg(long)]
    keep_safe_point: bool,
    /// Execute the plan, which retires the lost stores permanently
    #[arg(long)]
    yes: bool,
}

/// `ID=NAME` in the form that the route takes.
fn keyspace_parameter(text: &str) -> Result<String, &'static str> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    text.split_once('=')
        .filter(|(id, name)| id.parse::<u32>().is_ok() && name.bytes().all(is_plain))
        .map(|(id, name)| format!("{id}:{name}"))
        .ok_or("write ID=NAME, with a name of letters, digits, - or _")
}

#[derive(Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
struct Recovery {
    state: String,
    #[serde(skip_serializing)]
    why: String,
    survivors: Vec<u64>,
    retires: Vec<u64>,
    ranges: Vec<Range>,
}

#[derive(PartialEq, Deserialize, Serialize)]
struct Range {
    region: Option<u64>,
    is_placement: bool,
    start_key: String,
    end_key: String,
    store: u64,
    source: String,
    may_lose: String,
}

/// Runs `store recover` for the `lost` stores.
pub(crate) async fn run(
    session: &Session,
    pd: PdHttp,
    args: &RecoverArgs,
    lost: &[u64],
) -> Result<(), CliError> {
    let pd = pd.with_timeout_min(RECOVERY_PATIENCE);
    // A store of an earlier release refuses these parameters, even if they are empty.
    let names = match args.keyspace.as_slice() {
        [] => String::new(),
        names => format!("&keyspaces={}", names.join(",")),
    };
    let keep = if args.keep_safe_point { "&keep_safe_point=true" } else { "" };
    let path = |lost: &[u64]| {
        format!("quorate/recovery?lost={}&damaged={}{names}{keep}", list(lost, ","), args.damaged)
    };
    let plan = next(&pd, &path(lost), false).await?;
    session.show(&plan)?;
    if plan.state == "whole" {
        return Ok(());
    }
    if !args.yes {
        complain("Nothing was changed. If the lost stores cannot come back, add --yes.");
        return Ok(());
    }
    // Pin the list, so that a store that fails later is not retired unconfirmed. No store has id 0.
    let path = path(&[&[0], plan.retires.as_slice()].concat());
    let mut last = plan;
    let mut changed_at = Instant::now();
    loop {
        let now = next(&pd, &path, true).await.map_err(unfinished)?;
        if now.state == "whole" {
            complain(
                "Recovered. Each of these regions has one voter until it is replicated again.",
            );
            return Ok(());
        }
        if now != last {
            changed_at = Instant::now();
        } else if changed_at.elapsed() >= RECOVERY_PATIENCE {
            let stuck = "the recovery makes no progress: see the stores' logs, and repeat it";
            return Err(anyhow::anyhow!(stuck).into());
        }
        // A survivor's log may hold a split or a merge that the first plan could not know of.
        for range in now.ranges.iter().filter(|it| it.source != "survivor") {
            if !last.ranges.contains(range) {
                complain(format_args!("also {}", range.text()));
            }
        }
        last = now;
        tokio::time::sleep(RECOVERY_POLL).await;
    }
}

/// Adds the way out of a lost majority to `error`, unless the user lacks the right.
fn unfinished(error: anyhow::Error) -> anyhow::Error {
    let is_denied =
        matches!(error.downcast_ref(), Some(PdError::Rejected { status: 401 | 403, .. }));
    if is_denied {
        return error;
    }
    error.context(
        "the recovery has not ended, and can be repeated. It needs a majority of etcd's members: \
         if that is lost too, start one with --force-new-cluster first",
    )
}

/// Polls until the state is not `waiting`.
async fn next(pd: &PdHttp, path: &str, acts: bool) -> anyhow::Result<Recovery> {
    let mut progressed_at = Instant::now();
    let mut reasons = BTreeSet::new();
    loop {
        let json = if acts { pd.post(path, &Value::Null).await? } else { pd.get(path).await? };
        let answer = Recovery::deserialize(&json).context("read the state of the recovery")?;
        if answer.state != "waiting" {
            return Ok(answer);
        }
        // A long search of the data reports its progress as ever new reasons.
        if reasons.insert(answer.why.clone()) {
            progressed_at = Instant::now();
        } else if progressed_at.elapsed() >= RECOVERY_PATIENCE {
            bail!("{}", answer.why);
        }
        tokio::time::sleep(RECOVERY_POLL).await;
    }
}

fn list(stores: &[u64], separator: &str) -> String {
    stores.iter().map(u64::to_string).collect::<Vec<_>>().join(separator)
}

impl Range {
    fn text(&self) -> String {
        let keys = format!("from {} to {}", key_text(&self.start_key), key_text(&self.end_key));
        let what = match self.region {
            Some(_) if self.is_placement => "placement".to_owned(),
            Some(region) => format!("region {region} {keys}"),
            None if self.start_key.is_empty() && self.end_key.is_empty() => "all keys".to_owned(),
            None => format!("the keys {keys}"),
        };
        let how = match self.source.as_str() {
            "survivor" => "takes the replica",
            "damaged" => "takes the damaged replica",
            "outdated" => "takes an outdated replica",
            _ => "no replica survives, begins empty",
        };
        format!("{what}: {how} on store {}; may lose {}", self.store, self.may_lose)
    }
}

impl Recovery {
    fn lines(&self) -> Vec<String> {
        if self.state == "whole" {
            return vec!["Every region has a majority: there is nothing to recover.".to_owned()];
        }
        if self.survivors.is_empty() {
            let missing = self.ranges.iter().map(|range| range.store);
            let lost: Vec<_> = missing.chain(self.retires.iter().copied()).collect();
            let mut lines = vec![format!("stores to give up for good: {}", list(&lost, " "))];
            lines.extend(self.ranges.iter().map(Range::text));
            lines.push(HOW_TO_KEEP_ANY_STORE.to_owned());
            return lines;
        }
        let mut lines = vec![format!("surviving stores: {}", list(&self.survivors, " "))];
        if !self.retires.is_empty() {
            lines.push(format!("stores to retire for good: {}", list(&self.retires, " ")));
            lines.push(HOW_TO_KEEP_A_STORE.to_owned());
        }
        lines.extend(self.ranges.iter().map(Range::text));
        if self.ranges.iter().any(|range| range.is_placement) {
            lines.extend([HOW_TO_KEEP_NAMES, HOW_TO_KEEP_VERSIONS].map(str::to_owned));
        }
        lines.push(HOW_TO_KEEP_REPLICAS.to_owned());
        lines
    }
}

impl Answer for Recovery {
    fn simple(&self, out: &mut Lines) {
        for line in self.lines() {
            out.line(line);
        }
    }

    fn fields(&self, out: &mut Lines) {
        self.simple(out);
    }

    fn json(&self) -> impl Serialize {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denied_user_is_not_advised_to_force_a_new_cluster() {
        let advises = |status| {
            let error = unfinished(PdError::Rejected { status, text: String::new() }.into());
            format!("{error:#}").contains("--force-new-cluster")
        };
        assert_eq!([401, 403, 503].map(advises), [false, false, true]);
    }

    #[test]
    fn plan_says_how_to_keep_what_it_gives_up() {
        let text = |retires| {
            let plan = Recovery {
                state: "planned".into(),
                survivors: vec![1],
                retires,
                ..Recovery::default()
            };
            plan.lines().join("\n")
        };
        assert!(text(vec![4]).contains("restart every joined store"));
        assert!(!text(vec![]).contains("joined store"));
        assert!(text(vec![]).contains("quorate backup save DIR --data-dir"));
    }
}
