//! Settings that are given but ignored: misspelt, misplaced, or overridden by another source.
//!
//! Most get a warning. The start is refused if the operator would otherwise rely on a restriction
//! that is not in force, or bootstrap the wrong cluster.

use std::collections::BTreeSet;

use quorate_cli_common::flags::values;

use super::{settings::Draft, table};

/// Flags that restrict access.
const ACCESS: &[&str] = &[
    "auth-password-min-length",
    "cipher-suites",
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
    "client-cert-auth",
    "client-crl-file",
    "consensus",
    "cors",
    "enable-console",
    "enable-grpc-gateway",
    "host-whitelist",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "peer-client-cert-auth",
    "peer-crl-file",
    "peer-require-bound-cert",
    "peer-trusted-ca-file",
    "require-post-quantum",
    "require-post-quantum-evidence",
    "tls-key-exchanges",
    "tls-min-version",
    "tls-require-post-quantum",
    "trusted-ca-file",
    "trusted-root-file",
];
/// Configuration file keys that restrict access and are not flags.
const ACCESS_KEYS: &[&str] = &[
    "allowed-cn",
    "allowed-hostname",
    "client-transport-security",
    "crl-file",
    "peer-transport-security",
];
/// Flags and keys that decide which cluster a member belongs to.
const CLUSTER: &[&str] = &[
    "discovery",
    "discovery-config",
    "discovery-endpoints",
    "discovery-srv",
    "discovery-srv-name",
    "discovery-token",
    "initial-cluster",
    "initial-cluster-state",
    "initial-cluster-token",
    "tikv-join",
];

/// A shorter name is too often one letter away from an unrelated word.
const MISSPELT_CHARS_MIN: usize = 8;

/// The consequence of ignoring a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Loss {
    /// Worth a warning.
    Harmless,
    /// The choice of the cluster. It matters at a first start only.
    Cluster,
    /// A restriction of access.
    Access,
}

impl Loss {
    /// The loss when `flag` is given as `value`, but `in_force` (or the default) applies.
    pub(super) fn of_value(flag: &str, value: &str, in_force: Option<&str>) -> Self {
        let default = table::find(flag).map_or("", |flag| flag.default.trim_matches('\''));
        let says_nothing_new =
            ["", default].into_iter().chain(in_force).any(|other| means_the_same(value, other));
        if says_nothing_new { Self::Harmless } else { Self::by(|name| name == flag) }
    }

    /// The loss for the unknown name `wrong`: that of the setting that it spells in another style,
    /// or with one typo.
    pub(super) fn of_name(wrong: &str) -> Self {
        let letters = |name: &str| -> String {
            name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
        };
        let words: Vec<_> = wrong.split(['.', ':', '=']).chain([wrong]).map(letters).collect();
        Self::by(|name| {
            let name = letters(name);
            let typos_max = usize::from(name.len() >= MISSPELT_CHARS_MIN);
            words.iter().any(|word| {
                word.len().abs_diff(name.len()) <= typos_max
                    && strsim::osa_distance(word, &name) <= typos_max
            })
        })
    }

    fn by(is_meant: impl Fn(&str) -> bool) -> Self {
        if ACCESS.iter().chain(ACCESS_KEYS).any(|name| is_meant(name)) {
            Self::Access
        } else if CLUSTER.iter().any(|name| is_meant(name)) {
            Self::Cluster
        } else {
            Self::Harmless
        }
    }
}

/// Whether two values differ at most in the spelling of a boolean or the order of a list.
fn means_the_same(one: &str, other: &str) -> bool {
    fn items(list: &str) -> BTreeSet<&str> {
        list.split(',').map(str::trim).collect()
    }
    match (values::boolean(one), values::boolean(other)) {
        (Ok(one), Ok(other)) => one == other,
        _ => items(one) == items(other),
    }
}

impl Draft {
    /// Reports an ignored setting; `text` names it and gives the reason.
    ///
    /// # Errors
    /// The setting restricts access.
    pub(super) fn unused(&mut self, loss: Loss, text: String) -> Result<(), String> {
        match loss {
            Loss::Harmless => self.warnings.push(text),
            Loss::Cluster => self.first_start_errors.push(format!(
                "{text}\n  This setting decides which cluster the member belongs to: correct or remove it."
            )),
            Loss::Access => {
                return Err(format!(
                    "{text}\n  This setting restricts access, and would not be in force: correct or remove it."
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guarded_names_are_flags() {
        for name in ACCESS.iter().chain(CLUSTER).filter(|name| **name != "discovery-config") {
            assert!(table::find(name).is_some(), "{name}");
        }
    }

    #[test]
    fn variables_of_kubernetes_services_are_no_typos() {
        for name in ["PORT", "CERTS", "SERVICE_HOST", "INITIAL_CLUSTER_SIZE", "DISCOVERY_URL"] {
            assert_eq!(Loss::of_name(name), Loss::Harmless, "{name}");
        }
    }
}
