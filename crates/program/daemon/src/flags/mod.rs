//! A server's settings: etcd's flags, `ETCD_*` variables and configuration file.
//!
//! [`table`] has one row for each flag: what it sets, or why it has no effect here. [`help`]
//! renders that table. A flag overrides its variable, which overrides the default; with a
//! configuration file, both are ignored, as in etcd. Every error names the flag (or variable, or
//! file and key) and the value, unless that is secret. Sources: `etcd --help` of 3.7.2 and its
//! behaviour.
//!
//! Each row also declares its `modes` and what it protects, which `unused` enforces.
//!
//! This module turns text into [`Settings`]; it starts nothing.

pub(crate) mod added;
mod command_line;
mod config_file;
mod configured_member;
mod consensus;
mod effective;
pub mod help;
mod images;
mod modes;
pub mod of_etcd;
mod plain_listeners;
mod post_quantum;
mod settings;
pub mod table;
mod tls;
mod unknown;
mod unused;
mod upkeep;

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    path::Path,
};

use quorate_cli_common::{
    flags::{
        go_integer,
        secrets::{self, shown},
        sizes, values,
    },
    logging::LogConfig,
    terminal,
};
use quorate_etcd_server::ServerConfig;

use crate::{
    consensus::{ConsensusMode, SigningKeys},
    discovery::Discovery,
    traces::{ExportOptions, OtelVariables},
};
use command_line::Given;
use config_file::Setting;
pub use config_file::{read_text, repeated_yaml_key, yaml_documents};
pub use configured_member::configured_member;
pub use effective::EffectiveSetting;
pub use help::grammar;
use settings::Draft;
use table::{Effect, Flag, Protects};
pub use tls::TlsPlans;

/// The action that the command line requests.
#[derive(Debug)]
pub enum Action {
    /// Run a server.
    Serve(Box<Settings>),
    /// Print this help text.
    Help(String),
    /// Print the version, with this emulated etcd version.
    Version(String),
}

/// The complete configuration of a server process.
#[derive(Debug)]
pub struct Settings {
    /// The settings of the etcd server, with those of the extensions.
    pub server: ServerConfig,
    /// The peers that a process joins without becoming a member; empty for a member.
    pub join_urls: Vec<String>,
    /// The values of `--listen-peer-urls`.
    pub listen_peer_urls: Vec<String>,
    /// TLS for the client and peer ports.
    pub tls: TlsPlans,
    /// The versions and algorithms for every use of TLS.
    pub tls_policy: quorate_tls::Policy,
    /// The consensus mode.
    pub consensus: ConsensusMode,
    /// The member's keys, in a mode that signs.
    pub signing_keys: Option<SigningKeys>,
    /// The flags that were given, without their dashes.
    pub given: BTreeSet<&'static str>,
    /// Every setting with its origin.
    pub effective: Vec<EffectiveSetting>,
    /// Discovery of the initial members, if they are not listed.
    pub(crate) discovery: Discovery,
    /// Log outputs, level and format.
    pub(crate) log: LogConfig,
    /// Trace export options that have no flag.
    pub(crate) traces: ExportOptions,
    /// The disk of a story's member. No flag sets it.
    pub(crate) demo_disk: Option<std::sync::Arc<dyn quorate_vfs::Vfs>>,
    /// Warnings about settings that have no effect.
    pub warnings: Vec<String>,
}

/// Parses the arguments and the environment. `program` is the invoked name, for messages.
///
/// # Errors
/// A message for the user that names the problem.
pub fn read(
    program: &str,
    arguments: Vec<OsString>,
    environment: Vec<(OsString, OsString)>,
) -> Result<Action, String> {
    let arguments = arguments.into_iter().map(text).collect::<Result<Vec<String>, _>>()?;
    let given = command_line::parse(&arguments)
        .map_err(|error| format!("{error}\n{program} --help lists the flags"))?;
    if given.help || given.short_help {
        // etcd has no short help.
        let is_short = !given.help && program != "etcd";
        return Ok(Action::Help(if is_short { help::short() } else { help::long(program) }));
    }
    let otel = OtelVariables::of(&environment);
    let mut environment = etcd_variables(environment)?;
    let image = images::AuthVariables::take(&mut environment);
    for flag in table::flags() {
        let name = variable(flag.name);
        if environment.get(&name).is_some_and(|value| !value.is_empty()) {
            flag.check_present(&name)?;
        }
    }
    let mut draft = Draft::default();
    draft.upkeep.changes_need_connections = program == "etcd";
    let files = [
        (given.value("config-file"), "--config-file"),
        (environment.get(&variable("config-file")), "ETCD_CONFIG_FILE"),
    ];
    match files
        .into_iter()
        .find_map(|(path, place)| Some((path.filter(|it| !it.is_empty())?, place)))
    {
        Some((path, place)) => {
            draft.origins.note("config-file", path, place);
            apply_file(&mut draft, Path::new(path), &given, &environment)?;
        }
        // A unit's `--config-file=$FILE`, with the variable unset.
        None if environment.is_empty()
            && given.value("config-file").is_some()
            && given.values.len() == 1 =>
        {
            return Err("--config-file is empty, and nothing else is set: name the file, or \
                        leave the flag out"
                .to_owned());
        }
        None => apply_given(&mut draft, &given, &environment)?,
    }
    if given.version {
        return Ok(Action::Version(draft.reported_version));
    }
    let of_image = image.requirement(&draft.auth)?;
    draft.require_auth(of_image);
    draft.finish(otel).map(|settings| Action::Serve(Box::new(settings)))
}

fn text(argument: OsString) -> Result<String, String> {
    argument.into_string().map_err(|bad| match bad.to_string_lossy() {
        flag if flag.starts_with("--") => format!("{}: not UTF-8", secrets::name_only(&flag)),
        _ => "a value on the command line is not UTF-8".to_owned(),
    })
}

/// The environment variable of a flag.
pub fn variable(flag: &str) -> String {
    format!("ETCD_{}", flag.to_uppercase().replace('-', "_"))
}

fn etcd_variables(
    environment: Vec<(OsString, OsString)>,
) -> Result<BTreeMap<String, String>, String> {
    let ours = environment.into_iter().filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        (name.starts_with("ETCD_") || name == images::ALLOW_NONE).then_some((name, value))
    });
    ours.map(|(name, value)| match value.into_string() {
        Ok(value) => Ok((name, value)),
        Err(_) => Err(format!("{name}: not UTF-8")),
    })
    .collect()
}

/// Applies only the file, as etcd does. Flags and variables are reported as unused.
fn apply_file(
    draft: &mut Draft,
    path: &Path,
    given: &Given,
    environment: &BTreeMap<String, String>,
) -> Result<(), String> {
    let file = config_file::read(path)?;
    for (loss, text) in &file.unused {
        draft.unused(*loss, text.clone())?;
    }
    if file.settings.is_empty() {
        let refusal = format!(
            "--config-file {}: it sets nothing, so a new cluster without TLS would start in \
             default.etcd: put its content back, or leave the flag out",
            path.display()
        );
        let notes = file.unused.into_iter().map(|(_, text)| text);
        return Err([refusal].into_iter().chain(notes).collect::<Vec<_>>().join("\n"));
    }
    for Setting { flag, value, items, place, .. } in file.settings.values() {
        match apply(draft, flag, value, place) {
            Err(problem) if file.is_dormant(flag.name) => draft.warnings.push(problem),
            outcome => outcome?,
        }
        if let (Some(names), Some(items)) = (allowed_names(draft, flag.name), items) {
            // The flag's parser would split "Example, Inc." and accept a certificate for "Example".
            names.clone_from(items);
        }
    }
    let in_force = |flag: &str| match flag {
        "config-file" => path.to_str(),
        _ => file.settings.get(flag).map(|setting| &*setting.value),
    };
    for config_file::UnknownKey { key: name, value, text, .. } in
        file.unknown.iter().filter(|it| it.may_mean_flag)
    {
        let key = unknown::Unknown { name, value, text, suggested: unknown::closest_flag(name) };
        let stake =
            |flag: &Flag, value: &str| Protects::of_value(flag.name, value, in_force(flag.name));
        draft.check_unknown(&key, in_force, stake)?;
    }
    for (name, value) in environment {
        if !value.is_empty() && table::flags().all(|flag| variable(flag.name) != *name) {
            unknown_variable(draft, (name, value), in_force)?;
        }
    }
    // With a file, etcd advertises its default URL when none is given.
    draft.given.insert("advertise-client-urls");
    for flag in table::flags().filter(|flag| flag.name != "config-file") {
        let name = flag.name;
        let text = |place: String, value: &str| {
            format!("{place}={}: not used, only {} counts", shown(name, value), path.display())
        };
        if let Some(value) = given.value(name) {
            let loss = Protects::of_value(name, value, in_force(name));
            draft.unused(loss, text(format!("--{name}"), value))?;
        }
        if let Some(value) = environment.get(&variable(name)).filter(|value| !value.is_empty()) {
            let loss = Protects::of_variable(flag, value, in_force(name));
            draft.unused(loss, text(variable(name), value))?;
        }
    }
    Ok(())
}

/// Warns about an unknown variable, or rejects it if the setting that it resembles would be missed.
fn unknown_variable<'v>(
    draft: &mut Draft,
    (name, value): (&str, &str),
    in_force: impl Fn(&str) -> Option<&'v str>,
) -> Result<(), String> {
    let text = |hint: String| format!("{}: no such setting{hint}", secrets::name_only(name));
    if let Some((loss, hint)) = images::stake(name, value, &in_force) {
        return draft.unused(loss, text(hint));
    }
    let suggested = unknown::flag_of_variable(name);
    let text =
        text(suggested.map_or_default(|it| format!("; did you mean {}?", variable(it.name))));
    let name = unknown::without_prefix(name);
    let stake = |flag: &Flag, value: &str| Protects::of_meant_flag(flag, value, &in_force);
    draft.check_unknown(
        &unknown::Unknown { name, value, text: &text, suggested },
        &in_force,
        stake,
    )?;
    draft.unused(Protects::of_unknown_variable(name, value, in_force), text)
}

fn apply_given(
    draft: &mut Draft,
    given: &Given,
    environment: &BTreeMap<String, String>,
) -> Result<(), String> {
    let in_force = |flag: &str| {
        given.value(flag).or_else(|| environment.get(&variable(flag))).map(String::as_str)
    };
    for (name, value) in environment.iter().filter(|(_, value)| !value.is_empty()) {
        let Some(flag) = table::flags().find(|flag| variable(flag.name) == *name) else {
            unknown_variable(draft, (name, value), in_force)?;
            continue;
        };
        let Some(stronger) = given.value(flag.name) else {
            apply_spelt_as_in_go(draft, flag, value, name)?;
            continue;
        };
        let loss = Protects::of_variable(flag, value, Some(stronger));
        let value = shown(flag.name, value);
        let stronger = shown(flag.name, stronger);
        draft.unused(
            loss,
            format!("{name}={value}: not used, --{}={stronger} is given too", flag.name),
        )?;
    }
    for (name, value) in &given.values {
        if let Some(flag) = table::find(name) {
            apply_spelt_as_in_go(draft, flag, value, &format!("--{name}"))?;
        }
        if let Some(later) = given.value(name).filter(|later| *later != value) {
            let value = shown(name, value);
            let later = shown(name, later);
            let lost = format!("--{name}={value}: not used, --{name}={later} is given later");
            draft.warnings.push(lost);
        }
    }
    Ok(())
}

/// Applies a flag or a variable, where a number may be written as `0x10` or `1_000`.
fn apply_spelt_as_in_go(
    draft: &mut Draft,
    flag: &Flag,
    value: &str,
    place: &str,
) -> Result<(), String> {
    match go_integer(value, terminal::stands_in_for_etcd()).filter(|_| flag.is_number()) {
        Some(number) => apply(draft, flag, &number.to_string(), place),
        None => apply(draft, flag, value, place),
    }
}

/// Applies one setting that came from `place`.
fn apply(draft: &mut Draft, flag: &Flag, value: &str, place: &str) -> Result<(), String> {
    let Flag { name, default, .. } = flag;
    let bytes = if flag.value_name == "BYTES" { sizes::with_unit(value) } else { Ok(None) };
    let bytes = bytes.map_err(|problem| {
        format!("invalid value {} for {place}: {problem}", secrets::quoted(name, value))
    })?;
    let bytes = bytes.map(|bytes| bytes.to_string());
    let value = bytes.as_deref().unwrap_or(value);
    draft.origins.note(name, value, place);
    match flag.effect {
        Effect::Set(set, help) => {
            check(draft, name, value).and_then(|()| set(draft, value)).map_err(|problem| {
                let value = secrets::quoted(name, value);
                format!("invalid value {value} for {place}: {problem}\n  --{name} {default}\n      {help}")
            })?;
            draft.given.insert(name);
        }
        Effect::Ignored(reason) => {
            if default.trim_matches('\'') != value {
                draft.warnings.push(format!("{place}={}: {reason}", shown(name, value)));
            }
        }
        Effect::Absent(_) => flag.check_present(place)?,
        Effect::Refused(harmless, reason) => {
            if !harmless.contains(&value) {
                return Err(format!("{place}={} can't be served: {reason}", shown(name, value)));
            }
        }
    }
    Ok(())
}

/// Rejects values that the flag's own parser would misinterpret.
fn check(draft: &mut Draft, flag: &str, value: &str) -> Result<(), values::ValueError> {
    // Later errors would quote it as a path.
    if secrets::is_key_material(value) {
        return Err("give the path of a file, not its content".to_owned());
    }
    let restricts = flag == "host-whitelist" || allowed_names(draft, flag).is_some();
    if restricts && !value.is_empty() && value.split(',').all(|name| name.trim().is_empty()) {
        return Err("the list has no name, and would restrict nothing".to_owned());
    }
    // Typically the carriage return of an environment file that was written on Windows.
    if ["data-dir", "initial-cluster-token"].contains(&flag) && value.contains(char::is_control) {
        let value = secrets::quoted(flag, value);
        draft.first_start_errors.push(format!("--{flag} {value} holds a control character"));
    }
    Ok(())
}

/// The names that certificates must have, if `flag` sets any.
fn allowed_names<'d>(draft: &'d mut Draft, flag: &str) -> Option<&'d mut Vec<String>> {
    match flag {
        "client-cert-allowed-cn" => Some(&mut draft.client_tls.allowed_cns),
        "client-cert-allowed-hostname" => Some(&mut draft.client_tls.allowed_hostnames),
        "peer-cert-allowed-cn" => Some(&mut draft.peer_tls.allowed_cns),
        "peer-cert-allowed-hostname" => Some(&mut draft.peer_tls.allowed_hostnames),
        _ => None,
    }
}

#[cfg(test)]
mod protection_tests;
#[cfg(test)]
mod tests;
