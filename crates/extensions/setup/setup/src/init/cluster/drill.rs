//! A restore drill: a cluster of its own on other hosts, restored from production's backups.
//!
//! Its files are in the folder `drill`, and no other file of the directory changes. It has its own
//! CA, so neither cluster admits the other's members or users. Its token differs, so `install.sh`
//! refuses every step on a host of production. Its configurations name no repository.

use std::{
    fs,
    net::{IpAddr, ToSocketAddrs},
    os::unix::fs::symlink,
    path::Path,
};

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::{
    Act, Description,
    changes::{self, Changes},
    configuration::Configuration,
    contents,
    description::Written,
    probe::Observation,
    report, repository,
    steps::Situation,
};
use crate::init::{
    files::{self, Editor},
    home_of,
    hosts::Host,
    target::Backups,
};

const FOLDER: &str = "drill";
/// The file by which a drill's folder is known.
pub(super) const MARK: &str = ".drill";
/// `backup restore --drill` drops it, and so finds production's backups by the token.
pub(in crate::init) const TOKEN_SUFFIX: &str = "-drill";
const BACKUP_KEYS: [&str; 6] = [
    "archive-to",
    "archive-retention",
    "backup-dir",
    "backup-interval",
    "backup-keep",
    "backup-encrypt-to",
];
/// The only setting that is copied, since others may connect a member to production.
const QUOTA: &str = "quota-backend-bytes";

/// Writes the drill's folder in the place of an earlier one, and returns the steps. `before` is
/// production as it was last written, and `next` as it is described.
pub(super) fn write(
    directory: &Path,
    before: &Written,
    next: &Written,
    hosts: &[Host],
    act: &Act,
) -> Result<String> {
    check_apart(next, hosts)?;
    repository::check(directory, before, next, act)?;
    let wanted = Description {
        users: before.wanted.users.clone(),
        mode: before.wanted.mode,
        ..Description::new(hosts.to_vec(), before.wanted.backup_to.clone())
    };
    wanted.check(before.is_in_place).map_err(|why| anyhow!("--drill: {why}"))?;
    let drill = Written::new(wanted, format!("{}{TOKEN_SUFFIX}", before.token), before.is_in_place);
    // Production's own declaration, so that the drill refuses what a restore would refuse.
    let declared = Changes::read(directory)?.declare(directory, before)?;
    let model = before.wanted.hosts.first().context("the directory has no host")?;
    let model = Configuration::read(&directory.join(format!("hosts/{}/quorate.yaml", model.name)))?;

    let folder = directory.join(FOLDER);
    remove_earlier(&folder)?;
    let home = home_of(&folder)?;
    files::create(Path::new(&home), |draft| {
        let mut editor = Editor { root: draft, changed: Vec::new() };
        editor.write(MARK, "")?;
        if let Some(text) = files::read_if_present(&directory.join("bucket.env"))? {
            editor.write("bucket.env", &text)?;
        }
        contents::write(&mut editor, &home, None, &drill, act, &[], &Changes::default())?;
        changes::write_declaration(&mut editor, &drill, &declared)?;
        hosts.iter().try_for_each(|host| detach(&mut editor, &drill, host, &model))?;
        let key = draft.join("backup.key");
        fs::remove_file(&key).and_then(|()| symlink("../backup.key", &key)).context("link the key")
    })?;
    let situation = Situation {
        before: &drill,
        next: &drill,
        act,
        seen: &Observation::default(),
        declared: &declared,
        is_bootstrapped: false,
        is_drill: true,
    };
    report(&folder, &situation, &["hosts".into()])
}

/// Refuses a name, an address or, on this machine, a port that production has or had.
fn check_apart(production: &Written, hosts: &[Host]) -> Result<()> {
    let own = production.wanted.hosts.iter().chain(&production.retired_hosts);
    let own: Vec<_> = own.map(|it| (it, Machine::at(&it.address))).collect();
    let shared: Vec<_> = production.wanted.shared_hosts.iter().map(|it| Machine::at(it)).collect();
    for host in hosts {
        let machine = Machine::at(&host.address);
        let collides = |(other, other_machine): &&(&Host, Machine<'_>)| {
            other.name == host.name
                || if production.is_in_place {
                    other.port.abs_diff(host.port) < 2
                } else {
                    other_machine.is(&machine)
                }
        };
        if let Some((other, _)) = own.iter().find(collides) {
            bail!(
                "--drill: {} has the name or the address of {}, which is or was a host of \
                 production: give the drill hosts of its own",
                host.text(),
                other.text()
            );
        }
        ensure!(
            production.is_in_place || !shared.iter().any(|it| it.is(&machine)),
            "--drill: {} is among production's shared-hosts: give the drill hosts of its own",
            host.text()
        );
    }
    Ok(())
}

/// A host name or an IP address, with all that it resolves to here.
struct Machine<'a> {
    name: &'a str,
    addresses: Vec<IpAddr>,
}

impl<'a> Machine<'a> {
    /// A name that only `ssh` can resolve has no addresses. The token then protects production.
    fn at(name: &'a str) -> Self {
        let found = (name, 0).to_socket_addrs().into_iter().flatten();
        let addresses = found.map(|it| it.ip().to_canonical()).collect();
        Self { name: name.trim_end_matches('.'), addresses }
    }

    fn is(&self, other: &Self) -> bool {
        self.name.eq_ignore_ascii_case(other.name)
            || self.addresses.iter().any(|it| other.addresses.contains(it))
    }
}

fn remove_earlier(folder: &Path) -> Result<()> {
    if !folder.exists() {
        return Ok(());
    }
    let shown = folder.display();
    ensure!(folder.join(MARK).exists(), "{shown} is not the folder of a drill: move it away");
    let hosts = super::adoption::folders(&folder.join("hosts"))?;
    ensure!(
        hosts.iter().all(|it| !folder.join(format!("hosts/{it}/data")).exists()),
        "{shown} holds the data of an earlier drill: stop its members, and delete that folder"
    );
    fs::remove_dir_all(folder).with_context(|| format!("remove {shown}"))
}

/// Takes the repository out of a host's files, and gives it production's quota.
fn detach(
    editor: &mut Editor<'_>,
    drill: &Written,
    host: &Host,
    model: &Configuration,
) -> Result<()> {
    let name = format!("hosts/{}/quorate.yaml", host.name);
    let mut own = Configuration::read(&editor.root.join(&name))?.without(&BACKUP_KEYS)?;
    if let Some(quota) = model.setting(QUOTA)? {
        own.set(QUOTA, quota)?;
    }
    editor.write(&name, &own.content)?;
    if drill.is_in_place {
        return Ok(());
    }
    // The unit gets neither the bucket's keys nor the right to write to the share.
    let backups = Backups::new(&drill.wanted.backup_to, false).map_err(|why| anyhow!(why))?;
    let share = backups.directory.map_or_default(|it| format!("# Backups: {it}\n"));
    let text = format!("{share}# A drill writes no backups.\n");
    editor.write(&format!("hosts/{}/backups.conf", host.name), &text)
}
