//! An answer of PD as rows for people, and unchanged for programs.

use serde::Serialize;
use serde_json::Value;

use crate::print::{Answer, Lines, Table};

/// PD's JSON, with a row for each thing in it.
pub(super) struct PdListing {
    pub(super) head: &'static [&'static str],
    pub(super) rows: Vec<Vec<String>>,
    pub(super) json: Value,
}

impl Answer for PdListing {
    /// Each cell but the first follows its column's name.
    fn simple(&self, out: &mut Lines) {
        for row in &self.rows {
            let named = self.head.iter().zip(row).skip(1);
            let named = named.map(|(name, cell)| format!("{} {cell}", name.to_lowercase()));
            out.line(row.iter().take(1).cloned().chain(named).collect::<Vec<_>>().join(", "));
        }
    }

    fn fields(&self, out: &mut Lines) {
        for row in &self.rows {
            for (name, cell) in self.head.iter().zip(row) {
                out.quoted(name, cell.as_bytes());
            }
            out.line("");
        }
    }

    fn json(&self) -> impl Serialize {
        &self.json
    }

    fn table(&self) -> Option<Table> {
        Some(Table::new(self.head, self.rows.iter().cloned()))
    }
}
