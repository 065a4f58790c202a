//! Prints a member's report on its consensus mode.

use anyhow::Context;
use quorate_ctl::print::{Answer, Lines};
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Debug, Deserialize, Serialize)]
pub(super) struct ModeStatus {
    mode: String,
    notes: Vec<String>,
    figures: Vec<Figure>,
    evidence: Vec<Evidence>,
    counters: Vec<Anomaly>,
    keys: Vec<Key>,
}

#[derive(Debug, Deserialize, Serialize)]
struct Figure {
    name: String,
    value: String,
}

#[derive(Debug, Deserialize, Serialize)]
struct Evidence {
    member: String,
    name: String,
    what: String,
    advice: String,
}

#[derive(Debug, Deserialize, Serialize)]
struct Anomaly {
    peer: String,
    kind: String,
    count: u64,
    explanation: String,
}

#[derive(Debug, Deserialize, Serialize)]
struct Key {
    name: String,
    serial: u64,
    state: String,
}

impl ModeStatus {
    pub(super) fn of(answer: Value) -> anyhow::Result<Self> {
        serde_json::from_value(answer).context("read the member's report")
    }

    /// The id and the name of `member`, if there is evidence against it.
    pub(super) fn accused(&self, member: &str) -> Option<(u64, &str)> {
        let found = self.evidence.iter().find(|it| it.member == member || it.name == member)?;
        Some((u64::from_str_radix(&found.member, 16).ok()?, &found.name))
    }

    fn rows(&self) -> Vec<(String, String)> {
        let mut rows = vec![("Mode".to_owned(), self.mode.clone())];
        rows.extend(self.figures.iter().map(|it| (it.name.clone(), it.value.clone())));
        let mut add = |name: &str, text: String| rows.push((name.to_owned(), text));
        for note in &self.notes {
            add("Note", note.clone());
        }
        for Key { name, serial, state } in &self.keys {
            add("Key", format!("{name}, serial {serial}, {state}"));
        }
        for Anomaly { peer, kind, count, explanation } in &self.counters {
            add("Counter", format!("{peer}, {kind}, {count}. {explanation}"));
        }
        for Evidence { name, what, advice, .. } in &self.evidence {
            add("Alarm", format!("{name} {what}; {advice}"));
        }
        rows
    }
}

impl Answer for ModeStatus {
    fn simple(&self, out: &mut Lines) {
        for (name, text) in self.rows() {
            out.line(format!("{name}: {text}").replace(char::is_control, " "));
        }
    }

    fn fields(&self, out: &mut Lines) {
        for (name, text) in self.rows() {
            out.quoted(&name, text.as_bytes());
        }
    }

    fn json(&self) -> impl Serialize {
        self
    }
}
