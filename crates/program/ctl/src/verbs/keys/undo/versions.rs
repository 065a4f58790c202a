//! Finds the steps of a plan after which a custom resource would be stored in a version that its
//! definition lacks. kube-apiserver then fails all lists and watches of that resource.

use std::collections::BTreeMap;

use quorate_cli_common::CliError;
use quorate_undo::kubernetes::Definition;

use super::{
    kubernetes::read,
    plan::{Plan, Step},
};
use crate::{client::channel::Channel, print::shown_text};

/// The definitions that a plan's objects depend on.
#[derive(Debug, Default)]
pub(super) struct DroppedVersions {
    /// By its key, each definition as it will be after the undo; `None` if it is unknown.
    definitions: BTreeMap<Vec<u8>, Option<Definition>>,
    /// The definitions that are not written, each with a version in use that it lacks.
    too_old: BTreeMap<Vec<u8>, String>,
    /// The number of refused steps for each reason.
    reasons: BTreeMap<String, u64>,
}

impl DroppedVersions {
    pub(super) async fn of(channel: &Channel, plan: &mut Plan) -> Result<Self, CliError> {
        let mut this = Self::default();
        let present = async |key: &[u8]| {
            let found = read(channel, key.to_vec()).await?;
            Ok::<_, CliError>(found.and_then(|it| Definition::of(&it.value)))
        };
        plan.rewind()?;
        for _ in 0..plan.steps {
            let entry = plan.next()?;
            let Step { key, value, .. } = entry.step;
            if let Some(old) = Definition::of(&value).filter(|_| !entry.is_done) {
                let now = present(&key).await?;
                let mut in_use = now.iter().flat_map(|it| &it.stored_versions);
                let lacking = in_use.find(|it| !old.versions.contains(it)).cloned();
                this.definitions
                    .insert(key.to_vec(), if lacking.is_some() { now } else { Some(old) });
                this.too_old.extend(lacking.map(|version| (key.to_vec(), version)));
            } else if let Some((key, _)) = Definition::needed_by(&key, &value)
                && !this.definitions.contains_key(&key)
            {
                let now = present(&key).await?;
                this.definitions.insert(key, now);
            }
        }
        plan.rewind()?;
        for _ in 0..plan.steps {
            if let Some(reason) = this.refusal(&plan.next()?.step) {
                *this.reasons.entry(reason).or_default() += 1;
            }
        }
        Ok(this)
    }

    /// The preview's warnings.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        let warning =
            |(why, count)| format!("objects that will be refused: {count}. For each, {why}");
        self.reasons.iter().map(warning)
    }

    /// Why `step` is not written.
    pub(super) fn refusal(&self, step: &Step) -> Option<String> {
        if let Some(version) = self.too_old.get(&step.key.to_vec()) {
            return Some(format!(
                "this definition lacks the version {}, in which objects are stored now: change it \
                 with kubectl instead",
                shown_text(version.as_bytes())
            ));
        }
        let (key, version) = Definition::needed_by(&step.key, &step.value)?;
        let definition = self.definitions.get(&key)?.as_ref()?;
        (!definition.versions.contains(&version)).then(|| {
            format!(
                "it is stored in the version {}, which its definition has dropped: add that version \
                 to the definition, or create the object anew with kubectl",
                shown_text(version.as_bytes())
            )
        })
    }
}
