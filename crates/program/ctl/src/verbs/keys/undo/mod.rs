//! `undo`: gives keys the values that they had, by writing new revisions.
//!
//! [`compare`] merges two [scans](scan), of the [`past`] and the present, into a [`plan`] on disk,
//! by the rules of [`quorate_undo`]. Once its [`difference`] is confirmed, [`mod@write`] carries it
//! out. The plan has the old values and each key's revision as it was shown, so writing needs
//! neither history nor backup, and no compaction can strand an undo.
//!
//! With `--kubeconfig`, the plan is previewed and written through the [`api_server`] of Kubernetes
//! instead, whose own rules then decide.
//!
//! Left out: atomicity. Clients see the keys return batch by batch.

mod api_server;
mod compare;
mod difference;
mod erasure;
mod kubernetes;
mod owners;
mod past;
mod plan;
mod providers;
mod room;
mod scan;
mod scope;
mod versions;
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
use tempfile::NamedTempFile;

use self::{plan::Plan, scope::Scope};
use super::{
    command::{self, flag},
    moment::{HistoryReach, PointInTime},
};
use crate::{
    args::{bad_arguments, coded},
    backup_file,
    backup_source::SourceArgs,
    client::{credentials::input_line, session::Session},
    exit,
    print::{Answer, Format, shown_text},
    signals::StopSignals,
};

/// The flags that a plan has settled.
const PLANNED: [&str; 12] = [
    "manifests",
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

/// Precedes the command that writes a plan.
const OFFER: &str = "Nothing was written. To write this, run the command below. Otherwise remove \
                     its file, which has the old values.";

/// A preview.
trait Offer: Answer {
    /// Adds the way to write it later.
    fn offer(&mut self, plan: &Path, command: String);
}

/// `undo`
#[derive(Debug, Args)]
pub(crate) struct UndoArgs {
    /// Undo the changes of this one key
    #[arg(value_name = "KEY", conflicts_with_all = ["all_keys", "kubernetes_namespace"])]
    name: Option<OsString>,
    /// Undo the changes of the keys with this prefix, or with KEY as their prefix
    #[arg(long, num_args = 0..=1, conflicts_with = "all_keys")]
    prefix: Option<Vec<OsString>>,
    /// Undo the changes of this namespace, its objects and its volumes; --prefix is then
    /// kube-apiserver's --etcd-prefix
    #[arg(long, value_name = "NAME", conflicts_with = "all_keys")]
    kubernetes_namespace: Option<String>,
    /// Let kube-apiserver check and write Kubernetes' objects; needs kubectl, and without FILE uses
    /// its default kubeconfig
    #[arg(long, value_name = "FILE", num_args = 0..=1)]
    #[arg(conflicts_with_all = ["without_lease", "live_leases"])]
    kubeconfig: Option<Vec<PathBuf>>,
    /// Save the objects in this new directory for kubectl, in place of a plan
    #[arg(long, value_name = "DIR", conflicts_with_all = ["without_lease", "live_leases"])]
    manifests: Option<PathBuf>,
    /// With --kubeconfig, write workloads and webhooks even if an object before them is refused
    #[arg(long)]
    despite_refusals: bool,
    /// Write older versions even if Kubernetes then erases a volume to match them
    #[arg(long)]
    allow_erasing_volumes: bool,
    /// Undo the changes of all keys
    #[arg(long)]
    all_keys: bool,
    /// Go back to this revision or time, such as "10m ago"; a single backup needs none
    #[arg(long, value_name = "REVISION|TIME", value_parser = PointInTime::parse)]
    to: Option<PointInTime>,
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
    /// Apply the undo plan that an earlier run has saved, or resume applying it
    #[arg(long, value_name = "PLAN", conflicts_with_all = PLANNED)]
    apply: Option<PathBuf>,
    #[command(flatten)]
    source: SourceArgs,
}

impl UndoArgs {
    fn uses_api_server(&self) -> bool {
        self.kubeconfig.is_some() || self.manifests.is_some()
    }

    /// The file that was given. kubectl finds the default.
    fn kubeconfig_file(&self) -> Option<&Path> {
        self.kubeconfig.as_ref()?.last().map(PathBuf::as_path)
    }

    /// The flags that choose kube-apiserver, which another flag must follow.
    fn api_server_flags(&self) -> Vec<String> {
        let path = |name, it: &Path| flag(name, it.as_os_str().as_encoded_bytes());
        let file = self.kubeconfig_file().map(|it| path("kubeconfig", it));
        let default = self.kubeconfig.is_some().then(|| "--kubeconfig".to_owned());
        let manifests = self.manifests.as_deref().map(|it| path("manifests", it));
        let switches = [
            ("--despite-refusals", self.despite_refusals),
            ("--allow-erasing-volumes", self.allow_erasing_volumes),
        ];
        let switches = switches.into_iter().filter(|it| it.1).map(|it| it.0.to_owned());
        file.or(default).into_iter().chain(manifests).chain(switches).collect()
    }
}

/// Shows the difference, or writes one, or on a terminal does both.
pub(crate) async fn run(session: &Session, args: UndoArgs) -> Result<(), CliError> {
    if matches!(session.format, Format::Table | Format::Protobuf) {
        return Err(coded(exit::FEATURE, "undo prints the formats simple, json and fields"));
    }
    if args.despite_refusals && !args.uses_api_server() {
        return Err(bad_arguments("--despite-refusals needs --kubeconfig"));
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
    if plan.head.is_for_api_server != args.uses_api_server() {
        let how = if args.uses_api_server() { "without" } else { "with" };
        let text = format!(
            "the plan was made {how} --kubeconfig: apply it so too, or run undo without --apply"
        );
        return Err(coded(1, text));
    }
    if plan.head.is_for_api_server {
        let command = apply_command(session, &args, &path, false);
        stop.cancels(Box::pin(api_server::apply(session, &args, plan))).await.inspect_err(|_| {
            output::complain(format_args!(
                "The undo is not complete, and its plan still has the old values. Remove it when \
                 you are done, or try the rest again with\n  {command}"
            ));
        })?;
        return remove_plan(&path);
    }
    let directory = backup_file::directory_of(&path);
    let writer = write::Writer::connect(session, plan, directory, &args).await?;
    let command = apply_command(session, &args, &path, args.without_lease);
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
            apply_command(session, &args, &new, args.without_lease)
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
            apply_command(session, &args, &path, true)
        ));
        return Ok(());
    }
    remove_plan(&path)
}

fn remove_plan(path: &Path) -> Result<(), CliError> {
    match std::fs::remove_file(path) {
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
    let confirmed = async {
        if args.uses_api_server() {
            let (preview, file) = Box::pin(api_server::preview(session, &scope, args)).await?;
            return offer(session, args, preview, file).await;
        }
        let (difference, file) = Box::pin(compare::find(session, &scope, args)).await?;
        offer(session, args, difference, file).await
    };
    match confirmed.await {
        Err(CliError::Failed(error)) if error.is::<scan::Compacted>() => {
            Err(coded(1, format!("{error}: {}", reach(session, &scope, args).await)))
        }
        confirmed => confirmed,
    }
}

/// Prints a preview with the way to write its plan, and on a terminal asks for that.
async fn offer(
    session: &Session,
    args: &UndoArgs,
    mut difference: impl Offer,
    file: Option<NamedTempFile>,
) -> Result<Option<PathBuf>, CliError> {
    let Some(file) = file else { return session.show(&difference).map(|()| None) };
    let command = apply_command(session, args, file.path(), args.without_lease);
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
    write!(io::stdout(), "Write these changes? Type yes, or no to remove the plan: ")?;
    io::stdout().flush()?;
    let answer = tokio::task::spawn_blocking(input_line).await.context("read the answer")??;
    match answer.trim().to_ascii_lowercase().as_str() {
        "yes" => return Ok(Some(path)),
        "no" | "n" => {
            remove_plan(&path)?;
            output::line(format_args!("Nothing was written, and the plan is removed."))?;
        }
        // A slip of the finger must not cost what may be the last copy.
        _ => output::line(format_args!(
            "Nothing was written. {} has the old values: remove it when you are done.",
            path.display()
        ))?,
    }
    Ok(None)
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
    let mut words = args.api_server_flags();
    words.extend(command::source_flags(&args.source));
    words.extend(args.to.map(|to| format!("--to {to}")));
    words.extend(switches.into_iter().filter(|it| it.1).map(|it| it.0.to_owned()));
    words.push(scope.arguments());
    reach.advice(|from| format!("{} undo {from} {}", command::program(session), words.join(" ")))
}

fn apply_command(session: &Session, args: &UndoArgs, plan: &Path, without_lease: bool) -> String {
    let mut words = vec![command::program(session), "undo".to_owned()];
    words.extend(args.api_server_flags());
    words.push(flag("apply", plan.as_os_str().as_encoded_bytes()));
    words.extend(without_lease.then(|| "--without-lease".to_owned()));
    words.join(" ")
}
