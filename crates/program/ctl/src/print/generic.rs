//! Prints a PD response as rows, or unchanged as JSON.

use quorate_cli_common::go;
use quorate_tikv_txn::memcomparable;
use serde::Serialize;
use serde_json::Value;

use crate::print::{Answer, Lines, Table};

/// PD's JSON, with a row for each item.
pub(crate) struct PdListing {
    pub(crate) head: &'static [&'static str],
    pub(crate) rows: Vec<Vec<String>>,
    pub(crate) json: Value,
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

/// The key of a boundary in PD's form, quoted. Any other text is shown as it is.
pub(super) fn key_text(boundary: &str) -> String {
    if boundary.is_empty() {
        return go::quoted(b"");
    }
    let byte = |digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
    let encoded: Option<Vec<u8>> = boundary.as_bytes().chunks(2).map(byte).collect();
    let Some(bound) = encoded else { return boundary.to_owned() };
    let plain = || format!("raw {}", go::quoted(&bound));
    memcomparable::decode(&bound).map_or_else(plain, |key| go::quoted(&key))
}
