//! Brings a directory's files up to a description.

use anyhow::{Context, Result, anyhow};
use quorate_archive_target::TargetUrl;
use quorate_cli_common::output::listed;

use super::{
    Act, BOOTSTRAPPED, Mode, RESTORE,
    changes::Changes,
    configuration::{Configuration, initial_cluster},
    description::Written,
    keys,
};
use crate::init::{
    files::Editor,
    hosts::Host,
    target::Backups,
    texts::{self, CLIENT_FILES},
};

const ON: &str = include_str!("on.sh");
const BUCKET_ENV: &str = "# The bucket's keys, unless the hosts have an identity: NAME=VALUE on each line, without `export`.
# AWS_ACCESS_KEY_ID=
# AWS_SECRET_ACCESS_KEY=
";

/// `home` is the directory's absolute path, and `before` is `None` for a new one. `members` are
/// the hosts of the cluster's members, retired or not.
pub(super) fn write(
    editor: &mut Editor<'_>,
    home: &str,
    before: Option<&Written>,
    next: &Written,
    act: &Act,
    members: &[&Host],
    changes: &Changes,
) -> Result<()> {
    let wanted = &next.wanted;
    let backups = Backups::new(&next.wanted.backup_to, next.is_in_place);
    let backups = backups.map_err(|why| anyhow!(why))?;
    // All are made before one is written, since any may be refused.
    let configurations = wanted.hosts.iter().map(|host| match before {
        Some(before) => changed(editor, (before, next), (act, members), &backups, host),
        None => Configuration::first(home, next, &backups, host),
    });
    let mut configurations = configurations.collect::<Result<Vec<_>>>()?;
    if next.is_in_place && act.restores_once(wanted.mode) {
        // No member may bootstrap a cluster in an empty directory, wherever the steps end.
        configurations.iter_mut().try_for_each(|it| it.set("initial-cluster-state", "existing"))?;
    }
    keys::write(editor, before, next, act)?;
    write_profile(editor, home, &wanted.hosts)?;
    if let Act::Restore { mark, .. } = act {
        editor.write(RESTORE, mark)?;
    } else if editor.read(RESTORE)?.is_some() {
        editor.write(RESTORE, "")?;
    }
    changes.write(editor)?;
    let changes = changes.text();
    let mut secrets = None;
    if !next.is_in_place {
        editor.write("on", ON)?;
        if backups.directory.is_none() {
            let text = editor.read("bucket.env")?.unwrap_or_else(|| BUCKET_ENV.to_owned());
            editor.write("bucket.env", &text)?;
            secrets = Some(text)
                .filter(|text| text.lines().any(|it| !it.is_empty() && !it.starts_with('#')));
        } else if restores_from_bucket(act) && editor.read("bucket.env")?.is_none() {
            // `on` sends it to the host that restores.
            editor.write("bucket.env", BUCKET_ENV)?;
        }
    }
    for (host, configuration) in wanted.hosts.iter().zip(configurations) {
        let mut files = vec![("quorate.yaml", configuration.content)];
        if !next.is_in_place {
            files.push(("address", format!("{}\n", host.address)));
            // A drill has none, so that its hosts take the files of the next drill.
            files.extend((!changes.is_empty()).then(|| ("changes", changes.clone())));
            files.push(("quorate.service", texts::UNIT.to_owned()));
            files.push(("backups.conf", backups.drop_in()));
            files.push(("install.sh", texts::INSTALL.to_owned()));
            files.extend(secrets.clone().map(|text| ("bucket.env", text)));
        }
        for (name, text) in files {
            editor.write(&format!("hosts/{}/{name}", host.name), &text)?;
        }
    }
    // A retired host is stopped with these files, and learns of the change from them.
    for Host { name, .. } in &next.retired_hosts {
        if !next.is_in_place && editor.read(&format!("hosts/{name}/install.sh"))?.is_some() {
            editor.write(&format!("hosts/{name}/changes"), &changes)?;
            editor.write(&format!("hosts/{name}/install.sh"), texts::INSTALL)?;
        }
    }
    Ok(())
}

fn restores_from_bucket(act: &Act) -> bool {
    let is_bucket = |source| matches!(TargetUrl::parse(source), Ok(TargetUrl::Bucket(_)));
    matches!(act, Act::Restore { source, .. } if is_bucket(source))
}

/// A host's configuration, with the keys that follow from the description.
fn changed(
    editor: &Editor<'_>,
    (before, next): (&Written, &Written),
    (act, members): (&Act, &[&Host]),
    backups: &Backups<'_>,
    host: &Host,
) -> Result<Configuration> {
    let was = &before.wanted;
    let wanted = &next.wanted;
    let read = |host: &Host| {
        Configuration::read(&editor.root.join(format!("hosts/{}/quorate.yaml", host.name)))
    };
    let is_known = was.hosts.contains(host);
    // A host whose retirement is taken back before its steps has never left. Without a majority's
    // word, that cannot be ruled out.
    let may_be_member = members.contains(&host) || members.is_empty();
    let kept = (!is_known && may_be_member).then(|| read(host).ok()).flatten();
    let kept = kept.filter(|it| it.text("initial-advertise-peer-urls") == Some(&host.peer_url()));
    let is_back = kept.is_some();
    let mut configuration = if is_known {
        read(host)?
    } else if let Some(kept) = kept {
        kept
    } else {
        let own = was.hosts.iter().find(|it| it.name == host.name);
        let model =
            own.or(was.hosts.iter().find(|it| wanted.hosts.contains(it))).or(was.hosts.first());
        let model = model.context("the directory has no host")?;
        let model_file = read(model)?;
        // An interrupted run may have moved it already.
        let is_moved = model_file.text("initial-advertise-peer-urls") == Some(&host.peer_url())
            && own.is_some();
        if is_moved { model_file } else { model_file.moved(model, host)? }
    };
    // A Byzantine-safe member joins by the whole list, which on a host `install.sh` is given.
    let is_restore = matches!(act, Act::Restore { .. });
    let lists_all = next.is_in_place && wanted.mode == Mode::Bft && !is_restore;
    let leavers = next.retired_hosts.iter().filter(|it| lists_all && members.contains(it));
    let listed = wanted.hosts.iter().chain(leavers);
    configuration.set("initial-cluster", initial_cluster(listed))?;
    if wanted.backup_to != was.backup_to || is_back {
        let (key, target) = if wanted.mode.signs() {
            ("backup-dir", backups.url())
        } else {
            ("archive-to", backups.target.to_owned())
        };
        configuration.set(key, target)?;
    }
    if wanted.mode == Mode::Tikv {
        configuration.set("tikv", true)?;
    }
    // On a host, `install.sh` sets the state.
    let joins = !is_known || *act == Act::Replace(host.name.clone());
    let is_bootstrapped = editor.root.join(BOOTSTRAPPED).exists();
    if next.is_in_place && (is_restore || !is_bootstrapped) {
        configuration.set("initial-cluster-state", "new")?;
    } else if next.is_in_place && joins {
        configuration.set("initial-cluster-state", "existing")?;
    }
    Ok(configuration)
}

/// The operator's own lines stay.
fn write_profile(editor: &mut Editor<'_>, home: &str, hosts: &[Host]) -> Result<()> {
    let own = texts::profile(home, &listed(hosts.iter().map(Host::client_url)), &CLIENT_FILES);
    let is_own = |line: &str| own.lines().any(|it| it.split('=').next() == line.split('=').next());
    let old = editor.read("ctl.env")?.unwrap_or_default();
    let added: String = old.split_inclusive('\n').filter(|line| !is_own(line)).collect();
    editor.write("ctl.env", &format!("{own}{added}"))
}
