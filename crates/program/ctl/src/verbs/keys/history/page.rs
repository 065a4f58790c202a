//! Prints changes in each output format.

use prost::Message;
use quorate_cli_common::CliError;
use quorate_etcd_proto::inspect::{Author, HistoryCursor, HistoryResponse, KeyChange};
use serde::Serialize;

use super::window::Window;
use crate::{
    client::session::Session,
    print::{Answer, Lines, Table, json, shown_text, shown_time, units},
};

/// The changes in one line of JSON, or in one table.
const PAGE_CHANGES: usize = 1_000;
const UNKNOWN: &str = "unknown";
const HEAD: [&str; 7] = ["REVISION", "TIME", "CHANGE", "STORED", "USER", "ADDRESS", "KEY"];

/// Prints a window as one page or more. The first page of the first window has the headings.
pub(super) fn show(
    session: &Session,
    window: &Window,
    mut is_first: bool,
    with_values: bool,
) -> Result<(), CliError> {
    let mut changes = window.changes().peekable();
    while is_first || changes.peek().is_some() {
        let response = HistoryResponse {
            header: window.header,
            changes: changes.by_ref().take(PAGE_CHANGES).cloned().collect(),
            next: changes
                .peek()
                .map(|it| HistoryCursor { key: it.key.clone(), revision: it.revision })
                .or_else(|| window.first_left_out()),
            compact_revision: window.compact_revision,
        };
        session.show(&Page { response, is_first, with_values })?;
        is_first = false;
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
pub(in crate::verbs::keys) fn shown_author(author: Option<&Author>) -> [String; 3] {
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
