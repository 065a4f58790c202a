//! The effective settings and their origins, for display. Secrets are removed here, so that nothing
//! that shows them holds one.

use std::collections::BTreeMap;

use quorate_cli_common::flags::secrets::is_secret;
use quorate_etcd_server::ServerConfig;

use super::table::{self, Effect, Flag};

/// One effective setting.
#[derive(Clone, Debug)]
pub struct EffectiveSetting {
    /// The flag, without dashes.
    pub name: &'static str,
    /// The value; `None` for a secret.
    pub value: Option<String>,
    /// The flag, variable, or file and line that set it; `None` for the default.
    pub origin: Option<String>,
    /// The setting's help text.
    pub help: String,
}

/// The last value given for each flag, and its origin.
#[derive(Debug, Default)]
pub(super) struct Origins(BTreeMap<&'static str, (String, String)>);

impl Origins {
    pub(super) fn note(&mut self, flag: &'static str, value: &str, place: &str) {
        let name = table::find(flag).map_or(flag, Flag::current_name);
        self.0.insert(name, (value.to_owned(), place.to_owned()));
    }

    /// Each flag that was given, with its value and origin.
    pub(super) fn given(&self) -> impl Iterator<Item = (&'static Flag, &str, &str)> {
        self.0
            .iter()
            .filter_map(|(name, (value, place))| Some((table::find(name)?, &**value, &**place)))
    }

    /// Every flag that has an effect or was given.
    pub(super) fn in_force(&self, server: &ServerConfig) -> Vec<EffectiveSetting> {
        let flags = table::flags().filter(|flag| flag.current_name() == flag.name);
        flags.filter_map(|flag| self.row(flag, server)).collect()
    }

    fn row(&self, flag: &Flag, server: &ServerConfig) -> Option<EffectiveSetting> {
        let given = self.0.get(flag.name);
        let help = match flag.effect {
            Effect::Set(_, help) => help.to_owned(),
            Effect::Ignored(reason) | Effect::Refused(_, reason) => {
                given.map(|_| format!("Has no effect: {reason}."))?
            }
            Effect::Absent(_) => return None,
        };
        let value = match given {
            Some((value, _)) => (!is_secret(flag.name, value)).then(|| value.clone()),
            None => Some(default(flag, server)),
        };
        Some(EffectiveSetting {
            name: flag.name,
            value,
            origin: given.map(|(_, place)| place.clone()),
            help,
        })
    }
}

/// Some defaults follow from other settings.
fn default(flag: &Flag, server: &ServerConfig) -> String {
    match flag.name {
        "data-dir" => server.data_dir.display().to_string(),
        "initial-cluster" => String::new(),
        "quota-backend-bytes" => server.quota_flag_bytes().to_string(),
        "strict-reconfig-check" => server.changes_need_connections.to_string(),
        _ => flag.default.replace('\'', ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_name_their_origin_and_no_secret() {
        let mut origins = Origins::default();
        for flag in ["discovery-password", "discovery-user", "discovery", "auth-token"] {
            origins.note(flag, "hunter2", "somewhere");
        }
        origins.note("discovery-proxy", "http://me:hunter2@proxy", "somewhere");
        origins.note("experimental-max-learners", "3", "ETCD_EXPERIMENTAL_MAX_LEARNERS");
        let rows = origins.in_force(&ServerConfig::default());
        assert!(!format!("{rows:?}").contains("hunter2"));
        let learners = rows.iter().find(|row| row.name == "max-learners").unwrap();
        assert_eq!(learners.value.as_deref(), Some("3"));
        assert_eq!(learners.origin.as_deref(), Some("ETCD_EXPERIMENTAL_MAX_LEARNERS"));
    }
}
