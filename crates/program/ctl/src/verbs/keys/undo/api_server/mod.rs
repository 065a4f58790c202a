//! An undo that kube-apiserver checks and writes.
//!
//! The old objects come from the store's history or a backup, and go into a plan. A [`run`] has the
//! [`writer`] send the plan through [`kubectl`]: as dry runs for the preview, and for real once it
//! is confirmed. kube-apiserver validates, admits, allocates and chooses storage versions.
//!
//! Left out: deletions. An object that was created since stays.

mod alteration;
mod cluster;
mod control_plane;
mod erasure;
mod kubectl;
mod links;
mod manifests;
mod report;
mod resources;
mod rollout;
mod run;
mod selection;
mod volumes;
mod ways_out;
mod writer;

use quorate_cli_common::CliError;
use quorate_etcd_proto::etcdserverpb::RangeRequest;
use quorate_undo::schedule::Mode;
use tempfile::NamedTempFile;

use self::{
    cluster::Cluster, kubectl::Proxy, manifests::Manifests, report::Report, run::Run,
    selection::make_plan, writer::Writer,
};
use super::{UndoArgs, past::Past, plan::Plan, scope::Scope};
use crate::{args::coded, client::session::Session};

const HELD: &str = "custom resources, workloads and webhooks are held back while an earlier \
    object is refused, since a controller might start without it, or make an empty one in its \
    place. Remove the cause of each refusal, or add --despite-refusals to write them all the same";

/// Returns what would be written, and its plan unless that is empty or manifests are saved.
pub(super) async fn preview(
    session: &Session,
    scope: &Scope,
    args: &UndoArgs,
) -> Result<(Report, Option<NamedTempFile>), CliError> {
    // A wrong kubeconfig or file name must not wait for a long restore.
    let manifests =
        args.manifests.as_deref().map(|it| Manifests::create(it, !args.despite_refusals));
    let manifests = manifests.transpose()?;
    let proxy = Proxy::start(args.kubeconfig_file()).await?;
    let control_plane = control_plane::ControlPlane::ask(&proxy).await?;
    let past = Past::find(session, scope, args).await?;
    let mut report = Report::of_preview(scope, &past, args.limit);
    let mut cluster = Cluster::new(proxy, past.channel.clone(), control_plane);
    let file = make_plan(&mut cluster, &past, scope, args, &mut report).await?;
    let mut plan = Plan::open(file.path())?;
    let run = Run::of(Writer::new(cluster, args, true), Mode::Preview, &mut plan, &mut report);
    if run.await?.send(manifests.as_ref()).await? && !args.despite_refusals {
        let saved =
            if manifests.is_some() { ". Their manifests are in held-back.json" } else { "" };
        report.warn(format!("{HELD}{saved}"));
    }
    report.warn_of_rights();
    if let Some(manifests) = manifests {
        report.offer_manifests(&manifests.finish(args.kubeconfig_file())?);
        return Ok((report, None));
    }
    let has_steps = report.has_steps();
    Ok((report, has_steps.then_some(file)))
}

/// Writes a plan. Fails at its end if kube-apiserver has refused an object.
pub(super) async fn apply(
    session: &Session,
    args: &UndoArgs,
    mut plan: Plan,
) -> Result<(), CliError> {
    let proxy = Proxy::start(args.kubeconfig_file()).await?;
    let control_plane = control_plane::ControlPlane::ask(&proxy).await?;
    let channel = session.connect().await?;
    let probe = RangeRequest { key: plan.next()?.step.key, count_only: true, ..<_>::default() };
    if let Some(text) = plan.head.misfit(&channel.unary(&probe).await?.header.unwrap_or_default()) {
        return Err(coded(1, text));
    }
    let mut report = Report::of_writes();
    let writer = Writer::new(Cluster::new(proxy, channel, control_plane), args, false);
    let mode = if args.despite_refusals { Mode::DespiteRefusals } else { Mode::Careful };
    let sent = Run::of(writer, mode, &mut plan, &mut report).await?.send(None).await;
    session.show(&report)?;
    if sent? {
        return Err(coded(1, HELD));
    }
    if report.is_incomplete() {
        return Err(coded(1, "some objects were refused or altered, and the others are written"));
    }
    Ok(())
}
