//! Responses that need no type of their own.

use quorate_cli_common::go;
use serde::Serialize;
use serde_json::Value;

use super::{Answer, Lines, Table};

/// Replaces invisible characters. Member names are user input, and must not control the terminal.
pub fn plain(text: &str) -> String {
    text.replace(go::is_invisible, "\u{fffd}")
}

/// Text for the `simple` and `fields` formats, and a value for `json`.
#[derive(Debug)]
pub struct Shown<T>(pub String, pub T);

impl<T: Serialize> Answer for Shown<T> {
    fn simple(&self, out: &mut Lines) {
        out.line(&self.0);
    }

    fn fields(&self, out: &mut Lines) {
        self.0.lines().for_each(|line| out.quoted("Line", line.as_bytes()));
    }

    fn json(&self) -> impl Serialize {
        &self.1
    }
}

/// PD's JSON, with a row for each item.
#[derive(Debug)]
pub struct PdListing {
    /// The columns' names.
    pub head: &'static [&'static str],
    /// The cells of each item.
    pub rows: Vec<Vec<String>>,
    /// The output of `-w json`.
    pub json: Value,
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
