//! The state of the host and of the files that came with `install.sh`. Reading it changes nothing.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs::{self, File},
    io::{ErrorKind, Read},
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use quorate_daemon::flags::read_text;

use super::{
    CONFIGURATION, DEFAULT_DATA_DIRECTORY, DESCRIPTION, DROP_IN_DIRECTORY, ETC, FIRST_INTERFACE,
    HAS_SERVED, INSTALLED, INTERFACE, PACKAGE, PROBE, PROGRAM, RESTART_DUE, USABLE,
    bucket::{self, BUCKET_FILE},
    commands::{command, printed, succeeds},
    request::Request,
    staging,
};
use crate::init::cluster::Configuration;

/// A key, a certificate or a list of changes that is larger than this is a mistake.
pub(super) const HOST_FILE_BYTES_MAX: u64 = 16 << 20;

/// The files whose content decides anything.
const NAMES: [&str; 17] = [
    CONFIGURATION,
    DESCRIPTION,
    BUCKET_FILE,
    "backup.key",
    "backup.pub",
    "backups.conf",
    "ca.crt",
    "changes",
    "copy-keys",
    "quorate-keys.path",
    "quorate-keys.service",
    "quorate.service",
    "root.pub",
    "signing.crt",
    "signing.key",
    "tls.crt",
    "tls.key",
];

/// The texts of a directory's files, by name.
pub(super) type Files = BTreeMap<&'static str, String>;

/// The unit's `ActiveState`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum UnitState {
    #[default]
    Stopped,
    /// The member has caught up with a majority.
    Serving,
    /// It starts or stops, or systemd does not answer.
    Unsettled,
}

/// `/usr/bin/quorate`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Program {
    #[default]
    Missing,
    /// A release without `install-host` and `backup restore --description`.
    Older,
    /// A release without `backup restore --others-join`.
    FirstInterface,
    Current,
}

#[derive(Debug, Default)]
pub(super) struct Observation {
    /// The files beside `install.sh`.
    pub(super) delivered: Files,
    /// In a directory of release 0.3.0, the files that the host was given.
    pub(super) first: Files,
    /// The files in `/etc/quorate`.
    pub(super) present: Files,
    /// Those files as they were installed.
    pub(super) installed: Files,
    /// The unit's installed `backups.conf`.
    pub(super) drop_in: Option<String>,
    pub(super) is_owned_by_kubeadm: bool,
    pub(super) has_served: bool,
    pub(super) is_restart_due: bool,
    pub(super) unit: UnitState,
    pub(super) has_unit: bool,
    pub(super) has_process: bool,
    pub(super) program: Program,
    /// `quorate.deb` was delivered, and dpkg has an older package or none. It is observed only for
    /// a request that concerns the package.
    pub(super) has_newer_package: bool,
    /// A data directory that is not empty. It is observed only for a new member, so that a dead
    /// disk holds up no other request.
    pub(super) occupied_directory: Option<PathBuf>,
    /// The mark of the data that is staged. It is observed only for a swap.
    pub(super) staged_mark: Option<String>,
}

impl Observation {
    pub(super) fn take(request: &Request) -> Result<Self> {
        let property =
            |name| printed(&["systemctl", "show", "--value", "--property", name, "quorate"]);
        let state = printed(&["systemctl", "is-active", "quorate"]);
        let mut seen = Self {
            delivered: read_files("")?,
            first: read_files("first")?,
            present: read_files(ETC)?,
            installed: read_files(INSTALLED)?,
            drop_in: read_file(&Path::new(DROP_IN_DIRECTORY).join("backups.conf"))?,
            is_owned_by_kubeadm: exists("/etc/quorate/before-kubeadm/quorate.json")?,
            has_served: exists(HAS_SERVED)?,
            is_restart_due: exists(RESTART_DUE)?,
            unit: unit_state(state.as_deref(), runs_systemd()),
            has_unit: property("LoadState").as_deref() != Some("not-found"),
            has_process: property("MainPID").is_some_and(|it| it != "0"),
            program: program()?,
            has_newer_package: false,
            occupied_directory: None,
            staged_mark: None,
        };
        let is_new_member = matches!(request, Request::Bootstrap | Request::Join { .. });
        let is_restore = matches!(
            request,
            Request::Resolve(_)
                | Request::Check(_)
                | Request::Restore(_)
                | Request::Stage(_)
                | Request::StagedBytes
                | Request::Room { .. }
                | Request::Swap { .. }
                | Request::Vacate { .. }
        );
        let is_upgrade = *request == Request::Update { may_restart: true };
        if (is_new_member || is_restore || is_upgrade) && exists(PACKAGE)? {
            seen.has_newer_package = is_package_newer()?;
        }
        if is_new_member {
            let joins = *request != Request::Bootstrap;
            for directory in [DEFAULT_DATA_DIRECTORY.into()].into_iter().chain(seen.data()?) {
                if holds_data(&directory, joins)? {
                    seen.occupied_directory.get_or_insert(directory);
                }
            }
        }
        if matches!(request, Request::Swap { .. })
            && let Some(data) = seen.data()?
        {
            seen.staged_mark = staging::staged_mark(&data)?;
        }
        Ok(seen)
    }

    /// The delivered `data-dir`. The unit's working directory is the root.
    fn data(&self) -> Result<Option<PathBuf>> {
        Ok(self.configuration()?.setting("data-dir")?.map(|it| Path::new("/").join(it)))
    }

    /// Whether the files are those of a move from etcd, whose member uses etcd's certificates.
    pub(super) fn is_move(&self) -> bool {
        !self.delivered.contains_key("tls.key")
    }

    /// Whether the delivered unit reads `bucket.env`.
    pub(super) fn unit_reads_bucket_file(&self) -> bool {
        let is_setting = |it: &str| it.starts_with("EnvironmentFile=") && it.ends_with(BUCKET_FILE);
        self.delivered.get("backups.conf").is_some_and(|it| it.lines().any(is_setting))
    }

    /// A delivered file that must be there.
    pub(super) fn file(&self, name: &str) -> Result<&str> {
        let text = self.delivered.get(name).map(String::as_str);
        text.with_context(|| format!("{name} is missing beside install.sh: run init again"))
    }

    /// The delivered configuration.
    pub(super) fn configuration(&self) -> Result<Configuration> {
        Configuration::parse(CONFIGURATION.to_owned(), self.file(CONFIGURATION)?.to_owned())
    }

    /// A setting of the host's own configuration.
    pub(super) fn present_setting(&self, key: &str) -> Result<Option<String>> {
        let Some(text) = self.present.get(CONFIGURATION).filter(|it| !it.trim().is_empty()) else {
            return Ok(None);
        };
        let parsed = Configuration::parse(format!("{ETC}/{CONFIGURATION}"), text.clone());
        parsed.context("repair this host's configuration, and repeat")?.setting(key)
    }

    /// Whether `init` has configured this host. The package's example has no token.
    pub(super) fn is_member(&self) -> Result<bool> {
        Ok(self.present_setting("initial-cluster-token")?.is_some())
    }

    /// The bucket's keys that the unit has, or is about to get.
    pub(super) fn bucket_variables(&self) -> Result<Vec<(&str, &str)>> {
        match (self.delivered.get(BUCKET_FILE), self.present.get(BUCKET_FILE)) {
            (Some(text), _) => bucket::variables(BUCKET_FILE, text),
            (None, Some(text)) => bucket::variables(&format!("{ETC}/{BUCKET_FILE}"), text),
            (None, None) => Ok(Vec::new()),
        }
    }
}

pub(super) fn runs_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Interprets the output of `systemctl is-active`.
pub(super) fn unit_state(printed: Option<&str>, runs_systemd: bool) -> UnitState {
    match printed {
        Some("active") => UnitState::Serving,
        Some("inactive" | "failed" | "unknown") => UnitState::Stopped,
        None if !runs_systemd => UnitState::Stopped,
        _ => UnitState::Unsettled,
    }
}

fn exists(path: &str) -> Result<bool> {
    Path::new(path).try_exists().with_context(|| format!("look for {path}"))
}

fn program() -> Result<Program> {
    let has =
        |version| printed(&[PROGRAM, "install-host", version, PROBE]).as_deref() == Some(USABLE);
    Ok(if !exists(PROGRAM)? {
        Program::Missing
    } else if has(INTERFACE) {
        Program::Current
    } else if has(FIRST_INTERFACE) {
        Program::FirstInterface
    } else {
        Program::Older
    })
}

fn is_package_newer() -> Result<bool> {
    let offered = printed(&["dpkg-deb", "--field", PACKAGE, "Version"])
        .context("dpkg-deb cannot read quorate.deb: copy the package again")?;
    let format = "${db:Status-Status} ${Version}";
    let present = printed(&["dpkg-query", "--show", "--showformat", format, "quorate"]);
    Ok(present.as_deref().and_then(|it| it.strip_prefix("installed ")).is_none_or(|version| {
        succeeds(&mut command(&["dpkg", "--compare-versions", version, "lt", &offered]))
    }))
}

/// A new disk that is mounted there has `lost+found`. A host that `joins` may keep the files that a
/// restore has set aside.
pub(super) fn holds_data(directory: &Path, joins: bool) -> Result<bool> {
    let is_spared = |name: &OsStr| name == "lost+found" || (joins && staging::is_set_aside(name));
    match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        entries => Ok(entries
            .with_context(|| format!("read {}", directory.display()))?
            .any(|entry| !entry.is_ok_and(|it| is_spared(&it.file_name())))),
    }
}

fn read_files(directory: &str) -> Result<Files> {
    let mut files = Files::new();
    for name in NAMES {
        if let Some(text) = read_file(&Path::new(directory).join(name))? {
            files.insert(name, text);
        }
    }
    Ok(files)
}

/// The text of a file, if it exists. Those that the server reads are decoded as it decodes them.
pub(super) fn read_file(path: &Path) -> Result<Option<String>> {
    let context = || format!("read {}", path.display());
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file.with_context(context)?,
    };
    if path.ends_with(CONFIGURATION) {
        return read_text(path).map(Some).map_err(anyhow::Error::msg);
    }
    let mut bytes = Vec::new();
    let length =
        file.take(HOST_FILE_BYTES_MAX + 1).read_to_end(&mut bytes).with_context(context)?;
    ensure!(
        length as u64 <= HOST_FILE_BYTES_MAX,
        "{} has more than {HOST_FILE_BYTES_MAX} bytes: put the right file back",
        path.display()
    );
    if path.extension().is_some_and(|it| it == "crt" || it == "key" || it == "pub") {
        return quorate_text::decode(&bytes).map(Some).with_context(context);
    }
    String::from_utf8(bytes).map(Some).with_context(context)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_directory_is_the_delivered_one_below_the_root() {
        let data = |text: &str| {
            let delivered = [(CONFIGURATION, text.to_owned())].into();
            Observation { delivered, ..Observation::default() }.data().unwrap()
        };
        assert_eq!(data("data-dir: srv/data\n"), Some("/srv/data".into()));
        assert_eq!(data("name: a\n"), None);
    }
}
