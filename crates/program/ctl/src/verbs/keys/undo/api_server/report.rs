//! Shows what an undo through kube-apiserver would write, or has written.

use std::{collections::BTreeMap, path::Path};

use bytes::Bytes;
use quorate_sorted::SharedSort;
use quorate_undo::tally::{RIGHTS, RIGHTS_RETURN, gives_rights};
use serde::{Serialize, Serializer};

use crate::{
    print::{Answer, Lines, Table, shown_text},
    verbs::keys::undo::{
        OFFER, Offer,
        difference::{UNDO_LISTED_KEYS_MAX, base64},
        past::Past,
        scope::Scope,
    },
};

/// What becomes of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Fate {
    BringBack,
    ChangeBack,
    /// It is written, but kube-apiserver stores other content than it had.
    Altered,
    /// No dry run is possible before other objects are back.
    Unchecked,
    /// It waits for an object that is refused.
    Held,
    Refused,
    /// Kubernetes manages it.
    Skip,
    /// It did not exist then.
    Keep,
    /// Writing it would change nothing.
    Unchanged,
}

impl Fate {
    /// Its name in a list, in the format `fields`, and in the counts of a preview and of a write.
    fn names(self) -> [&'static str; 4] {
        match self {
            Self::BringBack => ["bring back", "BringBack", "Bring back", "Brought back"],
            Self::ChangeBack => ["change back", "ChangeBack", "Change back", "Changed back"],
            Self::Altered => ["ALTERED", "Altered", "Altered", "Altered"],
            Self::Unchecked => ["try later", "Unchecked", "Not checked yet", "Not checked"],
            Self::Held => ["held back", "Held", "Held back", "Held back"],
            Self::Refused => ["REFUSED", "Refused", "Refused", "Refused"],
            Self::Skip => ["skip", "Skip", "Skip", "Skipped"],
            Self::Keep => ["keep", "Keep", "Keep", "Kept"],
            Self::Unchanged => ["same", "Unchanged", "As they were", "Already as they were"],
        }
    }
}

#[derive(Debug, Serialize)]
struct ListedObject {
    action: Fate,
    #[serde(serialize_with = "base64")]
    key: Bytes,
    note: String,
}

/// The number of objects with each fate, and the first ones.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Report {
    /// The first line of a preview; `None` after a write.
    #[serde(skip)]
    title: Option<String>,
    #[serde(skip)]
    nothing: &'static str,
    #[serde(skip)]
    listed_max: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    to_revision: Option<i64>,
    #[serde(flatten, serialize_with = "as_map")]
    counts: BTreeMap<Fate, u64>,
    /// The listed objects by their fate and their limit.
    #[serde(skip)]
    listed: BTreeMap<(Fate, u64), u64>,
    /// The objects of a plan that give rights.
    #[serde(skip)]
    rights: u64,
    keys: Vec<ListedObject>,
    warnings: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    plan: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<String>,
}

fn as_map<S: Serializer>(counts: &BTreeMap<Fate, u64>, out: S) -> Result<S::Ok, S::Error> {
    out.collect_map(counts.iter())
}

impl Report {
    pub(super) fn of_preview(scope: &Scope, past: &Past, listed_max: u32) -> Self {
        let title = format!("Undo {} through kube-apiserver {}", scope.title(), past.span());
        Self {
            title: Some(title),
            nothing: scope.nothing_to_undo(),
            listed_max: listed_max.into(),
            to_revision: Some(past.revision),
            warnings: past.warnings.clone(),
            ..Self::default()
        }
    }

    /// It lists only the objects that have a note.
    pub(super) fn of_writes() -> Self {
        Self {
            nothing: "Nothing was written.",
            listed_max: UNDO_LISTED_KEYS_MAX.into(),
            ..Self::default()
        }
    }

    pub(super) fn add(&mut self, key: &[u8], fate: Fate, note: &str) {
        let is_plain = fate == Fate::Unchanged || self.title.is_none();
        let returns_rights = self.title.is_some() && fate <= Fate::Refused && gives_rights(key);
        self.rights += u64::from(returns_rights);
        let listed_max = match fate {
            Fate::Refused | Fate::Altered => UNDO_LISTED_KEYS_MAX.into(),
            _ if returns_rights => UNDO_LISTED_KEYS_MAX.into(),
            _ if is_plain && note.is_empty() => 0,
            Fate::BringBack
            | Fate::ChangeBack
            | Fate::Unchecked
            | Fate::Held
            | Fate::Skip
            | Fate::Keep
            | Fate::Unchanged => self.listed_max,
        };
        self.list(key, fate, note, listed_max);
    }

    /// Adds an object that stays away although no controller derives it. Other objects of its fate
    /// do not crowd it out of the list.
    pub(super) fn add_omission(&mut self, key: &[u8], fate: Fate, note: &str) {
        self.nothing = "This undo writes nothing. The notes say what is not back.";
        self.list(key, fate, note, UNDO_LISTED_KEYS_MAX.into());
    }

    fn list(&mut self, key: &[u8], fate: Fate, note: &str, listed_max: u64) {
        *self.counts.entry(fate).or_default() += 1;
        let listed = self.listed.entry((fate, listed_max)).or_default();
        if *listed < listed_max {
            *listed += 1;
            let key = Bytes::copy_from_slice(key);
            self.keys.push(ListedObject { action: fate, key, note: note.to_owned() });
        }
    }

    pub(super) fn warn(&mut self, warning: String) {
        self.warnings.push(warning);
    }

    /// Call it after the last object.
    pub(super) fn warn_of_rights(&mut self) {
        if self.rights > 0 {
            self.warn(format!("{RIGHTS}, listed above: {}. {RIGHTS_RETURN}", self.rights));
        }
    }

    /// Whether anything is left to write. What is refused now may be accepted later.
    pub(super) fn has_steps(&self) -> bool {
        self.counts.keys().any(|fate| *fate <= Fate::Refused)
    }

    pub(super) fn is_incomplete(&self) -> bool {
        [Fate::Refused, Fate::Held, Fate::Altered].iter().any(|it| self.counts.contains_key(it))
    }

    /// Adds the commands that write the saved manifests.
    pub(super) fn offer_manifests(&mut self, commands: &[String]) {
        self.command = (!commands.is_empty()).then(|| commands.join("\n  "));
    }
}

impl Offer for Report {
    fn offer(&mut self, plan: &Path, command: String) {
        self.plan = Some(plan.display().to_string());
        self.command = Some(command);
    }
}

impl Answer for Report {
    fn simple(&self, out: &mut Lines) {
        self.title.iter().for_each(|title| out.line(title));
        if !self.keys.is_empty() {
            let mut keys: Vec<_> = self.keys.iter().collect();
            keys.shared_sort_by_key(|it| it.action);
            let row = |it: &ListedObject| {
                let [label, ..] = it.action.names();
                let note = it.note.replace(quorate_cli_common::go::is_invisible, " ");
                vec![label.to_owned(), shown_text(&it.key), note]
            };
            let table = Table::new(&["ACTION", "KEY", "NOTE"], keys.into_iter().map(row));
            table.plain().into_iter().for_each(|line| out.line(line.trim_end()));
        }
        for (fate, count) in &self.counts {
            let [_, _, planned, done] = fate.names();
            out.line(format_args!(
                "{}: {count}",
                if self.title.is_some() { planned } else { done }
            ));
        }
        if self.counts.keys().all(|fate| *fate > Fate::Refused) {
            out.line(self.nothing);
        }
        for warning in &self.warnings {
            out.line(format_args!("Warning: {warning}"));
        }
        if let Some(command) = &self.command {
            let saved = "Nothing was written. The manifests are saved, with any Secrets in plain \
                         text. To write them, run";
            out.line(format_args!(
                "{}\n  {command}",
                if self.plan.is_some() { OFFER } else { saved }
            ));
        }
    }

    fn fields(&self, out: &mut Lines) {
        self.to_revision.iter().for_each(|revision| out.field("ToRevision", revision));
        for (fate, count) in &self.counts {
            let [_, name, ..] = fate.names();
            out.field(name, count);
        }
        for listed in &self.keys {
            let [label, ..] = listed.action.names();
            out.quoted("Key", &listed.key);
            out.quoted("Action", label.as_bytes());
            out.quoted("Note", listed.note.as_bytes());
        }
        out.names("Warnings", &self.warnings);
        self.plan.iter().for_each(|plan| out.quoted("Plan", plan.as_bytes()));
    }

    fn json(&self) -> impl Serialize {
        self
    }
}
