//! The variables that etcd's container images and early releases read, and etcd 3.7 does not.
//!
//! Those of Bitnami's image that ask for authentication are honoured, also beside a configuration
//! file. Others that protect are refused like any setting that would be ignored.

use std::{collections::BTreeMap, path::Path};

use quorate_etcd_api::auth::{AuthRequirement, AuthSettings, PASSWORD_BYTES_MAX, hash_password};

use super::{config_file::read_text, table::Protects, variable};

pub(super) const ALLOW_NONE: &str = "ALLOW_NONE_AUTHENTICATION";
const PASSWORD: &str = "ETCD_ROOT_PASSWORD";
const PASSWORD_FILE: &str = "ETCD_ROOT_PASSWORD_FILE";

/// The names whose misspellings, or use as keys of a file, would leave authentication off.
pub(super) const PASSWORD_NAMES: [(&str, Protects); 3] = [
    ("root-password", Protects::Access),
    ("root-passwd", Protects::Access),
    ("root-password-file", Protects::Access),
];

/// Variables that stand for a flag of another name.
const RENAMED: [(&str, &str); 4] = [
    ("ETCD_CA_FILE", "trusted-ca-file"),
    ("ETCD_PEER_CA_FILE", "peer-trusted-ca-file"),
    ("ETCD_CONF_FILE", "config-file"),
    ("ETCD_CONFIGFILE", "config-file"),
];

/// The variables that ask for authentication. It has no `Debug`, since it holds a password.
pub(super) struct AuthVariables {
    password: Option<String>,
    password_file: Option<String>,
    /// The variable that forbids a cluster without authentication, though it gives no password.
    forbids_none: Option<&'static str>,
}

impl AuthVariables {
    /// Removes them from `environment`. An empty password is typically an unset `${PASSWORD}` in a
    /// Compose file, so it asks for authentication unless [`ALLOW_NONE`] says yes.
    pub(super) fn take(environment: &mut BTreeMap<String, String>) -> Self {
        let empty = [
            (PASSWORD, "the empty ETCD_ROOT_PASSWORD"),
            (PASSWORD_FILE, "the empty ETCD_ROOT_PASSWORD_FILE"),
        ]
        .into_iter()
        .find(|(name, _)| environment.get(*name).is_some_and(String::is_empty));
        let mut take = |name: &str| environment.remove(name).filter(|value| !value.is_empty());
        Self {
            password: take(PASSWORD),
            password_file: take(PASSWORD_FILE),
            forbids_none: match take(ALLOW_NONE) {
                Some(value) => (!is_yes(&value)).then_some(ALLOW_NONE),
                None => empty.map(|(_, text)| text),
            },
        }
    }

    /// Reads and hashes the password. The file overrides the variable, as in the image.
    pub(super) fn requirement(
        self,
        auth: &AuthSettings,
    ) -> Result<Option<AuthRequirement>, String> {
        let (variable, password) = match (self.password_file, self.password) {
            (Some(path), _) => {
                // The error would quote the path, which may be the password itself.
                let text = read_text(Path::new(&path))
                    .map_err(|_| format!("{PASSWORD_FILE} names no readable text file"))?;
                (PASSWORD_FILE, text.trim_end_matches('\n').to_owned())
            }
            (None, Some(password)) => (PASSWORD, password),
            (None, None) => {
                let required_by = |variable| AuthRequirement { variable, root_hash: None };
                return Ok(self.forbids_none.map(required_by));
            }
        };
        let chars_min = usize::from(auth.password_chars_min).max(1);
        if password.chars().count() < chars_min || password.len() > PASSWORD_BYTES_MAX {
            return Err(format!(
                "{variable}: give a password of at least {chars_min} characters and at most \
                 {PASSWORD_BYTES_MAX} bytes"
            ));
        }
        let hash = hash_password(password.as_bytes(), auth.bcrypt_cost)
            .map_err(|error| format!("{variable}: {error}"))?;
        Ok(Some(AuthRequirement { variable, root_hash: Some(hash) }))
    }
}

/// The stake of ignoring the variable `name`, and a hint, if it is one of an image's.
pub(super) fn stake<'v>(
    name: &str,
    value: &str,
    in_force: impl Fn(&str) -> Option<&'v str>,
) -> Option<(Protects, String)> {
    if ["ETCD_START_FROM_SNAPSHOT", "ETCD_DISASTER_RECOVERY"].contains(&name) && is_yes(value) {
        return Some((Protects::Cluster, "; restore with `quorate backup restore`".to_owned()));
    }
    let (_, flag) = RENAMED.iter().find(|(old, _)| *old == name)?;
    let is_replaced = in_force(flag).is_some_and(|value| !value.is_empty());
    let loss = if is_replaced { Protects::Nothing } else { Protects::Access };
    Some((loss, format!("; its name here is {}", variable(flag))))
}

fn is_yes(value: &str) -> bool {
    ["yes", "true", "1"].iter().any(|yes| value.eq_ignore_ascii_case(yes))
}
