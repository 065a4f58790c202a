//! The meaning of an unknown key or variable: the flag that its warning suggests, or the protection
//! that its words switch on.

use quorate_cli_common::flags::{closest, values};
use quorate_etcd_api::auth::AuthRequirement;

use super::{
    settings::Draft,
    table::{self, Flag, Kind, Protects},
    unused::{TYPO_CHARS_MIN, refuse_if_protecting},
};

/// Variables, without `ETCD_`, that images and clients of etcd read and that resemble a flag.
const OF_OTHER_PROGRAMS: [&str; 14] = [
    "BASE_DIR",
    "CA_CERT_FILE",
    "CLIENT_CA",
    "CLIENT_CACERT",
    "CLIENT_CA_CERT",
    "CLIENT_CERT",
    "CLIENT_CERT_KEY",
    "CLIENT_CERT_PATH",
    "CLIENT_CRT",
    "CLIENT_KEY",
    "CLIENT_URL",
    "CLIENT_URLS",
    "PEER_CERT",
    "PEER_KEY",
];

const AUTH_WORDS: [&str; 4] = ["authentication", "authorization", "auth", "rbac"];
const TLS_WORDS: [&str; 5] = ["tls", "ssl", "https", "security", "secure"];
const CERTIFICATE_WORDS: [&str; 4] = ["mtls", "mutual", "certificate", "cert"];
/// The words that may stand beside those in the name of a switch.
const OTHER_WORDS: [&str; 12] = [
    "enabled", "enable", "required", "require", "enforce", "force", "use", "with", "server",
    "client", "peer", "s",
];

/// The flag that the unknown variable `name` may be meant for.
pub(super) fn flag_of_variable(name: &str) -> Option<&'static Flag> {
    // The common prefix would make all short names alike.
    let name = without_prefix(name);
    // Kubernetes injects these for each service whose name begins with "etcd".
    let is_of_service = name.ends_with("SERVICE_HOST") || name.split('_').any(|it| it == "PORT");
    if is_of_service || OF_OTHER_PROGRAMS.contains(&name) {
        return None;
    }
    closest_flag(&name.to_lowercase().replace('_', "-"))
}

/// Bitnami's image writes the variables with `CFG_` into a configuration file.
pub(super) fn without_prefix(variable: &str) -> &str {
    variable.trim_start_matches("ETCD_").trim_start_matches("CFG_")
}

pub(super) fn closest_flag(name: &str) -> Option<&'static Flag> {
    table::find(&closest(name, table::flags().map(|flag| flag.name.to_owned()))?)
}

/// A protection that the words of a name switch on.
enum Switch {
    Authentication,
    /// It is in force if one of these flags is set.
    Tls(&'static [&'static str]),
}

impl Switch {
    /// Reads a name, in any style, that consists only of the words of a switch.
    fn of(name: &str) -> Option<Self> {
        let letters = name.to_lowercase().replace(|c: char| !c.is_alphanumeric(), "");
        let vocabulary = [&AUTH_WORDS[..], &TLS_WORDS, &CERTIFICATE_WORDS, &OTHER_WORDS].concat();
        let mut words = Vec::new();
        let mut rest = &*letters;
        while !rest.is_empty() {
            let word = *vocabulary.iter().find(|word| rest.starts_with(**word))?;
            rest = &rest[word.len()..];
            words.push(word);
        }
        let has = |any: &[&str]| words.iter().any(|word| any.contains(word));
        let is_of_peers = has(&["peer"]);
        let is_auth = has(&AUTH_WORDS);
        if has(&CERTIFICATE_WORDS) || (is_auth && (is_of_peers || has(&TLS_WORDS))) {
            Some(Self::Tls(if is_of_peers {
                &["peer-client-cert-auth", "peer-trusted-ca-file"]
            } else {
                &["client-cert-auth", "trusted-ca-file"]
            }))
        } else if is_auth {
            Some(if has(&["client"]) {
                Self::Tls(&["client-cert-auth"])
            } else {
                Self::Authentication
            })
        } else if is_of_peers {
            has(&TLS_WORDS).then_some(Self::Tls(&["peer-cert-file", "peer-auto-tls"]))
        } else {
            has(&TLS_WORDS).then_some(Self::Tls(&["cert-file", "auto-tls"]))
        }
    }
}

/// An unknown key or variable that has a value.
pub(super) struct Unknown<'a> {
    /// Its name, without a variable's prefix.
    pub(super) name: &'a str,
    pub(super) value: &'a str,
    /// The warning about it.
    pub(super) text: &'a str,
    /// The flag that the warning suggests.
    pub(super) suggested: Option<&'static Flag>,
}

impl Draft {
    /// Stops the start if `unknown` asks for a protection that is not in force. `stake` gives the
    /// loss if a flag lacks a value.
    ///
    /// Only the cluster's state says whether authentication is on, so that becomes a requirement.
    pub(super) fn check_unknown<'v>(
        &mut self,
        unknown: &Unknown<'_>,
        in_force: impl Fn(&str) -> Option<&'v str>,
        stake: impl Fn(&Flag, &str) -> Protects,
    ) -> Result<(), String> {
        let value = match &*unknown.value.to_lowercase() {
            // A block or a list has no text.
            "" | "true" | "yes" | "on" | "1" | "enabled" | "required" => "true",
            "false" | "no" | "off" | "disabled" => "false",
            _ => unknown.value,
        };
        let is_set = |flag: &&str| {
            in_force(flag).is_some_and(|it| !it.is_empty() && values::boolean(it) != Ok(false))
        };
        let loss = match Switch::of(unknown.name) {
            Some(_) if value == "false" => Protects::Nothing,
            Some(Switch::Authentication) if value == "true" => {
                // The settings are read once, and live as long as the process.
                let variable = format!("the unknown setting {}", unknown.name).leak();
                self.auth.requirement = Some(AuthRequirement { variable, root_hash: None });
                Protects::Nothing
            }
            Some(Switch::Tls(flags)) if value == "true" => {
                if flags.iter().any(is_set) {
                    Protects::Nothing
                } else {
                    Protects::Access
                }
            }
            Some(_) | None => unknown
                .suggested
                .filter(|flag| flag.name.len() >= TYPO_CHARS_MIN[0])
                .filter(|flag| flag.kind != Kind::Bool || values::boolean(value).is_ok())
                .map_or(Protects::Nothing, |flag| stake(flag, value)),
        };
        refuse_if_protecting(loss, unknown.text)
    }

    /// Sets the requirement of an image's variables, or else keeps that of an unknown setting.
    pub(super) fn require_auth(&mut self, of_image: Option<AuthRequirement>) {
        if of_image.is_some() {
            self.auth.requirement = of_image;
        } else if let Some(asked) = &self.auth.requirement
            && !self.has_initial_auth
        {
            self.first_start_errors.push(format!(
                "{} asks for authentication, which would not be in force: remove it, and use \
                 --initial-auth, ETCD_ROOT_PASSWORD or `quorate ctl auth enable`",
                asked.variable
            ));
        }
    }
}
