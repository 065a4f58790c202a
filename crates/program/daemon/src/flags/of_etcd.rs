//! The settings with which an etcd runs, as etcd reads them, for a server that takes its place.
//!
//! A server only warns of most settings that it cannot use. A plan refuses all that it does not
//! understand, since its author is there to answer.

use std::collections::BTreeMap;

use quorate_cli_common::flags::{secrets, values};

use super::{
    apply, command_line, config_file,
    settings::Draft,
    table::{self, Effect, Flag, Protects},
    unused::changes_nothing,
    variable,
};
use crate::traces::OtelVariables;

/// Settings of earlier releases that templates still write, and that change nothing in a member.
const OBSOLETE: [&str; 11] = [
    "ca-file",
    "debug",
    "experimental-backend-bbolt-freelist-type",
    "log-output",
    "log-package-levels",
    "proxy-dial-timeout",
    "proxy-failure-wait",
    "proxy-read-timeout",
    "proxy-refresh-interval",
    "proxy-write-timeout",
    "unsupported-arch",
];

/// One setting.
#[derive(Debug)]
pub struct EtcdSetting {
    /// As on a command line.
    pub value: String,
    /// The items, if a file gives a list. They may hold commas.
    pub items: Option<Vec<String>>,
    /// The flag, variable or key, for messages.
    pub place: String,
}

/// The settings of one member.
#[derive(Debug, Default)]
pub struct EtcdSettings {
    /// Those that have an effect here, under the current names of their flags.
    pub given: BTreeMap<&'static str, EtcdSetting>,
    /// What is left out, each with the reason.
    pub notes: Vec<String>,
}

impl EtcdSettings {
    /// Reads a command line and its environment. `open` returns the name and the text of a
    /// configuration file that they name.
    pub fn of_command(
        arguments: &[String],
        environment: &BTreeMap<String, String>,
        open: impl Fn(&str) -> Result<(String, String), String>,
    ) -> Result<Self, String> {
        let given = command_line::parse(arguments)?;
        let files = [given.value("config-file"), environment.get("ETCD_CONFIG_FILE")];
        if let Some(path) = files.into_iter().flatten().find(|path| !path.is_empty()) {
            let (name, text) = open(path)?;
            let mut settings = Self::of_file(&text, &name)?;
            settings.notes.push(format!("etcd reads only {path}, and no other flag or variable"));
            return Ok(settings);
        }
        let mut settings = Self::default();
        for (name, value) in environment.iter().filter(|(_, value)| !value.is_empty()) {
            let Some(key) = name.strip_prefix("ETCD_") else { continue };
            let Some(flag) = table::flags().find(|it| !it.is_own && variable(it.name) == *name)
            else {
                let text = format!("{name}: no such setting{}", table::suggestion(name, variable));
                unknown(&key.to_lowercase().replace('_', "-"), value, &text)?;
                continue;
            };
            if given.value(flag.name).is_some_and(|other| other != value) {
                return Err(format!("{name} contradicts --{}: remove one of them", flag.name));
            }
            settings.take(flag, value, None, name)?;
        }
        for (name, value) in &given.values {
            let flag = table::find(name).filter(|flag| !flag.is_own);
            let flag = flag.ok_or_else(|| format!("--{name} is no flag of etcd: remove it"))?;
            settings.take(flag, value, None, &format!("--{name}"))?;
        }
        Ok(settings)
    }

    /// Reads a configuration file.
    pub fn of_file(text: &str, name: &str) -> Result<Self, String> {
        let file = config_file::parse(text, name)?;
        if let Some((_, text)) = file.unused.iter().find(|(loss, _)| *loss != Protects::Nothing) {
            return Err(format!("{text}: correct or remove it"));
        }
        for config_file::UnknownKey { key, value, text, .. } in &file.unknown {
            unknown(key, value, text)?;
        }
        let mut settings = Self::default();
        for setting in file.settings.values().filter(|it| !file.is_dormant(it.flag.name)) {
            let config_file::Setting { flag, value, items, place, .. } = setting;
            if setting.is_read_by_etcd() {
                settings.take(flag, value, items.clone(), place)?;
            } else if !changes_nothing(flag, value, None) {
                return Err(format!(
                    "{place}: etcd does not read this key here: move or remove it"
                ));
            }
        }
        Ok(settings)
    }

    fn take(
        &mut self,
        flag: &'static Flag,
        value: &str,
        items: Option<Vec<String>>,
        place: &str,
    ) -> Result<(), String> {
        let name = flag.current_name();
        let place = place.to_owned();
        if name == "enable-v2" && values::boolean(value) != Ok(false) {
            return Err(format!("{place}: the v2 API is not carried over: turn it off in etcd"));
        }
        match flag.effect {
            Effect::Ignored(_) if changes_nothing(flag, value, None) => {}
            Effect::Ignored(reason) => self.notes.push(format!("{name} is left out: {reason}")),
            // It is v2 discovery, which counts only at etcd's first start.
            Effect::Refused(..) => {}
            Effect::Absent(_) => flag.check_present(&place)?,
            Effect::Set(..) if value.is_empty() => drop(self.given.remove(name)),
            Effect::Set(..) => {
                values::printable(&place, secrets::shown(name, value))?;
                let number = values::go_integer(value, true).filter(|_| flag.is_number());
                let value = number.map_or_else(|| value.to_owned(), |it| it.to_string());
                self.given.insert(name, EtcdSetting { value, items, place });
            }
        }
        Ok(())
    }

    /// The value of a flag, if it is given.
    pub fn value(&self, flag: &str) -> Option<&str> {
        self.given.get(flag).map(|setting| &*setting.value)
    }

    /// Makes the checks of a start that need none of the host's files.
    pub fn check(&self) -> Result<(), String> {
        let mut draft = Draft::default();
        // With a file, etcd advertises its default URL when none is given.
        draft.given.insert("advertise-client-urls");
        for (name, EtcdSetting { value, place, .. }) in &self.given {
            // The setter of a token reads its keys.
            if let Some(flag) = table::find(name).filter(|_| *name != "auth-token") {
                apply(&mut draft, flag, value, place)?;
            }
        }
        draft.finish(OtelVariables::default()).map(drop)
    }
}

/// Refuses an unknown setting, unless it is obsolete. `text` names it.
fn unknown(key: &str, value: &str, text: &str) -> Result<(), String> {
    if OBSOLETE.contains(&key) || (key, value) == ("proxy", "off") {
        Ok(())
    } else {
        Err(format!("{text}: correct or remove it"))
    }
}
