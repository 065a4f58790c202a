//! `history`: the changes of a key or a prefix, with who made each, when, and from where.

use std::ffi::OsString;

use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use prost::Message;
use quorate_cli_common::{CliError, output};
use quorate_etcd_common::errors::{TIME_COMPACTED, TIME_UNKNOWN};
use quorate_etcd_kv::{Budget, Dated, Reader};
use quorate_etcd_proto::inspect::{Author, HistoryRequest, HistoryResponse, KeyChange};
use serde::Serialize;

use super::{
    kv::is_serializable,
    moment::{self, Dating, Moment},
};
use crate::{
    args::{bytes, prefix_range},
    backup_source::{Reach, SourceArgs},
    client::session::Session,
    print::{Answer, Lines, Table, json, shown_text, shown_time, units},
    signals::StopSignals,
};

/// The work in a backup between two looks for a signal: some milliseconds.
const SLICE_STEPS: usize = 50_000;
const UNKNOWN: &str = "unknown";
const HEAD: [&str; 7] = ["REVISION", "TIME", "CHANGE", "STORED", "USER", "ADDRESS", "KEY"];

/// `history`
#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    /// The key
    #[arg(value_name = "KEY")]
    name: OsString,
    /// Show all keys with this prefix, one after the other
    #[arg(long)]
    prefix: bool,
    /// Show only changes after this revision or time, such as "10m ago"
    #[arg(long, value_name = "REVISION|TIME", value_parser = Moment::parse)]
    since: Option<Moment>,
    /// Maximum number of changes; 0 is all
    #[arg(long, default_value_t = 0)]
    limit: u32,
    /// Also print the values
    #[arg(long)]
    values: bool,
    /// Consistency: l (linearizable) or s (serializable)
    #[arg(long, default_value = "l")]
    consistency: String,
    #[command(flatten)]
    source: SourceArgs,
}

/// Prints the changes that the cluster has, or those in a backup.
pub(crate) async fn run(session: &Session, args: HistoryArgs) -> Result<(), CliError> {
    // Only a backup leaves files to remove.
    let stop = args.source.from.is_some().then(StopSignals::listen).transpose()?;
    let work = async {
        let backup = args.source.open(Reach::Changes(args.since)).await?;
        for warning in backup.iter().flat_map(|it| &it.keys.warnings) {
            output::complain(format_args!("Warning: {warning}"));
        }
        list(session, args, backup.as_ref().map(|it| it.keys.store.reader())).await
    };
    match stop {
        Some(mut stop) => stop.cancels(work).await,
        None => work.await,
    }
}

/// The revision of a time. If a backup does not know it, all its changes may be later.
async fn revision_in(
    backup: &Reader,
    time_ms: u64,
    (key, range_end): (Bytes, Bytes),
) -> Result<i64, CliError> {
    let dated = backup.revision_at(time_ms).context("read the backup")?;
    let Dated::Known { revision, .. } = dated else { return Ok(0) };
    let mut dating = Dating::new(time_ms, revision);
    let mut request = HistoryRequest { key, range_end, ..HistoryRequest::default() };
    loop {
        request.from = dating.check_page(page_in(backup, &request).await?)?;
        if request.from.is_none() {
            return Ok(revision);
        }
    }
}

async fn page_in(backup: &Reader, request: &HistoryRequest) -> anyhow::Result<HistoryResponse> {
    let mut page = backup.long_history(request)?;
    loop {
        // A signal is noticed only while the task waits.
        tokio::task::yield_now().await;
        if let Some(response) = page.advance(&mut Budget::new(SLICE_STEPS))? {
            return Ok(response);
        }
    }
}

/// Prints the changes page by page: by key, and each key's newest first.
async fn list(
    session: &Session,
    args: HistoryArgs,
    backup: Option<Reader>,
) -> Result<(), CliError> {
    let serializable = is_serializable(&args.consistency)?;
    let key = bytes(args.name);
    let (key, range_end) = if args.prefix { prefix_range(&key) } else { (key, <_>::default()) };
    let range = (key.clone(), range_end.clone());
    // If the time's revision is compacted or unknown, the changes are chosen by their own times.
    let mut after_ms = 0;
    let since = match (args.since, &backup) {
        (Some(Moment::Revision(revision)), _) => revision,
        (Some(Moment::Time(time_ms)), Some(backup)) => revision_in(backup, time_ms, range).await?,
        (Some(Moment::Time(time_ms)), None) => {
            let channel = session.connect().await?;
            match moment::revision_at(&channel, time_ms, range, serializable).await {
                Err(CliError::Coded(_, text))
                    if text.contains(TIME_COMPACTED) || text.contains(TIME_UNKNOWN) =>
                {
                    after_ms = time_ms;
                    0
                }
                found => found?,
            }
        }
        (None, _) => 0,
    };
    let mut request = HistoryRequest {
        key,
        range_end,
        from: None,
        limit: args.limit,
        with_values: args.values,
        min_revision: since.saturating_add(1),
        serializable,
    };
    let (mut left, mut is_first) = (args.limit as usize, true);
    let compacted = loop {
        let mut response = match &backup {
            Some(backup) => page_in(backup, &request).await?,
            None => session.unary(&request).await?,
        };
        response.changes.retain(|it| it.author.as_ref().is_none_or(|by| by.time_ms > after_ms));
        let has_changes = !response.changes.is_empty();
        left = left.saturating_sub(response.changes.len());
        request.limit = u32::try_from(left).unwrap_or(u32::MAX);
        request.from.clone_from(&response.next);
        let page = Page { response, is_first, with_values: args.values };
        session.show(&page)?;
        is_first &= !has_changes;
        if request.from.is_none() || (args.limit > 0 && left == 0) {
            break page.response.compact_revision;
        }
    };
    if is_first && !args.prefix {
        output::complain(
            "note: no change of exactly this key; --prefix includes the keys below it",
        );
    }
    if compacted > since.max(1) {
        let hint = if backup.is_none() { "; an archive has them: give --from BACKUP" } else { "" };
        output::complain(format_args!(
            "note: changes before revision {compacted} are compacted, but for the last of each key \
             that still existed{hint}"
        ));
    }
    Ok(())
}

#[derive(Debug)]
struct Page {
    response: HistoryResponse,
    is_first: bool,
    with_values: bool,
}

/// The time, the user and the address of a change.
pub(super) fn shown_author(author: Option<&Author>) -> [String; 3] {
    let Some(author) = author else { return [UNKNOWN; 3].map(str::to_owned) };
    let name = shown_text(author.user.as_bytes());
    let user = match author {
        Author { is_expiry: true, .. } => "(lease expired)".to_owned(),
        Author { user, .. } if user.is_empty() => "(no user)".to_owned(),
        Author { is_certificate: true, .. } => format!("{name} (certificate)"),
        Author { .. } => name,
    };
    let address = match author.address.as_bytes() {
        [] => "-".to_owned(),
        address => shown_text(address),
    };
    [shown_time(author.time_ms), user, address]
}

fn row(change: &KeyChange) -> Vec<String> {
    let [time, user, address] = shown_author(change.author.as_ref());
    let (kind, size) = match (change.is_deletion, change.version) {
        (true, _) => ("delete", "-".to_owned()),
        (false, 1) => ("create", units::size(change.bytes)),
        (false, _) => ("update", units::size(change.bytes)),
    };
    let revision = change.revision.to_string();
    vec![revision, time, kind.to_owned(), size, user, address, shown_text(&change.key)]
}

impl Answer for Page {
    fn simple(&self, out: &mut Lines) {
        let changes = &self.response.changes;
        if changes.is_empty() {
            return;
        }
        let mut lines = Table::new(&HEAD, changes.iter().map(row)).plain().into_iter();
        lines.next().filter(|_| self.is_first).into_iter().for_each(|head| out.line(head));
        for (line, change) in lines.zip(changes) {
            out.line(line);
            if self.with_values && !change.is_deletion {
                out.line(format_args!("  {}", shown_text(&change.value)));
            }
        }
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.response.header.as_ref());
        for change in &self.response.changes {
            out.quoted("Key", &change.key);
            out.field("ModRevision", change.revision);
            out.field("IsDeletion", change.is_deletion);
            out.field("Version", change.version);
            out.lease("Lease", change.lease);
            if self.with_values {
                out.quoted("Value", &change.value);
            }
            if let Some(author) = &change.author {
                out.quoted("Time", shown_time(author.time_ms).as_bytes());
                out.quoted("User", author.user.as_bytes());
                out.quoted("Address", author.address.as_bytes());
                out.field("IsExpiry", author.is_expiry);
            }
        }
    }

    fn json(&self) -> impl Serialize {
        json::message("quorate.HistoryResponse", &self.response)
    }

    fn table(&self) -> Option<Table> {
        let changes = self.response.changes.iter();
        if !self.with_values {
            return Some(Table::new(&HEAD, changes.map(row)));
        }
        let with_value = |it: &KeyChange| {
            let value = if it.is_deletion { "-".to_owned() } else { shown_text(&it.value) };
            [row(it), vec![value]].concat()
        };
        Some(Table::new(&[&HEAD[..], &["VALUE"]].concat(), changes.map(with_value)))
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_cannot_pose_as_another_author() {
        let shown =
            |user: &str| shown_author(Some(&Author { user: user.into(), ..<_>::default() }));
        assert_eq!(shown("")[1], "(no user)");
        assert_eq!(shown("(no user)")[1], "\"(no user)\"");
        assert_eq!(shown("a\n9 root\x1b[A")[1], "\"a\\n9 root\\x1b[A\"");
        assert_eq!(shown_author(None), [UNKNOWN; 3]);
    }
}
