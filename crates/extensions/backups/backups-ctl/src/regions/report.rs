//! The summary of a backup, a restore or an import, in each output format.

use quorate_cli_common::go;
use quorate_ctl::print::{Answer, Lines, Table};
use quorate_tikv_backup::{BackupContents, BackupFileInfo, DataSpace, RestoreOutcome, SpaceTotals};
use quorate_tikv_proto::LOGICAL_BITS;
use serde::Serialize;
use serde_json::{Map, Value, json};
use time::{UtcDateTime, format_description::well_known::Rfc3339};

pub(super) struct Report {
    title: String,
    contents: BackupContents,
    /// Facts about the file or the restore.
    details: Vec<(&'static str, Value)>,
}

impl Report {
    pub(super) fn of_file(title: String, info: &BackupFileInfo) -> Self {
        let details = vec![
            ("size_bytes", info.size_bytes.into()),
            ("checksum", info.checksum.clone().into()),
        ];
        Self { title, contents: info.contents.clone(), details }
    }

    pub(super) fn of_outcome(title: String, outcome: RestoreOutcome) -> Self {
        let details = vec![("expired_keys", outcome.expired_keys.into())];
        Self { title, contents: outcome.contents, details }
    }

    fn facts(&self) -> impl Iterator<Item = (&'static str, Value)> {
        let BackupContents { timestamp, cluster_id, regions, keyspaces, .. } = &self.contents;
        let seconds = ((timestamp >> LOGICAL_BITS) / 1000).cast_signed();
        let time = UtcDateTime::from_unix_timestamp(seconds).ok();
        let facts = [
            ("timestamp", (*timestamp).into()),
            ("time", time.and_then(|time| time.format(&Rfc3339).ok()).into()),
            ("cluster_id", (*cluster_id).into()),
            ("regions", (*regions).into()),
            ("keyspaces", keyspaces.len().into()),
        ];
        facts.into_iter().chain(self.details.clone())
    }

    fn spaces(&self) -> [(DataSpace, SpaceTotals); DataSpace::ALL.len()] {
        DataSpace::ALL.map(|space| (space, self.contents.of(space)))
    }
}

impl Answer for Report {
    fn simple(&self, out: &mut Lines) {
        out.line(&self.title);
        for (space, SpaceTotals { keys, bytes }) in &self.contents.spaces {
            out.line(format_args!("{space}: keys {keys}, size {}", go::size(*bytes)));
        }
        if self.contents.spaces.is_empty() {
            out.line("no keys");
        }
        for (name, value) in self.facts() {
            let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            out.line(format_args!("{}: {value}", name.replace('_', " ")));
        }
    }

    fn fields(&self, out: &mut Lines) {
        for (name, value) in self.facts() {
            out.field(name, value);
        }
        for (space, SpaceTotals { keys, bytes }) in self.spaces() {
            out.field(&format!("{space} keys"), keys);
            out.field(&format!("{space} bytes"), bytes);
        }
    }

    fn json(&self) -> impl Serialize {
        let spaces = self.spaces().map(|(space, SpaceTotals { keys, bytes })| {
            (space.to_string(), json!({ "keys": keys, "bytes": bytes }))
        });
        let facts = self.facts().chain([("spaces", Map::from_iter(spaces).into())]);
        facts.map(|(name, value)| (name.to_owned(), value)).collect::<Map<_, _>>()
    }

    fn table(&self) -> Option<Table> {
        let rows = self.spaces().map(|(space, SpaceTotals { keys, bytes })| {
            vec![space.to_string(), keys.to_string(), go::size(bytes)]
        });
        Some(Table::new(&["SPACE", "KEYS", "SIZE"], rows))
    }
}
