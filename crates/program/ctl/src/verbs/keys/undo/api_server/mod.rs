//! An undo that kube-apiserver checks and writes.
//!
//! The old objects come from the store's history or a backup, and go into a plan. The [`writer`]
//! sends the plan through [`kubectl`]: as dry runs for the preview, and for real once it is
//! confirmed. Validation, admission, allocation and storage versions are kube-apiserver's matter.
//!
//! Left out: deletions. An object that was created since stays.

mod control_plane;
mod kubectl;
mod manifests;
mod report;
mod resources;
mod selection;
mod volumes;
mod writer;

use std::collections::BTreeSet;

use quorate_cli_common::{
    CliError,
    progress::{ProgressReporter, ProgressUnit},
};
use quorate_etcd_proto::etcdserverpb::RangeRequest;
use tempfile::NamedTempFile;

use self::{
    kubectl::Proxy,
    manifests::Manifests,
    report::{Fate, Report},
    selection::make_plan,
    writer::{Writer, Written},
};
use super::{UndoArgs, past::Past, plan::Plan, scope::Scope};
use crate::{args::coded, client::session::Session};

/// Returns what would be written, and its plan unless that is empty or manifests are saved.
pub(super) async fn preview(
    session: &Session,
    scope: &Scope,
    args: &UndoArgs,
) -> Result<(Report, Option<NamedTempFile>), CliError> {
    // A wrong kubeconfig or file name must not wait for a long restore.
    let manifests = args.manifests.as_deref().map(Manifests::create).transpose()?;
    let proxy = Proxy::start(args.kubeconfig_file()).await?;
    let control_plane = control_plane::ControlPlane::ask(&proxy).await?;
    let past = Past::find(session, scope, args).await?;
    let mut report = Report::of_preview(scope, &past, args.limit);
    let file = make_plan(&past, scope, args, &mut report).await?;
    let mut plan = Plan::open(file.path())?;
    let writer = Writer::new(proxy, past.channel, control_plane, true);
    send(writer, &mut plan, &mut report, manifests.as_ref()).await?;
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
    let writer = Writer::new(proxy, channel, control_plane, false);
    let sent = send(writer, &mut plan, &mut report, None).await;
    session.show(&report)?;
    sent?;
    if report.has_refusals() {
        return Err(coded(1, "some objects were refused, and the others are written"));
    }
    Ok(())
}

/// Sends the plan's open steps by their ranks, and marks those that need no repetition.
async fn send(
    mut writer: Writer,
    plan: &mut Plan,
    report: &mut Report,
    manifests: Option<&Manifests>,
) -> Result<(), CliError> {
    let progress =
        ProgressReporter::begin("send", ProgressUnit::Items("objects"), Some(plan.steps));
    plan.rewind()?;
    let ranks = (0..plan.steps).map(|_| Ok(plan.next()?.step.rank));
    for rank in ranks.collect::<anyhow::Result<BTreeSet<_>>>()? {
        plan.rewind()?;
        for _ in 0..plan.steps {
            let entry = plan.next()?;
            if entry.step.rank != rank {
                continue;
            }
            progress.add(1);
            if entry.is_done {
                continue;
            }
            let Written { mut fate, mut note, objects } = writer.write(&entry.step).await?;
            if fate == Fate::Unchanged || (fate != Fate::Refused && !writer.is_dry) {
                plan.mark_done(&entry)?;
            }
            if let Some(manifests) = manifests {
                if fate == Fate::Unchecked && objects.is_empty() {
                    fate = Fate::Refused;
                    note.push_str("; without a dry run there is no manifest");
                }
                objects.iter().try_for_each(|it| manifests.add(it))?;
            }
            report.add(&entry.step.key, fate, &note);
        }
    }
    progress.finish();
    Ok(())
}
