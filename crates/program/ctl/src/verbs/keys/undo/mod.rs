//! `undo`: gives keys the values that they had, by writing new revisions.
//!
//! [`compare`] merges two [scans](scan), of the [`past`] and the present, into a [`plan`] on disk,
//! by the rules of [`quorate_undo`]. Once its [`difference`] is confirmed, [`mod@write`] carries it
//! out. The plan has the old values and each key's revision as it was shown, so writing needs
//! neither history nor backup, and no compaction can strand an undo.
//!
//! Left out: atomicity. Clients see the keys return batch by batch.

mod compare;
mod difference;
mod kubernetes;
mod owners;
mod past;
mod plan;
mod providers;
mod room;
mod scan;
mod scope;
mod write;

use std::{
    ffi::OsString,
    io::{self, IsTerminal, Write as _},
    path::{Path, PathBuf},
};

use anyhow::Context;
use clap::Args;
use quorate_cli_common::{CliError, output};
use quorate_etcd_proto::{etcdserverpb::RangeRequest, inspect::HistoryRequest};
use quorate_undo::rules::Action;

use self::{plan::Plan, scope::Scope};
use super::{
    command::{self, flag},
    moment::{HistoryReach, Moment},
};
use crate::{
    args::coded,
    backup_file,
    backup_source::SourceArgs,
    client::{credentials::input_line, session::Session},
    exit,
    print::{Format, shown_text},
    signals::StopSignals,
};

/// The flags that a plan has settled.
const PLANNED: [&str; 11] = [
    "name",
    "kubernetes_namespace",
    "live_leases",
    "prefix",
    "all_keys",
    "to",
    "only_deleted",
    "limit",
    "from",
    "decrypt_with",
    "scratch_dir",
];

/// `undo`
#[derive(Debug, Args)]
pub(crate) struct UndoArgs {
    /// Undo the changes of this one key
    #[arg(value_name = "KEY", conflicts_with_all = ["prefix", "all_keys", "kubernetes_namespace"])]
    name: Option<OsString>,
    /// Undo the changes of the keys with this prefix
    #[arg(long, conflicts_with = "all_keys")]
    prefix: Option<OsString>,
    /// Undo the changes of this namespace, its objects and its volumes; --prefix is then
    /// kube-apiserver's --etcd-prefix
    #[arg(long, value_name = "NAME", conflicts_with = "all_keys")]
    kubernetes_namespace: Option<String>,
    /// Undo the changes of all keys
    #[arg(long)]
    all_keys: bool,
    /// Go back to this revision or time, such as "10m ago"; a single backup needs none
    #[arg(long, value_name = "REVISION|TIME", value_parser = Moment::parse)]
    to: Option<Moment>,
    /// Only bring back deleted keys; change and delete none
    #[arg(long)]
    only_deleted: bool,
    /// Write keys whose lease is gone without a lease, so that they never expire
    #[arg(long)]
    without_lease: bool,
    /// Also write and delete keys whose lease is alive, which running clients may use as locks
    #[arg(long)]
    live_leases: bool,
    /// Maximum number of keys to list for each action; all are counted
    #[arg(long, default_value_t = 20)]
    #[arg(value_parser = clap::value_parser!(u32).range(..=i64::from(difference::UNDO_LISTED_KEYS_MAX)))]
    limit: u32,
    /// Write the difference that an earlier run has shown, or resume that
    #[arg(long, value_name = "PLAN", conflicts_with_all = PLANNED)]
    apply: Option<PathBuf>,
    #[command(flatten)]
    source: SourceArgs,
}

/// Shows the difference, or writes one, or on a terminal does both.
pub(crate) async fn run(session: &Session, args: UndoArgs) -> Result<(), CliError> {
    if matches!(session.format, Format::Table | Format::Protobuf) {
        return Err(coded(exit::FEATURE, "undo prints the formats simple, json and fields"));
    }
    // Files with plaintext are removed when the work is dropped.
    let mut stop = StopSignals::listen()?;
    let path = match &args.apply {
        Some(path) => path.clone(),
        None => match stop.cancels(show(session, &args)).await? {
            Some(confirmed) => confirmed,
            None => return Ok(()),
        },
    };
    let plan = Plan::open(&path)?;
    let directory = backup_file::directory_of(&path);
    let writer = write::Writer::connect(session, plan, directory, args.without_lease).await?;
    let command = apply_command(session, &path, args.without_lease);
    let outcome = stop.cancels(writer.run()).await.inspect_err(|_| {
        output::complain(format_args!("The undo is not complete. To resume it, run\n  {command}"));
    })?;
    session.show(&outcome)?;
    if let Some(file) = outcome.reverted {
        let new = file.into_temp_path().keep().context("keep the plan")?;
        output::complain(format_args!(
            "Keys that an earlier run wrote have lost that write, by a restore or by a deletion \
             that may be meant. A new plan has these steps:\n{}Remove {}, or write it with\n  {}",
            listed_steps(&mut Plan::open(&new)?)?,
            new.display(),
            apply_command(session, &new, args.without_lease)
        ));
    }
    if outcome.refused > 0 {
        let text = format!(
            "some keys were refused, and the others are written. For a new difference, run undo \
             again. {} still has the old values: remove it when you are done",
            path.display()
        );
        return Err(coded(1, text));
    }
    if outcome.has_ended_deletion {
        let text = format!(
            "all is written, but the namespace's controller may still be deleting its objects: wait \
             a minute, and repeat the undo until nothing is left. Then remove {}",
            path.display()
        );
        return Err(coded(1, text));
    }
    // After a compaction, the plan may have the last copy of those values.
    if outcome.left_out > 0 {
        output::complain(format_args!(
            "{} still has the keys that were left out: remove it, or write them with\n  {}",
            path.display(),
            apply_command(session, &path, true)
        ));
        return Ok(());
    }
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => Ok(removed.with_context(|| format!("remove {}", path.display()))?),
    }
}

/// A line for each step of a plan that had no preview.
fn listed_steps(plan: &mut Plan) -> anyhow::Result<String> {
    let listed = plan.steps.min(difference::UNDO_LISTED_KEYS_MAX.into());
    let mut lines = Vec::new();
    for _ in 0..listed {
        let step = plan.next()?.step;
        let action = match (step.is_deletion, step.mod_revision) {
            (false, 0) => Action::BringBack.label().to_owned(),
            (false, revision) => format!("OVERWRITE revision {revision} of"),
            (true, revision) => format!("DELETE revision {revision} of"),
        };
        lines.push(format!("  {action} {}\n", shown_text(&step.key)));
    }
    lines.extend((listed < plan.steps).then(|| format!("  and {} more\n", plan.steps - listed)));
    Ok(lines.concat())
}

/// Shows the difference. Returns its plan if the user has confirmed it on a terminal.
async fn show(session: &Session, args: &UndoArgs) -> Result<Option<PathBuf>, CliError> {
    let scope = Scope::of(args)?;
    let (mut difference, file) = match Box::pin(compare::find(session, &scope, args)).await {
        Err(CliError::Coded(code, text)) if text.ends_with(scan::COMPACTED) => {
            return Err(coded(code, format!("{text}: {}", reach(session, &scope, args).await)));
        }
        found => found?,
    };
    let Some(file) = file else { return session.show(&difference).map(|()| None) };
    let command = apply_command(session, file.path(), args.without_lease);
    let asks =
        session.format == Format::Simple && io::stdin().is_terminal() && io::stdout().is_terminal();
    if !asks {
        difference.offer(file.path(), command.clone());
    }
    session.show(&difference)?;
    // The history may be compacted while the user thinks.
    let path = file.into_temp_path().keep().context("keep the plan")?;
    if !asks {
        return Ok(None);
    }
    output::line(format_args!(
        "The plan is saved. To write it later, or to resume it, run\n  {command}"
    ))?;
    if is_confirmed().await? {
        return Ok(Some(path));
    }
    output::line(format_args!(
        "Nothing was written. {} has the old values: remove it when you are done.",
        path.display()
    ))?;
    Ok(None)
}

async fn is_confirmed() -> Result<bool, CliError> {
    write!(io::stdout(), "Write these changes? Type yes: ")?;
    io::stdout().flush()?;
    let answer = tokio::task::spawn_blocking(input_line).await.context("read the answer")??;
    Ok(answer.trim() == "yes")
}

/// Says how far back the history goes, with the same undo from the cluster's archive.
async fn reach(session: &Session, scope: &Scope, args: &UndoArgs) -> String {
    let RangeRequest { key, range_end, .. } = scope.range();
    let page = session.unary(&HistoryRequest { key, range_end, limit: 1, ..<_>::default() }).await;
    let reach = HistoryReach::ask(session, page.ok().map(|it| it.compact_revision)).await;
    let switches = [
        ("--only-deleted", args.only_deleted),
        ("--without-lease", args.without_lease),
        ("--live-leases", args.live_leases),
    ];
    let mut words = command::source_flags(&args.source);
    words.extend(args.to.map(|to| format!("--to {to}")));
    words.extend(switches.into_iter().filter(|it| it.1).map(|it| it.0.to_owned()));
    words.push(scope.arguments());
    reach.advice(|from| format!("{} undo {from} {}", command::program(session), words.join(" ")))
}

fn apply_command(session: &Session, plan: &Path, without_lease: bool) -> String {
    let apply = flag("apply", plan.as_os_str().as_encoded_bytes());
    let choice = if without_lease { " --without-lease" } else { "" };
    format!("{} undo {apply}{choice}", command::program(session))
}
