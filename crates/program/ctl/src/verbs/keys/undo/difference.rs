//! Compares the past with the present, key by key, and shows what an undo would write.

use std::{cmp::Ordering, path::Path};

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use quorate_cli_common::{
    CliError,
    progress::{ProgressReporter, ProgressUnit},
};
use quorate_etcd_proto::{
    etcdserverpb::{LeaseTimeToLiveRequest, RangeRequest, ResponseHeader},
    mvccpb::KeyValue,
};
use quorate_sorted::{SharedSort, SortedMap};
use serde::{Serialize, Serializer};
use tempfile::NamedTempFile;

use super::{
    UndoArgs,
    past::Past,
    plan::{Head, PlanWriter, Step},
    scan::Scan,
};
use crate::{
    args::prefix_range,
    backup_source::Reach,
    client::{channel::Channel, session::Session},
    print::{Answer, Lines, Table, json, shown_text, units::size},
};

/// The most keys that are listed for one action.
pub(super) const UNDO_LISTED_KEYS_MAX: u32 = 10_000;
/// The leases whose state is remembered. Beyond that, all are forgotten.
const KNOWN_LEASES_MAX: usize = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    BringBack,
    ChangeBack,
    Delete,
    LeaveOut,
}

/// The counts of all keys that differ, and the first ones of each action.
#[derive(Debug, Default, Serialize)]
pub(super) struct Difference {
    #[serde(skip)]
    header: ResponseHeader,
    #[serde(serialize_with = "base64")]
    prefix: Bytes,
    to_revision: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    backup: Option<String>,
    bring_back: u64,
    change_back: u64,
    delete: u64,
    leave_out: u64,
    /// Of the keys that are written, those that get their lease again.
    with_lease: u64,
    /// And those that had one, and get none.
    without_lease: u64,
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

/// Returns the difference and its plan. It holds one page of each side, and the listed keys.
pub(super) async fn find(
    session: &Session,
    prefix: Bytes,
    args: &UndoArgs,
) -> Result<(Difference, NamedTempFile), CliError> {
    let (key, range_end) = prefix_range(&prefix);
    let range = RangeRequest { key, range_end, ..RangeRequest::default() };
    let probe = RangeRequest { limit: 1, keys_only: true, ..range.clone() };
    if args.source.from.is_some() {
        // A wrong endpoint or a missing permission must not wait for a long restore.
        session.unary(&probe).await?;
    }
    let backup = args.source.open(Reach::State(args.to)).await?;
    let channel = session.connect().await?;
    let header = channel.unary(&probe).await?.header.unwrap_or_default();
    let Past { scan: mut past, revision: to_revision, warnings } = match &backup {
        Some(backup) => Past::in_backup(&channel, range.clone(), args.to, &header, backup).await?,
        None => Past::in_cluster(&channel, range.clone(), args.to, &header).await?,
    };
    let range = RangeRequest { revision: header.revision, keys_only: args.only_deleted, ..range };
    let mut present = Scan::of_present(channel.clone(), range);
    let head = Head {
        cluster_id: header.cluster_id,
        revision: header.revision,
        endpoints: session.endpoints(),
    };
    let mut plan = PlanWriter::create(&args.source.scratch_dir(), &head)?;
    let name = backup.as_ref().map(|it| it.keys.name.clone());
    let mut difference =
        Difference { header, prefix, to_revision, backup: name, warnings, ..<_>::default() };
    let mut leases = Leases { channel, are_gone: SortedMap::new() };
    let progress = ProgressReporter::begin("compare", ProgressUnit::Items("keys"), None);
    loop {
        let order = match (past.peek().await?, present.peek().await?) {
            (Some(then), Some(now)) => then.cmp(now),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) if !args.only_deleted => Ordering::Greater,
            (None, _) => break,
        };
        let then = if order.is_le() { past.take() } else { None };
        let now = if order.is_ge() { present.take() } else { None };
        progress.add(1);
        if args.only_deleted && now.is_some() {
            continue;
        }
        if let Some(step) = leases.step(then.as_ref(), now.as_ref()).await? {
            plan.add(&step)?;
            difference.add(&step, then.as_ref(), now.as_ref(), args);
        }
    }
    progress.finish();
    difference.keys.shared_sort_by_key(|it| it.action);
    Ok((difference, plan.finish()?))
}

struct Leases {
    channel: Channel,
    are_gone: SortedMap<i64, bool>,
}

impl Leases {
    /// The step from `now` back to `then`, if they differ.
    async fn step(
        &mut self,
        then: Option<&KeyValue>,
        now: Option<&KeyValue>,
    ) -> Result<Option<Step>, CliError> {
        let mod_revision = now.map_or(0, |it| it.mod_revision);
        let Some(KeyValue { key, value, lease, .. }) = then.cloned() else {
            let key = now.map(|it| it.key.clone());
            return Ok(key.map(|key| Step {
                key,
                mod_revision,
                is_deletion: true,
                ..<_>::default()
            }));
        };
        let same_value = now.filter(|it| it.value == value);
        if same_value.is_some_and(|it| it.lease == lease) {
            return Ok(None);
        }
        let is_lease_gone = lease != 0 && self.is_gone(lease).await?;
        // A key that differs only in a lease that it cannot get back keeps its new one.
        let differs = !(is_lease_gone && same_value.is_some());
        Ok(differs.then_some(Step {
            key,
            mod_revision,
            is_deletion: false,
            value,
            lease,
            is_lease_gone,
        }))
    }

    async fn is_gone(&mut self, id: i64) -> Result<bool, CliError> {
        if let Some(is_gone) = self.are_gone.get(&id) {
            return Ok(*is_gone);
        }
        let is_gone =
            self.channel.unary(&LeaseTimeToLiveRequest { id, keys: false }).await?.ttl < 0;
        remember(&mut self.are_gone, id, is_gone);
        Ok(is_gone)
    }
}

fn remember(are_gone: &mut SortedMap<i64, bool>, id: i64, is_gone: bool) {
    if are_gone.len() >= KNOWN_LEASES_MAX {
        are_gone.clear();
    }
    are_gone.insert(id, is_gone);
}

impl Difference {
    pub(super) fn is_empty(&self) -> bool {
        self.total() == 0
    }

    /// Adds the way to write it later.
    pub(super) fn offer(&mut self, plan: &Path, command: String) {
        self.plan = Some(plan.display().to_string());
        self.command = Some(command);
    }

    fn total(&self) -> u64 {
        self.bring_back + self.change_back + self.delete + self.leave_out
    }

    fn add(
        &mut self,
        step: &Step,
        then: Option<&KeyValue>,
        now: Option<&KeyValue>,
        args: &UndoArgs,
    ) {
        let (action, count) = if step.is_deletion {
            (Action::Delete, &mut self.delete)
        } else if step.is_lease_gone && !args.without_lease {
            (Action::LeaveOut, &mut self.leave_out)
        } else if now.is_none() {
            (Action::BringBack, &mut self.bring_back)
        } else {
            (Action::ChangeBack, &mut self.change_back)
        };
        *count += 1;
        self.with_lease += u64::from(step.lease != 0 && !step.is_lease_gone);
        self.without_lease += u64::from(step.is_lease_gone && args.without_lease);
        if *count <= u64::from(args.limit) {
            let version = |it: &KeyValue| Version {
                mod_revision: it.mod_revision,
                value_bytes: it.value.len(),
                lease: it.lease,
            };
            self.keys.push(ListedKey {
                action,
                // A slice would keep its whole page in memory.
                key: Bytes::copy_from_slice(&step.key),
                now: now.map(version),
                then: then.map(version),
                is_lease_gone: step.is_lease_gone,
            });
        }
    }

    /// Each count with its line's two ends.
    fn counts(&self) -> [(&'static str, u64, &'static str); 6] {
        [
            ("Bring back", self.bring_back, ""),
            ("Change back", self.change_back, ""),
            ("DELETE", self.delete, ", which did not exist then; --only-deleted keeps them"),
            ("Leave out", self.leave_out, ", whose lease is gone; --without-lease writes them"),
            ("With their lease", self.with_lease, ", which expire with it"),
            ("Without their lease", self.without_lease, ", which will never expire"),
        ]
    }
}

impl ListedKey {
    fn action(&self) -> &'static str {
        match self.action {
            Action::BringBack => "bring back",
            Action::ChangeBack => "change back",
            Action::Delete => "DELETE",
            Action::LeaveOut => "leave out",
        }
    }

    fn row(&self) -> Vec<String> {
        let version = |it: Option<Version>| match it {
            Some(it) => format!("{} at {}", size(it.value_bytes as u64), it.mod_revision),
            None => "absent".to_owned(),
        };
        let lease = match self.then.map_or(0, |it| it.lease) {
            0 => "-".to_owned(),
            id => format!("{id:016x} ({})", if self.is_lease_gone { "gone" } else { "alive" }),
        };
        let (now, then) = (version(self.now), version(self.then));
        vec![self.action().to_owned(), now, then, lease, shown_text(&self.key)]
    }
}

impl Answer for Difference {
    fn simple(&self, out: &mut Lines) {
        let keys =
            if self.prefix.is_empty() { "all keys".to_owned() } else { shown_text(&self.prefix) };
        let of =
            self.backup.as_ref().map(|it| format!(" of the backup {}", shown_text(it.as_bytes())));
        out.line(format_args!(
            "Undo {keys} from revision {} to revision {}{}",
            self.header.revision,
            self.to_revision,
            of.unwrap_or_default()
        ));
        if !self.keys.is_empty() {
            let head = ["ACTION", "NOW", "THEN", "LEASE THEN", "KEY"];
            let table = Table::new(&head, self.keys.iter().map(ListedKey::row));
            table.plain().into_iter().for_each(|line| out.line(line));
        }
        let unlisted = self.total() - self.keys.len() as u64;
        if unlisted > 0 {
            out.line(format_args!("Not listed: {unlisted}; --limit lists more"));
        }
        for (title, count, remark) in self.counts().into_iter().filter(|it| it.1 > 0) {
            out.line(format_args!("{title}: {count}{remark}"));
        }
        if self.is_empty() {
            out.line("There is nothing to undo.");
        }
        for warning in &self.warnings {
            out.line(format_args!("Warning: {warning}"));
        }
        if let Some(command) = &self.command {
            out.line(format_args!(
                "Nothing was written. To write this, run the command below. Otherwise remove its \
                 file, which has the old values.\n  {command}"
            ));
        }
    }

    fn fields(&self, out: &mut Lines) {
        out.header(Some(&self.header));
        out.field("ToRevision", self.to_revision);
        let names = ["BringBack", "ChangeBack", "Delete", "LeaveOut", "WithLease", "WithoutLease"];
        for (name, (_, count, _)) in names.into_iter().zip(self.counts()) {
            out.field(name, count);
        }
        for listed in &self.keys {
            out.quoted("Key", &listed.key);
            out.quoted("Action", listed.action().as_bytes());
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_leases_are_limited() {
        let mut are_gone = SortedMap::new();
        for id in 0..10_000 {
            remember(&mut are_gone, id, true);
            assert!(are_gone.len() <= KNOWN_LEASES_MAX && are_gone.contains_key(&id));
        }
    }
}
