//! One member of etcd, as copies of its files describe it.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use quorate_daemon::flags::{of_etcd::EtcdSettings, read_text};
use serde_json::Value;

use super::directives::UnitSettings;

/// The program that keeps a member of etcd running.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Supervisor {
    /// systemd, with the unit's name, the names of the drop-ins that were read, and the rest of
    /// the unit.
    Unit { name: String, drop_ins: Vec<String>, directives: UnitSettings },
    /// The kubelet, with the container's name and namespace, each mount's path on the host, and
    /// the whole manifest.
    Pod { container: String, namespace: String, mounts: BTreeMap<String, String>, manifest: Value },
}

/// A member's settings, and what runs it.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) settings: EtcdSettings,
    pub(super) supervisor: Supervisor,
}

/// The copy of a file that a unit or a manifest names: its name for messages, and its text. It lies
/// beside `file`, under its whole path or under its last part.
pub(super) fn beside(file: &Path, named: &str) -> Result<(String, String), String> {
    let home = file.parent().unwrap_or(file);
    let named = Path::new(named);
    let whole = home.join(named.strip_prefix("/").unwrap_or(named));
    let short: PathBuf = home.join(named.file_name().unwrap_or_default());
    let Some(copy) = [&whole, &short].into_iter().find(|it| it.is_file() && *it != file) else {
        return Err(format!(
            "{} is needed: copy it from the host to {}, or create an empty one if the host has none",
            named.display(),
            short.display()
        ));
    };
    Ok((copy.display().to_string(), read_text(copy)?))
}

/// The arguments of a command that runs etcd itself. A wrapper could add any setting.
pub(super) fn arguments_of_etcd(command: &[String]) -> Result<&[String], String> {
    match command.split_first() {
        Some((program, rest)) if program.rsplit('/').next() == Some("etcd") => Ok(rest),
        Some((program, _)) => Err(format!(
            "it runs {program:?}, not etcd: in the copy, write the command that this runs in the end"
        )),
        None => Err("it has no command".to_owned()),
    }
}
