//! An undo that kube-apiserver checks and writes.
//!
//! The old objects come from the store's history or a backup, and go into a plan. The [`writer`]
//! sends the plan through [`kubectl`]: as dry runs for the preview, and for real once it is
//! confirmed. Validation, admission, allocation and storage versions are kube-apiserver's matter.
//!
//! Left out: deletions. An object that was created since stays.

mod control_plane;
mod kubectl;
mod report;
mod resources;
mod volumes;
mod writer;

use std::{io::Write as _, path::Path};

use anyhow::Context;
use quorate_cli_common::{
    CliError,
    progress::{ProgressReporter, ProgressUnit},
};
use quorate_etcd_proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue};
use quorate_sorted::SortedSet;
use quorate_undo::kubernetes::{Kind, Manifest, Object, Skip};
use tempfile::NamedTempFile;

use self::{
    kubectl::Proxy,
    report::{Fate, Report},
    writer::{Writer, Written},
};
use super::{
    UndoArgs,
    past::Past,
    plan::{Head, Plan, PlanWriter, Step},
    scan::{Scan, next_of_both},
    scope::Scope,
};
use crate::{args::coded, backup_file, client::session::Session, verbs::keys::command::flag};

/// Returns what would be written, and its plan unless that is empty or manifests are saved.
pub(super) async fn preview(
    session: &Session,
    scope: &Scope,
    args: &UndoArgs,
) -> Result<(Report, Option<NamedTempFile>), CliError> {
    // A wrong kubeconfig or file name must not wait for a long restore.
    let mut manifests = args.manifests.as_deref().map(manifests_draft).transpose()?;
    let proxy = Proxy::start(args.kubeconfig_file()).await?;
    let control_plane = control_plane::ControlPlane::ask(&proxy).await?;
    let past = Past::find(session, scope, args).await?;
    let mut report = Report::of_preview(scope, &past, args.limit);
    let file = make_plan(&past, scope, args, &mut report).await?;
    let mut plan = Plan::open(file.path())?;
    let writer = Writer::new(proxy, past.channel, control_plane, true);
    send(writer, &mut plan, &mut report, manifests.as_mut()).await?;
    if let Some((draft, path)) = manifests.zip(args.manifests.as_deref()) {
        let saved = draft.persist_noclobber(path).map_err(|error| error.error);
        saved.and_then(|it| it.sync_all()).with_context(|| format!("write {}", path.display()))?;
        let mut words = vec!["kubectl".to_owned()];
        let name = |name, it: &Path| flag(name, it.as_os_str().as_encoded_bytes());
        words.extend(args.kubeconfig_file().map(|it| name("kubeconfig", it)));
        report.offer_manifests(format!("{} apply {}", words.join(" "), name("filename", path)));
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

/// Only its owner can read it, since it may hold Secrets.
fn manifests_draft(path: &Path) -> Result<NamedTempFile, CliError> {
    if path.symlink_metadata().is_ok() {
        return Err(coded(1, format!("{} exists: give --manifests a new file", path.display())));
    }
    let draft = NamedTempFile::with_prefix_in(".quorate-", backup_file::directory_of(path));
    Ok(draft.with_context(|| format!("make a file beside {}", path.display()))?)
}

/// Saves the old objects that differ from the present, and reports those that are left alone.
async fn make_plan(
    past: &Past,
    scope: &Scope,
    args: &UndoArgs,
    report: &mut Report,
) -> Result<NamedTempFile, CliError> {
    let Past { channel, header, .. } = past;
    let mut old = past.scan(scope.range())?;
    let range =
        RangeRequest { revision: header.revision, keys_only: args.only_deleted, ..scope.range() };
    let mut present = Scan::of_present(channel.clone(), range);
    let head = Head {
        cluster_id: header.cluster_id,
        revision: header.revision,
        is_for_api_server: true,
        ..Head::default()
    };
    let mut plan = PlanWriter::create(&args.source.scratch_dir(), &head)?;
    let progress = ProgressReporter::begin("compare", ProgressUnit::Items("keys"), None);
    while let Some((key, then, now)) =
        next_of_both(&mut old, &mut present, args.only_deleted).await?
    {
        progress.add(1);
        if (args.only_deleted && now.is_some()) || !scope.covers(&key, then.as_ref()) {
            continue;
        }
        let Some(mut then) = then else {
            report.add(&key, Fate::Keep, "it was created since; kubectl can delete it");
            continue;
        };
        let is_same = |then: &KeyValue| now.as_ref().is_some_and(|now| now.value == then.value);
        if !is_same(&then) && past.rewinds_objects {
            past.rewind(&mut then).await?;
        }
        if is_same(&then) {
            continue;
        }
        if let Some(why) = reason_to_skip(&then, now.as_ref()) {
            report.add(&key, Fate::Skip, why);
            continue;
        }
        // A value that cannot be sent stays in the plan, which may be its last copy.
        let rank = Manifest::of(&then.value).map_or(0, |it| it.rank());
        plan.add(&Step { key, value: then.value, rank, ..Step::default() }.over(now.as_ref()))?;
    }
    progress.finish();
    Ok(plan.finish()?)
}

fn reason_to_skip(then: &KeyValue, now: Option<&KeyValue>) -> Option<&'static str> {
    if Object::of(&then.value).is_none() {
        return Some("it is no object of Kubernetes");
    }
    if then.lease != 0 {
        return Some("it expires by itself");
    }
    let versions = [Some(then), now].into_iter().flatten();
    let versions: Vec<_> = versions.filter_map(|it| Manifest::of(&it.value).ok()).collect();
    match versions.iter().find_map(Manifest::skip) {
        Some(Skip::Controlled) => Some("a controller owns it"),
        Some(Skip::Lock) => Some("it is a lock"),
        Some(Skip::Terminating) => Some("its deletion has begun"),
        // An old binding or reclaim policy could get a volume erased.
        None => (now.is_some()
            && versions.iter().any(|it| matches!(it.class(), Kind::Claim | Kind::Volume)))
        .then_some("a claim or a volume that exists is never replaced"),
    }
}

/// Sends the plan's open steps by their ranks, and marks those that need no repetition.
async fn send(
    mut writer: Writer,
    plan: &mut Plan,
    report: &mut Report,
    mut manifests: Option<&mut NamedTempFile>,
) -> Result<(), CliError> {
    let progress =
        ProgressReporter::begin("send", ProgressUnit::Items("objects"), Some(plan.steps));
    plan.rewind()?;
    let ranks = (0..plan.steps).map(|_| Ok(plan.next()?.step.rank));
    for rank in ranks.collect::<anyhow::Result<SortedSet<_>>>()? {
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
            if let Some(file) = &mut manifests {
                if fate == Fate::Unchecked && objects.is_empty() {
                    fate = Fate::Refused;
                    note.push_str("; without a dry run there is no manifest");
                }
                for object in objects {
                    writeln!(file, "---\n{object:#}").context("write the manifests")?;
                }
            }
            report.add(&entry.step.key, fate, &note);
        }
    }
    progress.finish();
    Ok(())
}
