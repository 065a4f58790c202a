//! Describes a directory of release 0.3.0, from its hosts' files.

use std::{collections::BTreeSet, fs, path::Path};

use anyhow::{Context, Result, anyhow, ensure};
use quorate_cli_common::output;
use quorate_etcd_kv::auth::ROOT;
use quorate_keys::pki::certified_hosts;

use super::{
    Description, Mode, User, configuration::Configuration, description::Written, keys::LOOPBACK,
    probe::Cluster,
};
use crate::init::{files::Editor, hosts::Host};

/// The hosts are the folders with a configuration of their own name, also those made by hand.
pub(super) fn describe(directory: &Path) -> Result<Written> {
    let mut hosts = Vec::new();
    let mut first = None;
    for name in folders(&directory.join("hosts"))? {
        let path = directory.join("hosts").join(&name).join("quorate.yaml");
        let own = path.exists().then(|| Configuration::read(&path)).transpose()?;
        let Some(own) = own.filter(|it| it.text("name") == Some(&name)) else {
            let shown = directory.display();
            output::complain(format_args!(
                "warning: {shown}/hosts/{name} is left out, since it has no quorate.yaml with that name"
            ));
            continue;
        };
        let url = own.text("advertise-client-urls").and_then(|it| it.split(',').next());
        let place = url.unwrap_or_default().trim_start_matches("https://");
        let host = Host::parse(&format!("{name}={place}"));
        let host =
            host.map_err(|why| anyhow!("{}: advertise-client-urls: {why}", path.display()))?;
        ensure!(
            own.text("initial-advertise-peer-urls") == Some(&host.peer_url()),
            "{}: a description can give this member only the peer URL {}: move it there, or keep \
             this directory by hand, with `quorate pki`",
            path.display(),
            host.peer_url()
        );
        hosts.push(host);
        first.get_or_insert((own, path));
    }
    let (own, path) =
        first.with_context(|| format!("{} has no host: put one back", directory.display()))?;
    let required =
        |key| own.text(key).with_context(|| format!("{} lacks {key}: put it back", path.display()));
    let plain = if own.is_on("tikv") { Mode::Tikv } else { Mode::Raft };
    let mode = own.text("consensus").and_then(Mode::parse).filter(|it| it.signs()).unwrap_or(plain);
    let backup_to = required(if mode.signs() { "backup-dir" } else { "archive-to" })?.to_owned();
    let mut shared_hosts = certified_hosts(&path.with_file_name("tls.crt"))?.0;
    shared_hosts.retain(|it| {
        !LOOPBACK.contains(&it.as_str()) && hosts.iter().all(|host| host.address != *it)
    });
    let users = folders(&directory.join("clients"))?.into_iter();
    let users = users.filter(|it| it != ROOT && directory.join("pki/clients").join(it).is_dir());
    let users = users.map(|name| User { name, prefix: None }).collect();
    let wanted = Description { users, mode, shared_hosts, ..Description::new(hosts, backup_to) };
    let is_in_place = !path.with_file_name("install.sh").exists();
    Ok(Written::new(wanted, required("initial-cluster-token")?.to_owned(), is_in_place))
}

/// A folder stays when its member is removed by hand, and must not bring it back.
pub(super) fn without_former_members(written: &Written, cluster: &Cluster) -> Written {
    let mut wanted = written.wanted.clone();
    wanted.hosts.retain(|host| {
        let is_member = cluster.members.iter().any(|it| it.peer_ur_ls.contains(&host.peer_url()));
        if !is_member {
            output::complain(format_args!(
                "warning: {} is left out, since it is no member",
                host.text()
            ));
        }
        is_member
    });
    written.next(wanted)
}

/// Keeps the files that the hosts were given, by which `install.sh` knows that they are unedited.
pub(super) fn keep_first_files(editor: &mut Editor<'_>, written: &Written) -> Result<()> {
    for Host { name, .. } in written.wanted.hosts.iter().filter(|_| !written.is_in_place) {
        for file in ["quorate.yaml", "ca.crt", "backup.pub"] {
            if let Some(text) = editor.read(&format!("hosts/{name}/{file}"))? {
                editor.write(&format!("hosts/{name}/first/{file}"), &text)?;
            }
        }
    }
    Ok(())
}

/// The names of the directories in `parent`; none if that is missing.
pub(super) fn folders(parent: &Path) -> Result<BTreeSet<String>> {
    if !parent.exists() {
        return Ok(BTreeSet::new());
    }
    let paths = fs::read_dir(parent).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let paths = paths.with_context(|| format!("list {}", parent.display()))?.into_iter();
    Ok(paths
        .filter(|it| it.path().is_dir())
        .filter_map(|it| it.file_name().into_string().ok())
        .collect())
}
