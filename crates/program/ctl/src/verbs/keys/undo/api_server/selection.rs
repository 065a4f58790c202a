//! Chooses the old objects of a plan.

mod dependents;

use std::collections::{BTreeMap, BTreeSet};

use quorate_cli_common::{
    CliError,
    progress::{ProgressReporter, ProgressUnit},
};
use quorate_etcd_proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue};
use quorate_undo::{
    kubernetes::{Kind, Manifest, Object, Skip},
    schedule::Stage,
};
use tempfile::NamedTempFile;

use super::{
    cluster::Cluster,
    report::{Fate, Report},
};
use crate::{
    args::prefix_range,
    print::shown_text,
    verbs::keys::undo::{
        UndoArgs,
        kubernetes::read,
        past::Past,
        plan::{Head, PlanWriter, Step},
        scan::{Scan, next_of_both},
        scope::Scope,
    },
};

const LOCK: &str = "it is a lock, which its holder takes anew";
const CREATED_ANEW: &str =
    "it was created anew: to change it back, undo this key without --only-deleted";

struct Selection<'a> {
    cluster: &'a mut Cluster,
    past: &'a Past,
    scope: &'a Scope,
    plan: PlanWriter,
    report: &'a mut Report,
    /// The prefixes whose deleted keys return too, each with the revision to take them from.
    companions: BTreeSet<(Vec<u8>, i64)>,
    /// The answers of [`Self::has_newer_keys`].
    newer_keys: BTreeMap<(Vec<u8>, i64), bool>,
    /// The former UIDs of the objects that the plan creates.
    returning: BTreeSet<String>,
    /// The present objects that have owners and no step, each with those owners' UIDs.
    dependents: BTreeMap<Vec<u8>, Vec<String>>,
    /// The keys that were planned along with their Deployments.
    replica_sets: BTreeSet<Vec<u8>>,
    /// The claims of ephemeral volumes, each with its pod's former UID.
    ephemeral_claims: Vec<(String, Step)>,
}

/// Saves the old objects that differ from the present, and reports those that are left alone.
pub(super) async fn make_plan(
    cluster: &mut Cluster,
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
    let mut selection = Selection {
        cluster,
        past,
        scope,
        plan,
        report,
        companions: BTreeSet::new(),
        newer_keys: BTreeMap::new(),
        returning: BTreeSet::new(),
        dependents: BTreeMap::new(),
        replica_sets: BTreeSet::new(),
        ephemeral_claims: Vec::new(),
    };
    let mut old = past.scan(scope.range())?;
    let mut present = selection.present(scope.range());
    let progress = ProgressReporter::begin("compare", ProgressUnit::Items("keys"), None);
    while let Some((key, then, now)) = next_of_both(&mut old, &mut present, false).await? {
        progress.add(1);
        if !scope.covers(&key, then.as_ref()) || selection.replica_sets.contains(&*key) {
            continue;
        }
        selection.note_dependent(now.as_ref());
        if let Some(then) = then {
            selection.compare(then, now, past.revision, args.only_deleted).await?;
        } else if !args.only_deleted {
            selection.report.add(&key, Fate::Keep, "it was created since; kubectl can delete it");
        }
    }
    selection.add_companions().await?;
    selection.add_ephemeral_claims()?;
    selection.add_survivors().await?;
    progress.finish();
    Ok(selection.plan.finish()?)
}

impl Selection<'_> {
    fn present(&self, range: RangeRequest) -> Scan {
        let range = RangeRequest { revision: self.past.header.revision, ..range };
        Scan::of_present(self.past.channel.clone(), range)
    }

    /// Plans what takes a key back to its version `then`, which was current at `revision`.
    async fn compare(
        &mut self,
        then: KeyValue,
        now: Option<KeyValue>,
        revision: i64,
        only_deleted: bool,
    ) -> Result<(), CliError> {
        let is_same = |then: &KeyValue| now.as_ref().is_some_and(|now| now.value == then.value);
        // Events expire by themselves, and would crowd the other skipped objects out of the list.
        if then.lease != 0 || is_same(&then) {
            return Ok(());
        }
        let (then, revision) = self.before_deletion(then, revision).await?;
        if is_same(&then) {
            return Ok(());
        }
        let Ok(object) = Manifest::of(&then.value) else {
            return match now {
                Some(now) if only_deleted => self.compare_unreadable(&then, &now).await,
                now => self.add_unreadable(&then, now.as_ref()).await,
            };
        };
        let Some(now) = now else { return self.add(&then, &object, None, revision).await };
        let readable = self.cluster.readable(&now, self.past.header.revision).await?;
        let present = Manifest::of(&readable.value).ok();
        let is_left_alone = only_deleted || reason_to_skip(&object, true).is_some();
        if let Some(present) = present.as_ref().filter(|_| object.skip().is_none()) {
            let is_newer = present.uid() != object.uid();
            let volume = object.claim_volume();
            let lacks_volume = present.claim_volume() != volume || present.is_pending_claim();
            let has_lost_volume = is_newer && volume.is_some() && lacks_volume;
            // The old object is gone or going. The writer decides on the one that has its name.
            if present.is_terminating() || has_lost_volume {
                return self.add(&then, &object, None, revision).await;
            }
            if is_left_alone && present.is_unfinished_copy_of(&object) {
                return Ok(self.add_link(&then, &now)?);
            }
            let has_other_data =
                is_newer && object.class() == Kind::Passive && present.encode() != object.encode();
            let is_uninstalled =
                present.is_uninstalled_release() && !object.is_uninstalled_release();
            // Both are deletions that have left a key behind.
            if (is_uninstalled && !is_newer)
                || (has_other_data && present.is_placeholder(now.version))
            {
                return self.add(&then, &object, Some(&now), revision).await;
            }
            if only_deleted && has_other_data {
                self.report.add_omission(&then.key, Fate::Keep, CREATED_ANEW);
            }
        }
        if only_deleted && present.is_none() {
            return self.compare_unreadable(&then, &now).await;
        }
        if only_deleted {
            return Ok(());
        }
        if let Some(why) = present.and_then(|it| reason_to_skip(&it, true)) {
            self.report.add(&then.key, Fate::Skip, why);
            return Ok(());
        }
        self.add(&then, &object, Some(&now), revision).await
    }

    /// Decides on a key that exists, for `--only-deleted`, if one of its values cannot be read.
    async fn compare_unreadable(
        &mut self,
        then: &KeyValue,
        now: &KeyValue,
    ) -> Result<(), CliError> {
        if self.cluster.path_of(&then.key).await?.is_none_or(|it| it.starts_with("leases/")) {
            return Ok(());
        }
        if now.create_revision != then.create_revision {
            self.report.add_omission(&then.key, Fate::Keep, CREATED_ANEW);
            return Ok(());
        }
        let readable = self.cluster.readable(now, self.past.header.revision).await?;
        if Manifest::of(&readable.value).is_ok_and(|it| it.is_uninstalled_release()) {
            self.add_unreadable(then, Some(now)).await?;
        }
        Ok(())
    }

    /// The last version before its deletion began, made readable, and a revision that had it.
    async fn before_deletion(
        &mut self,
        mut pair: KeyValue,
        mut revision: i64,
    ) -> Result<(KeyValue, i64), CliError> {
        loop {
            let readable = self.cluster.readable(&pair, revision).await?;
            let Some(object) =
                Manifest::of(&readable.value).ok().filter(Manifest::is_being_deleted)
            else {
                return Ok((readable, revision));
            };
            let earlier = self.past.version_before(&pair).await?;
            let Some(earlier) = earlier.filter(|_| self.past.rewinds_objects) else {
                if !object.is_terminating() {
                    self.report.warn(format!(
                        "Helm was uninstalling the release {} then, and will not upgrade it: give \
                         --to a revision before {}",
                        shown_text(object.name().as_bytes()),
                        pair.mod_revision
                    ));
                }
                return Ok((readable, revision));
            };
            revision = pair.mod_revision - 1;
            pair = earlier;
        }
    }

    /// Plans the write of an object as it was at `revision`, unless it is skipped.
    async fn add(
        &mut self,
        then: &KeyValue,
        object: &Manifest,
        now: Option<&KeyValue>,
        revision: i64,
    ) -> Result<(), CliError> {
        if let Some(why) = reason_to_skip(object, now.is_some()) {
            if now.is_some() || object.skip() == Some(Skip::Derived) {
                self.report.add(&then.key, Fate::Skip, why);
            } else {
                self.report.add_omission(&then.key, Fate::Skip, why);
            }
            return Ok(());
        }
        if self.defers(then, object) {
            return Ok(());
        }
        if now.is_none() {
            self.add_replica_sets(&then.key, object, revision).await?;
        }
        let mut step = step_of(then).over(now);
        if let Some(prefix) = object.companions(&then.key) {
            if object.stage() == Stage::CustomResources {
                step.has_newer_claims = self.has_newer_keys(prefix.clone(), revision).await?;
            }
            self.companions.insert((prefix, revision));
        }
        self.returning.extend(now.is_none().then(|| object.uid().to_owned()));
        self.dependents.remove(&*then.key);
        Ok(self.plan.add(&step)?)
    }

    /// Whether a key with `prefix` exists that did not at `revision`.
    async fn has_newer_keys(&mut self, prefix: Vec<u8>, revision: i64) -> Result<bool, CliError> {
        let (key, range_end) = prefix_range(&prefix);
        let asked = (prefix, revision);
        if let Some(known) = self.newer_keys.get(&asked) {
            return Ok(*known);
        }
        let range = RangeRequest { key, range_end, keys_only: true, ..RangeRequest::default() };
        let mut old = self.past.scan_at(range.clone(), revision)?;
        let mut present = self.present(range);
        let mut is_found = false;
        while let Some((_, then, _)) = next_of_both(&mut old, &mut present, false).await? {
            is_found |= then.is_none();
        }
        self.newer_keys.insert(asked, is_found);
        Ok(is_found)
    }

    /// A value that cannot be sent stays in the plan, which may be its last copy.
    async fn add_unreadable(
        &mut self,
        then: &KeyValue,
        now: Option<&KeyValue>,
    ) -> Result<(), CliError> {
        match self.cluster.path_of(&then.key).await? {
            Some(path) if path.starts_with("leases/") => {
                self.report.add(&then.key, Fate::Skip, LOCK);
            }
            None if Object::of(&then.value).is_none() => {
                let why = "it is no key of Kubernetes: undo it without --kubeconfig";
                self.report.add(&then.key, Fate::Skip, why);
            }
            Some(_) | None => self.plan.add(&step_of(then).over(now))?,
        }
        Ok(())
    }

    /// Plans to give the object `now` the owners and the field managers of `former`.
    fn add_link(&mut self, former: &KeyValue, now: &KeyValue) -> anyhow::Result<()> {
        self.dependents.remove(&*now.key);
        // Release 0.5.0 takes it for a replacement, which must not pass its comparison.
        self.plan.add(&Step { is_link_only: true, mod_revision: 1, ..step_of(former) })
    }

    fn note_dependent(&mut self, now: Option<&KeyValue>) {
        let Some(now) = now else { return };
        let Ok(object) = Manifest::of(&now.value) else { return };
        if !object.owners().is_empty() && !object.is_terminating() {
            let owners = object.owners().iter().map(|it| it.uid.clone());
            self.dependents.insert(now.key.to_vec(), owners.collect());
        }
    }

    /// Adds the objects that still name a returning owner, whose old UID would get them deleted.
    async fn add_survivors(&mut self) -> Result<(), CliError> {
        for (key, owners) in std::mem::take(&mut self.dependents) {
            if owners.iter().any(|it| self.returning.contains(it))
                && let Some(now) = read(&self.past.channel, key).await?
            {
                self.add_link(&now, &now)?;
            }
        }
        Ok(())
    }

    /// Adds the deleted companions that the undo's own range lacks, and theirs in turn.
    async fn add_companions(&mut self) -> Result<(), CliError> {
        let mut seen = BTreeSet::new();
        let mut added = 0;
        while !self.companions.is_empty() {
            // The latest version of a key comes first.
            for (prefix, revision) in std::mem::take(&mut self.companions).iter().rev() {
                let (key, range_end) = prefix_range(prefix);
                let range = RangeRequest { key, range_end, ..RangeRequest::default() };
                let mut old = self.past.scan_at(range.clone(), *revision)?;
                let mut present = self.present(range);
                while let Some((key, then, now)) =
                    next_of_both(&mut old, &mut present, true).await?
                {
                    let Some(then) = then else { continue };
                    let is_in_range = self.scope.has(&key, &then) && self.past.has(&key).await?;
                    if !is_in_range && seen.insert(key.to_vec()) {
                        added += u64::from(now.is_none());
                        self.note_dependent(now.as_ref());
                        self.compare(then, now, *revision, true).await?;
                    }
                }
            }
        }
        if added > 0 {
            self.report.warn(format!(
                "deleted objects beyond the given range that return too: {added}. They are a \
                 definition's objects, or claims that a controller might create anew and empty"
            ));
        }
        Ok(())
    }
}

fn step_of(then: &KeyValue) -> Step {
    Step { key: then.key.clone(), value: then.value.clone(), ..Step::default() }
}

/// Why an object is not written, with the way out. `exists` tells whether its key does now.
pub(super) fn reason_to_skip(object: &Manifest, exists: bool) -> Option<&'static str> {
    match object.skip() {
        Some(Skip::Derived) => Some("a controller derives it"),
        Some(Skip::Lock) => Some(LOCK),
        Some(Skip::RunsOnce) => {
            Some("it would run again; to keep its status, undo this key without --kubeconfig")
        }
        Some(Skip::Token) => Some("a token is bound to its account's UID; request a new one"),
        Some(Skip::Terminating) => {
            Some("its deletion had begun; undo this key to an earlier revision")
        }
        // An old binding or reclaim policy could get a volume erased.
        None => (exists && matches!(object.class(), Kind::Claim | Kind::Volume))
            .then_some("a claim or a volume that exists is never replaced"),
    }
}
