//! A member's configuration file, compared with the planned ones.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail, ensure};
use quorate_cli_common::{flags::values, output::listed};
use quorate_daemon::flags::table::{self, Kind};
use serde_json::Value;

use super::first_document;

/// The keys whose values the finish replaces or drops.
const ADDRESSES: [&str; 5] = [
    "advertise-client-urls",
    "listen-client-http-urls",
    "listen-client-urls",
    "listen-metrics-urls",
    "listen-takeover-urls",
];

fn is_address(key: &str) -> bool {
    ADDRESSES.contains(&key)
}

/// Whether the key differs between a standby and a finished member.
fn is_of_stage(key: &str) -> bool {
    is_address(key) || key == "initial-cluster-state" || key.starts_with("standby-")
}

/// Such keys count only at a first start, and a second plan for the same hosts has another token.
fn is_for_bootstrap(key: &str) -> bool {
    key.starts_with("initial-cluster")
}

/// One configuration file.
#[derive(Debug)]
pub(super) struct Configuration {
    source: String,
    /// The settings that have a value. It is text if a flag can express it.
    settings: BTreeMap<String, Value>,
}

impl Configuration {
    pub(super) fn parse(text: &str, name: &str) -> Result<Self> {
        let document = first_document(text, name)?;
        if !document.is_object() && !document.is_null() {
            bail!("{name} is no list of settings: write each as `name: value`");
        }
        let settings = document.as_object().into_iter().flatten().map(|(key, value)| {
            let key = key.to_lowercase();
            let value = as_flag(&key, value).map_or_else(|| value.clone(), Value::from);
            (key, value)
        });
        let settings = settings.filter(|(_, value)| value != "").collect();
        Ok(Self { source: text.to_owned(), settings })
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.settings.contains_key(key)
    }

    /// The value of a key as a flag takes it.
    pub(super) fn text(&self, key: &str) -> Option<String> {
        self.settings.get(key)?.as_str().map(str::to_owned)
    }

    pub(super) fn is_standby(&self) -> bool {
        self.settings.keys().any(|key| key.starts_with("standby-") || key == "listen-takeover-urls")
    }

    /// How far the move has come. The package's example has no token, and is no member's.
    pub(super) fn stage(&self) -> &'static str {
        if self.is_standby() {
            "standby"
        } else if self.has("initial-cluster-token") {
            "finished"
        } else {
            "none"
        }
    }

    /// The keys by which `other` belongs to another member or cluster.
    pub(super) fn other_identity(&self, other: &Self) -> Vec<String> {
        self.differences(other, |key| ["initial-cluster-token", "name"].contains(&key))
    }

    /// The selected keys that are added, changed or missing in `other`.
    fn differences(&self, other: &Self, is_selected: impl Fn(&str) -> bool) -> Vec<String> {
        let keys: BTreeSet<_> = self.settings.keys().chain(other.settings.keys()).collect();
        let differs = |key: &&String| self.settings.get(*key) != other.settings.get(*key);
        keys.into_iter().filter(|key| is_selected(key)).filter(differs).cloned().collect()
    }

    /// The lines, each with the key that it belongs to. Comments and empty lines have none.
    fn lines(&self) -> impl Iterator<Item = (Option<String>, &str)> {
        let is_marker = |line: &&str| {
            ["---", "..."].contains(&line.split('#').next().unwrap_or_default().trim_end())
        };
        let lines = self.source.trim_start_matches('\u{feff}').lines();
        lines.filter(move |line| !is_marker(line)).scan(String::new(), |key, line| {
            if line.trim().is_empty() || line.trim_start().starts_with('#') {
                return Some((None, line));
            }
            if !line.starts_with([' ', '\t', '-']) {
                let name = line.split(':').next().unwrap_or_default();
                *key = name.trim().trim_matches(['"', '\'']).to_lowercase();
            }
            Some((Some(key.clone()), line))
        })
    }
}

/// `value` as the text of the flag `key`. `None` if no such text is certain to mean the same.
pub(super) fn as_flag(key: &str, value: &Value) -> Option<String> {
    match (value, table::find(key).map(|flag| flag.kind)) {
        (Value::Null, _) => Some(String::new()),
        (Value::String(text), Some(Kind::Bool)) => {
            Some(values::boolean(text).map_or_else(|_| text.clone(), |it| it.to_string()))
        }
        (Value::String(text), _) => Some(text.clone()),
        (Value::Number(number), Some(Kind::Duration)) => Some(format!("{number}ns")),
        (Value::Number(number), _) => Some(number.to_string()),
        // The parser has lost the spelling, such as `no`, which a flag of text would take as it is.
        (Value::Bool(_), Some(Kind::Text | Kind::Duration)) | (Value::Object(_), _) => None,
        (Value::Bool(switch), _) => Some(switch.to_string()),
        (Value::Array(items), _) => {
            let items = items.iter().map(|it| as_flag(key, it).filter(|it| !it.contains(',')));
            items.collect::<Option<Vec<_>>>().map(listed)
        }
    }
}

/// The two configurations that the plan has written. Its files may have been edited since.
#[derive(Debug)]
pub(super) struct Planned {
    standby: Configuration,
    finished: Configuration,
}

impl Planned {
    pub(super) fn parse(standby: &str, finished: &str) -> Result<Self> {
        Ok(Self {
            standby: Configuration::parse(standby, "the planned quorate.yaml")?,
            finished: Configuration::parse(finished, "the planned finished.yaml")?,
        })
    }

    /// The addresses of a standby that the operator has changed, and that the finish would replace.
    pub(super) fn changed_addresses(&self, standby: &Configuration) -> Vec<String> {
        self.standby.differences(standby, is_address)
    }

    /// The keys of a finished member that the operator has changed.
    pub(super) fn changed(&self, finished: &Configuration) -> Vec<String> {
        self.finished.differences(finished, |key| !is_for_bootstrap(key))
    }

    /// The keys of `installed` that would be lost if the standby's file `next` replaced it.
    pub(super) fn compare(&self, installed: &Configuration, next: &Configuration) -> Vec<String> {
        // Addresses that the finish has written are no change of the operator's.
        let has_own_addresses = !self.finished.differences(installed, is_address).is_empty();
        next.differences(installed, |key| {
            if is_address(key) {
                has_own_addresses
            } else {
                !is_of_stage(key) && !is_for_bootstrap(key)
            }
        })
    }

    /// The text of `standby` for a finished member, with the operator's changes and comments.
    pub(super) fn finish(&self, standby: &Configuration) -> Result<String> {
        let kept = standby.lines().filter(|(key, line)| {
            !key.as_deref().map_or(line.starts_with("# Until `install.sh"), is_of_stage)
        });
        let added = self.finished.lines().filter(|it| it.0.as_deref().is_some_and(is_of_stage));
        let text = kept.chain(added).flat_map(|(_, line)| [line, "\n"]).collect::<String>();
        // Lines are not settings in every form of YAML, so the parser has the last word.
        let is_right = Configuration::parse(&text, "").is_ok_and(|result| {
            result.differences(standby, |key| !is_of_stage(key)).is_empty()
                && result.differences(&self.finished, is_of_stage).is_empty()
        });
        ensure!(
            is_right,
            "the configuration cannot be edited line by line: begin each setting on a line of its \
             own, without braces, indentation or anchors, and repeat"
        );
        Ok(text)
    }
}
