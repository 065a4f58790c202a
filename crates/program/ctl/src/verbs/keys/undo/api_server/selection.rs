//! Chooses the old objects of a plan.

use std::collections::BTreeSet;

use quorate_cli_common::{
    CliError,
    progress::{ProgressReporter, ProgressUnit},
};
use quorate_etcd_proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue};
use quorate_undo::kubernetes::{Kind, Manifest, Object, Skip};
use tempfile::NamedTempFile;

use super::report::{Fate, Report};
use crate::{
    args::prefix_range,
    verbs::keys::undo::{
        UndoArgs,
        past::Past,
        plan::{Head, PlanWriter, Step},
        scan::{Scan, next_of_both},
        scope::Scope,
    },
};

struct Selection<'a> {
    past: &'a Past,
    scope: &'a Scope,
    plan: PlanWriter,
    report: &'a mut Report,
    /// The prefixes whose deleted keys return too, each with the revision to take them from.
    companions: BTreeSet<(Vec<u8>, i64)>,
}

/// Saves the old objects that differ from the present, and reports those that are left alone.
pub(super) async fn make_plan(
    past: &Past,
    scope: &Scope,
    args: &UndoArgs,
    report: &mut Report,
) -> Result<NamedTempFile, CliError> {
    let head = Head {
        cluster_id: past.header.cluster_id,
        revision: past.header.revision,
        is_for_api_server: true,
        ..Head::default()
    };
    let plan = PlanWriter::create(&args.source.scratch_dir(), &head)?;
    let mut selection = Selection { past, scope, plan, report, companions: BTreeSet::new() };
    let mut old = past.scan(scope.range())?;
    let mut present =
        selection.present(RangeRequest { keys_only: args.only_deleted, ..scope.range() });
    let progress = ProgressReporter::begin("compare", ProgressUnit::Items("keys"), None);
    while let Some((key, then, now)) =
        next_of_both(&mut old, &mut present, args.only_deleted).await?
    {
        progress.add(1);
        if (args.only_deleted && now.is_some()) || !scope.covers(&key, then.as_ref()) {
            continue;
        }
        let Some(mut then) = then else {
            selection.report.add(&key, Fate::Keep, "it was created since; kubectl can delete it");
            continue;
        };
        let is_same = |then: &KeyValue| now.as_ref().is_some_and(|now| now.value == then.value);
        let is_rewound = !is_same(&then) && past.rewinds_objects;
        let before_deletion = if is_rewound { past.rewind(&mut then).await? } else { None };
        if !is_same(&then) {
            selection.add(&then, now.as_ref(), before_deletion.unwrap_or(past.revision))?;
        }
    }
    selection.add_companions().await?;
    progress.finish();
    Ok(selection.plan.finish()?)
}

impl Selection<'_> {
    fn present(&self, range: RangeRequest) -> Scan {
        let range = RangeRequest { revision: self.past.header.revision, ..range };
        Scan::of_present(self.past.channel.clone(), range)
    }

    /// Plans the write of an object as it was at `revision`, unless it is skipped.
    fn add(
        &mut self,
        then: &KeyValue,
        now: Option<&KeyValue>,
        revision: i64,
    ) -> anyhow::Result<()> {
        // Events expire by themselves, and would crowd the other skipped objects out of the list.
        if then.lease != 0 {
            return Ok(());
        }
        if let Some(why) = reason_to_skip(then, now) {
            self.report.add(&then.key, Fate::Skip, why);
            return Ok(());
        }
        // A value that cannot be sent stays in the plan, which may be its last copy.
        let object = Manifest::of(&then.value).ok();
        let companions = object.as_ref().and_then(|it| it.companions(&then.key));
        self.companions.extend(companions.map(|prefix| (prefix, revision)));
        let rank = object.map_or(0, |it| it.rank());
        let step =
            Step { key: then.key.clone(), value: then.value.clone(), rank, ..Step::default() };
        self.plan.add(&step.over(now))
    }

    /// Adds the deleted companions that the undo's own range lacks, and theirs in turn.
    async fn add_companions(&mut self) -> Result<(), CliError> {
        let mut added = BTreeSet::new();
        while !self.companions.is_empty() {
            // The latest version of a key comes first.
            for (prefix, revision) in std::mem::take(&mut self.companions).iter().rev() {
                let (key, range_end) = prefix_range(prefix);
                let range = RangeRequest { key, range_end, ..RangeRequest::default() };
                let mut old = self.past.scan_at(range.clone(), *revision)?;
                let mut present = self.present(RangeRequest { keys_only: true, ..range });
                while let Some((key, then, now)) =
                    next_of_both(&mut old, &mut present, true).await?
                {
                    let (Some(mut then), None) = (then, now) else { continue };
                    let is_in_range = self.scope.has(&key, &then) && self.past.has(&key).await?;
                    if !is_in_range && added.insert(key.to_vec()) {
                        let before_deletion = self.past.rewind(&mut then).await?;
                        self.add(&then, None, before_deletion.unwrap_or(*revision))?;
                    }
                }
            }
        }
        if !added.is_empty() {
            self.report.warn(format!(
                "deleted objects beyond the given range that return too: {}. They are a \
                 definition's objects, or claims that a controller might create anew and empty",
                added.len()
            ));
        }
        Ok(())
    }
}

fn reason_to_skip(then: &KeyValue, now: Option<&KeyValue>) -> Option<&'static str> {
    if Object::of(&then.value).is_none() {
        return Some("it is no object of Kubernetes");
    }
    let versions = [Some(then), now].into_iter().flatten();
    let versions: Vec<_> = versions.filter_map(|it| Manifest::of(&it.value).ok()).collect();
    match versions.iter().find_map(Manifest::skip) {
        Some(Skip::Controlled) => Some("a controller owns it"),
        Some(Skip::Lock) => Some("it is a lock"),
        Some(Skip::RunsOnce) => Some("it would run again; if it should, create it with kubectl"),
        Some(Skip::Token) => Some("a token is bound to its account's UID; request a new one"),
        Some(Skip::Terminating) => Some("its deletion has begun"),
        // An old binding or reclaim policy could get a volume erased.
        None => (now.is_some()
            && versions.iter().any(|it| matches!(it.class(), Kind::Claim | Kind::Volume)))
        .then_some("a claim or a volume that exists is never replaced"),
    }
}
