//! Shows what an undo would write.

use std::path::Path;

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use quorate_etcd_proto::{etcdserverpb::ResponseHeader, mvccpb::KeyValue};
use quorate_sorted::SharedSort;
use quorate_undo::{
    rules::{Action, Compared},
    tally::{Count, Tally},
};
use serde::{Serialize, Serializer};

use super::{OFFER, Offer, past::Past, scope::Scope};
use crate::print::{Answer, Lines, Table, json, shown_text, units::size};

/// The most keys that are listed for one action.
pub(super) const UNDO_LISTED_KEYS_MAX: u32 = 10_000;

/// The counts of all keys that differ, and the first ones of each action.
#[derive(Debug, Default, Serialize)]
pub(super) struct Difference {
    #[serde(skip)]
    header: ResponseHeader,
    #[serde(skip)]
    title: String,
    #[serde(skip)]
    nothing: &'static str,
    #[serde(skip)]
    listed_max: u64,
    #[serde(skip)]
    unlisted: u64,
    #[serde(serialize_with = "base64")]
    prefix: Bytes,
    to_revision: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    backup: Option<String>,
    #[serde(flatten)]
    pub(super) tally: Tally,
    keys: Vec<ListedKey>,
    warnings: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    plan: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<String>,
}

#[derive(Debug, Serialize)]
struct ListedKey {
    action: Action,
    #[serde(serialize_with = "base64")]
    key: Bytes,
    now: Option<Version>,
    then: Option<Version>,
    is_lease_gone: bool,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct Version {
    mod_revision: i64,
    value_bytes: usize,
    lease: i64,
}

/// Writes a byte string as etcdctl's JSON has it.
pub(super) fn base64<S: Serializer>(bytes: &Bytes, out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(&BASE64_STANDARD.encode(bytes))
}

impl Difference {
    pub(super) fn new(scope: &Scope, past: &Past, listed_max: u32) -> Self {
        Self {
            header: past.header,
            title: format!("Undo {} {}", scope.title(), past.span()),
            nothing: scope.nothing_to_undo(),
            listed_max: listed_max.into(),
            prefix: scope.prefix(),
            to_revision: past.revision,
            backup: past.backup.as_ref().map(|it| it.keys.name.clone()),
            warnings: past.warnings.clone(),
            ..Self::default()
        }
    }

    pub(super) fn add(
        &mut self,
        compared: &Compared<'_>,
        action: Action,
        then: Option<&KeyValue>,
        now: Option<&KeyValue>,
    ) {
        if self.tally.add(compared, action) > self.listed_max {
            self.unlisted += 1;
            return;
        }
        let version = |it: &KeyValue| Version {
            mod_revision: it.mod_revision,
            value_bytes: it.value.len(),
            lease: it.lease,
        };
        self.keys.push(ListedKey {
            action,
            // A slice would keep its whole page in memory.
            key: Bytes::copy_from_slice(compared.key),
            now: now.map(version),
            then: then.map(version),
            is_lease_gone: compared.is_lease_gone,
        });
    }

    /// Sorts the list, and adds the warnings.
    pub(super) fn finish(&mut self, warnings: Vec<String>) {
        self.keys.shared_sort_by_key(|it| it.action);
        self.warnings.extend(self.tally.warnings().into_iter().chain(warnings));
    }
}

impl Offer for Difference {
    fn offer(&mut self, plan: &Path, command: String) {
        self.plan = Some(plan.display().to_string());
        self.command = Some(command);
    }
}

impl ListedKey {
    fn row(&self) -> Vec<String> {
        let version = |it: Option<Version>| match it {
            Some(it) => format!("{} at {}", size(it.value_bytes as u64), it.mod_revision),
            None => "absent".to_owned(),
        };
        let lease = match self.then.map_or(0, |it| it.lease) {
            0 => "-".to_owned(),
            id => format!("{id:016x} ({})", if self.is_lease_gone { "gone" } else { "alive" }),
        };
        let is_leased = self.now.is_some_and(|it| it.lease != 0);
        let now = version(self.now) + if is_leased { " (leased)" } else { "" };
        vec![self.action.label().to_owned(), now, version(self.then), lease, shown_text(&self.key)]
    }
}

impl Answer for Difference {
    fn simple(&self, out: &mut Lines) {
        out.line(&self.title);
        if !self.keys.is_empty() {
            let head = ["ACTION", "NOW", "THEN", "LEASE THEN", "KEY"];
            let table = Table::new(&head, self.keys.iter().map(ListedKey::row));
            table.plain().into_iter().for_each(|line| out.line(line));
        }
        let unlisted = self.unlisted;
        if unlisted > 0 {
            out.line(format_args!("Not listed: {unlisted}; --limit lists more"));
        }
        for Count { text, hint, .. } in self.tally.counts().into_iter().filter(|it| it.keys > 0) {
            out.line(if hint.is_empty() { text } else { format!("{text}; {hint}") });
        }
        if self.keys.is_empty() && unlisted == 0 {
            out.line(self.nothing);
        }
        for warning in &self.warnings {
            out.line(format_args!("Warning: {warning}"));
        }
        if let Some(command) = &self.command {
            out.line(format_args!("{OFFER}\n  {command}"));
        }
    }

    fn fields(&self, out: &mut Lines) {
        out.header(Some(&self.header));
        out.field("ToRevision", self.to_revision);
        for count in self.tally.counts() {
            out.field(count.name, count.keys);
        }
        for listed in &self.keys {
            out.quoted("Key", &listed.key);
            out.quoted("Action", listed.action.label().as_bytes());
        }
        out.names("Warnings", &self.warnings);
        if let Some(plan) = &self.plan {
            out.quoted("Plan", plan.as_bytes());
        }
    }

    fn json(&self) -> impl Serialize {
        json::with_header(Some(&self.header), self)
    }
}
