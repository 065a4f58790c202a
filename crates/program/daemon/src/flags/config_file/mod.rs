//! etcd's configuration file, YAML or JSON, parsed as etcd parses it.
//!
//! Most keys are flag names; [`keys`] has the others. Keys are case-insensitive, the last duplicate
//! wins, and an empty value keeps the default. Text is used verbatim. YAML's alternative spellings
//! apply only to numbers, durations (in nanoseconds) and booleans.

pub(super) mod keys;
mod yaml;

use std::{collections::BTreeMap, fs, io::Read, path::Path};

use quorate_cli_common::flags::{closest, secrets, suggestion, values};

use super::table::{self, Flag, Kind, Protects};
use keys::Meaning;
use yaml::{Entry, Node, Value};

/// A config file larger than this is a mistake.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Values that etcd treats as unset, in addition to the empty one.
const UNSET: [(&str, &str); 5] = [
    ("initial-cluster", "default=http://localhost:2380"),
    ("self-signed-cert-validity", "0"),
    ("snapshot-catchup-entries", "0"),
    ("snapshot-count", "0"),
    ("watch-progress-notify-interval", "0ns"),
];

/// The contents of a configuration file.
#[derive(Debug, Default)]
pub(super) struct File {
    /// Keyed by flag name.
    pub(super) settings: BTreeMap<&'static str, Setting>,
    /// The ignored keys, each with the reason.
    pub(super) unused: Vec<(Protects, String)>,
    /// Those of them that are unknown and have a value.
    pub(super) unknown: Vec<UnknownKey>,
}

/// An unknown key that has a value.
#[derive(Debug)]
pub(super) struct UnknownKey {
    pub(super) key: String,
    /// Empty for a block or a list.
    pub(super) value: String,
    /// The warning about it.
    pub(super) text: String,
    /// Whether it may be meant for any flag. Within a block, the block decides what is at stake.
    pub(super) may_mean_flag: bool,
}

impl File {
    /// Whether `flag` belongs to a feature that the file leaves off. etcd does not validate it
    /// then.
    pub(super) fn is_dormant(&self, flag: &str) -> bool {
        let is_on = |switch: &str| {
            let mut switches = self.settings.iter().filter(|(name, _)| name.ends_with(switch));
            switches.any(|(_, setting)| values::boolean(&setting.value) == Ok(true))
        };
        (flag == "log-rotation-config-json" && !is_on("enable-log-rotation"))
            || (flag.contains("distributed-tracing-") && !is_on("enable-distributed-tracing"))
    }
}

/// One setting of the file.
#[derive(Debug)]
pub(super) struct Setting {
    pub(super) flag: &'static Flag,
    /// The value as it would be written on the command line.
    pub(super) value: String,
    /// The items, if it is written as a list. They may hold commas.
    pub(super) items: Option<Vec<String>>,
    /// Its location, for messages: `FILE:LINE: KEY`.
    pub(super) place: String,
    rank: Rank,
}

/// If two keys set the same flag, the higher rank wins: that is the key that etcd reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    FlagInBlock,
    FlagAtTop,
    KeyOfBlock,
}

/// Reads the file at `path`.
///
/// # Errors
/// A message with the file, the line and the problem.
pub(super) fn read(path: &Path) -> Result<File, String> {
    let text = read_text(path).map_err(|problem| format!("--config-file {problem}"))?;
    parse(&text, &path.display().to_string())
}

/// The text of a file of settings, in any usual encoding. An error begins with the path.
pub fn read_text(path: &Path) -> Result<String, String> {
    let problem = |why: &dyn std::fmt::Display| format!("{}: {why}", path.display());
    let mut bytes = Vec::new();
    fs::File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| problem(&error))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(problem(&format_args!("too large, at most {FILE_BYTES_MAX} bytes are read")));
    }
    quorate_text::decode(&bytes).map_err(|error| problem(&error))
}

/// The documents of any YAML or JSON file. Plain booleans and whole numbers have their types, and
/// every other scalar is text.
pub fn yaml_documents(text: &str, name: &str) -> Result<Vec<serde_json::Value>, String> {
    fn convert(node: &Node) -> serde_json::Value {
        match &node.value {
            Value::Null => serde_json::Value::Null,
            Value::Plain(text) => {
                let number = || Some(yaml::whole_number(text)?.parse::<i64>().ok()?.into());
                let typed = yaml::boolean(text).map(Into::into).or_else(number);
                typed.unwrap_or_else(|| text.as_str().into())
            }
            Value::Text(text) => text.as_str().into(),
            Value::List(items) => items.iter().map(|item| convert(item)).collect(),
            Value::Map(entries) => entries.iter().map(|it| (&*it.key, convert(&it.node))).collect(),
        }
    }
    let documents =
        yaml::documents(text).map_err(|(line, what)| format!("{name}:{line}: {what}"))?;
    Ok(documents.iter().map(|document| convert(document)).collect())
}

/// A key that a map of a well-formed YAML file has twice. [`yaml_documents`] keeps the later one.
pub fn repeated_yaml_key(text: &str) -> Option<String> {
    fn within(node: &Node) -> Option<String> {
        match &node.value {
            Value::Null | Value::Plain(_) | Value::Text(_) => None,
            Value::List(items) => items.iter().find_map(|item| within(item)),
            Value::Map(entries) => entries.iter().find_map(|it| {
                it.is_replaced.then(|| it.key.to_string()).or_else(|| within(&it.node))
            }),
        }
    }
    yaml::documents(text).ok()?.iter().find_map(|document| within(document))
}

pub(super) fn parse(text: &str, name: &str) -> Result<File, String> {
    let documents =
        yaml::documents(text).map_err(|(line, what)| format!("{name}:{line}: {what}"))?;
    let mut walk = Walk::new(name);
    match documents.first().map(|first| &first.value) {
        Some(Value::Map(entries)) => walk.block("", entries)?,
        None | Some(Value::Null) => {}
        Some(_) => {
            return Err(format!(
                "{name}:1: not a list of settings; each is written \"name: value\""
            ));
        }
    }
    for later in documents
        .iter()
        .skip(1)
        .filter(|later| !later.is_zero() || loss_within(later) != Protects::Nothing)
    {
        let text = format!("{name}: only the first YAML document is read, up to its --- or ...");
        walk.note(loss_within(later), text);
    }
    Ok(walk.finish())
}

/// Collects the settings of a document.
struct Walk<'n> {
    name: &'n str,
    file: File,
    /// Settings that another key has overridden.
    overridden: Vec<Setting>,
}

impl<'n> Walk<'n> {
    fn new(name: &'n str) -> Self {
        Self { name, file: File::default(), overridden: Vec::new() }
    }

    fn block(&mut self, block: &str, entries: &[Entry]) -> Result<(), String> {
        for entry in entries {
            if entry.is_replaced {
                // etcd ignores a replaced key, so it need not be valid.
                let mut replaced = Self::new(self.name);
                let _ = replaced.entry(block, entry, entries);
                self.overridden.extend(replaced.file.settings.into_values());
            } else {
                self.entry(block, entry, entries)?;
            }
        }
        Ok(())
    }

    fn entry(&mut self, block: &str, entry: &Entry, siblings: &[Entry]) -> Result<(), String> {
        let key = entry.key.to_lowercase();
        let node = &*entry.node;
        if matches!(node.value, Value::Null) {
            return Ok(());
        }
        let place = format!("{}:{}: {}", self.name, entry.line, secrets::name_only(&entry.key));
        let (flag, rank) = match keys::meaning(block, &key) {
            Some(Meaning::Flag(flag)) => (table::find(flag), Rank::KeyOfBlock),
            Some(Meaning::Block(inner)) => {
                let Value::Map(entries) = &node.value else {
                    return Err(format!("{place}: its settings must be indented below it"));
                };
                return self.block(inner, entries);
            }
            Some(Meaning::NoEffect(_) | Meaning::Refused(_)) if is_unset(node) => return Ok(()),
            Some(Meaning::NoEffect(reason)) => {
                self.note(Protects::Nothing, format!("{place}: {reason}"));
                return Ok(());
            }
            Some(Meaning::Refused(reason)) => {
                return Err(format!("{place} can't be served: {reason}"));
            }
            None if block.is_empty() => (keys::flag_by_name(block, &key), Rank::FlagAtTop),
            None => (keys::flag_by_name(block, &key), Rank::FlagInBlock),
        };
        let Some(flag) = flag else {
            let hint = suggestion(&key, keys::of_block(block));
            let mut loss = loss_of_unknown(block, entry, siblings);
            let text = format!("{place}: no such setting{hint}");
            if !node.is_zero() && !node.is_anchored {
                if closest(&key, keys::of_block(block)).is_some_and(|it| keys::is_tls(&it)) {
                    loss = Protects::Access;
                }
                self.file.unknown.push(UnknownKey {
                    key,
                    value: scalar(entry).unwrap_or_default(),
                    text: text.clone(),
                    may_mean_flag: block.is_empty() && !repeats_ca(entry, siblings),
                });
            }
            self.note(loss, text);
            return Ok(());
        };
        let (value, items) = value(flag, node).map_err(|problem| format!("{place}: {problem}"))?;
        if let Value::Plain(typed) = &node.value
            && flag.is_number()
            && typed.parse::<u64>().is_ok_and(|decimal| decimal.to_string() != value)
        {
            self.note(Protects::Nothing, format!("{place}: {typed} is octal, as in etcd: {value}"));
        }
        self.set(Setting { flag, value, items, place, rank });
        Ok(())
    }

    fn set(&mut self, setting: Setting) {
        let name = setting.flag.name;
        let settings = &mut self.file.settings;
        let earlier = settings.get(name).map(|earlier| earlier.rank);
        if setting.is_unset() {
            if earlier == Some(setting.rank) {
                self.overridden.extend(settings.remove(name));
            }
        } else if earlier > Some(setting.rank) {
            self.overridden.push(setting);
        } else {
            self.overridden.extend(settings.insert(name, setting));
        }
    }

    fn note(&mut self, loss: Protects, text: String) {
        self.file.unused.push((loss, text));
    }

    fn finish(mut self) -> File {
        for lost in std::mem::take(&mut self.overridden) {
            let name = lost.flag.name;
            let place = &lost.place;
            let winner = self.file.settings.get(name);
            let loss = Protects::of_value(name, &lost.value, winner.map(|winner| &*winner.value));
            let (loss, text) = match winner {
                Some(winner) if winner.value == lost.value => continue,
                // A key that is given again is overridden on purpose.
                Some(winner) => (
                    if winner.rank == lost.rank { Protects::Nothing } else { loss },
                    format!("{place}: not used, {} overrides it", winner.place),
                ),
                None => (loss, format!("{place}: not used, its key or block is given again")),
            };
            self.note(loss, text);
        }
        self.file
    }
}

impl Setting {
    /// Whether etcd reads the key where it stands. This server reads more.
    pub(super) fn is_read_by_etcd(&self) -> bool {
        match self.rank {
            Rank::KeyOfBlock => true,
            Rank::FlagAtTop => !self.flag.is_own && !keys::is_nested(self.flag.name),
            Rank::FlagInBlock => false,
        }
    }

    /// An empty cluster token is a valid token, and an empty name is an error.
    fn is_unset(&self) -> bool {
        let flag = self.flag;
        let is_text = flag.kind == Kind::Text && !flag.is_number();
        // etcd no longer reads these keys, so it accepts any value.
        let is_text = is_text || flag.name.starts_with("experimental-");
        let is_empty = self.value.is_empty();
        (is_text && is_empty && !["name", "initial-cluster-token"].contains(&flag.name))
            || UNSET.contains(&(flag.name, &self.value))
    }
}

/// `node` as the value of `flag`, and its items if it is a list.
fn value(flag: &Flag, node: &Node) -> Result<(String, Option<Vec<String>>), &'static str> {
    let value = match &node.value {
        Value::Null => String::new(),
        Value::Text(text) => text.clone(),
        Value::Plain(text) => match flag.kind {
            Kind::Bool => yaml::boolean(text).map(|it| it.to_string()),
            Kind::Duration => yaml::whole_number(text).map(|number| number + "ns"),
            Kind::Text if flag.is_number() => yaml::whole_number(text),
            Kind::Text => None,
        }
        .unwrap_or_else(|| text.clone()),
        Value::List(items) => {
            let item = |item: &Node| match &item.value {
                Value::Null => Ok(String::new()),
                Value::Plain(text) | Value::Text(text) => Ok(text.clone()),
                Value::List(_) | Value::Map(_) => Err("an item of its list is not a single value"),
            };
            let items = items.iter().map(|it| item(it)).collect::<Result<Vec<_>, _>>()?;
            if items.len() > 1 && !is_list(flag.name) {
                return Err("it takes one value, not a list");
            }
            // In etcd such a list rejects every certificate. As a flag value it would accept all.
            if flag.name.contains("allowed") && items == [""] {
                return Err("the list has no name, and would restrict nothing");
            }
            return Ok((items.join(","), Some(items)));
        }
        Value::Map(entries) if flag.name == "log-rotation-config-json" => json(entries)?,
        Value::Map(_) => return Err("it takes a value, not a block; quote text that has { or :"),
    };
    Ok((value, None))
}

/// Whether the flag takes several values, separated by commas.
fn is_list(flag: &str) -> bool {
    const ENDINGS: [&str; 11] = [
        "-urls",
        "allowed-cn",
        "allowed-hostname",
        "auth-token",
        "cipher-suites",
        "cors",
        "endpoints",
        "feature-gates",
        "host-whitelist",
        "initial-cluster",
        "log-outputs",
    ];
    ENDINGS.iter().any(|ending| flag.ends_with(ending))
}

/// Converts a block of numbers and booleans to JSON.
fn json(entries: &[Entry]) -> Result<String, &'static str> {
    let member = |entry: &Entry| {
        let Value::Plain(text) = &entry.node.value else { return None };
        let value =
            yaml::boolean(text).map(|it| it.to_string()).or_else(|| yaml::whole_number(text))?;
        Some(format!("{}:{value}", serde_json::Value::from(&*entry.key)))
    };
    let members: Option<Vec<_>> = entries.iter().filter(|it| !it.is_replaced).map(member).collect();
    Ok(format!("{{{}}}", members.ok_or("its block takes numbers and booleans")?.join(",")))
}

/// Whether a Go field holds its zero value. A set is written as keys with empty blocks.
fn is_unset(node: &Node) -> bool {
    let is_block = |entry: &Entry| matches!(entry.node.value, Value::Map(_));
    node.is_zero() && !matches!(&node.value, Value::Map(entries) if entries.iter().any(is_block))
}

fn scalar(entry: &Entry) -> Option<String> {
    match &entry.node.value {
        Value::Plain(text) | Value::Text(text) => Some(text.clone()),
        Value::Null | Value::List(_) | Value::Map(_) => None,
    }
}

/// Files from before etcd 3.4 often name the CA under both keys.
fn repeats_ca(entry: &Entry, siblings: &[Entry]) -> bool {
    &*entry.key == "ca-file"
        && siblings.iter().any(|it| &*it.key == "trusted-ca-file" && scalar(it) == scalar(entry))
}

fn loss_of_unknown(block: &str, entry: &Entry, siblings: &[Entry]) -> Protects {
    match block {
        _ if repeats_ca(entry, siblings) => Protects::Nothing,
        _ if entry.node.is_zero() => loss_of_entry(entry),
        "" => loss_of_entry(entry),
        "socket-options" => Protects::of_name(&entry.key),
        _ if keys::is_tls(block) => Protects::Access,
        _ => Protects::Cluster,
    }
}

fn loss_of_entry(entry: &Entry) -> Protects {
    match &entry.node {
        // It exists only to be referenced by aliases.
        node if node.is_anchored => Protects::Nothing,
        node if node.is_zero() && matches!(node.value, Value::Plain(_)) => {
            Protects::of_disabled(&entry.key)
        }
        node if node.is_zero() => loss_within(node),
        node => Protects::of_name(&entry.key).max(loss_within(node)),
    }
}

/// The most serious loss among the keys inside an ignored value.
fn loss_within(node: &Node) -> Protects {
    let gravest = match &node.value {
        Value::Map(entries) => entries.iter().map(loss_of_entry).max(),
        Value::List(items) => {
            items.iter().filter(|item| !item.is_anchored).map(|item| loss_within(item)).max()
        }
        Value::Null | Value::Plain(_) | Value::Text(_) => None,
    };
    gravest.unwrap_or(Protects::Nothing)
}

#[cfg(test)]
mod tests;
