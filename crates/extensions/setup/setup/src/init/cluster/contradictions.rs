//! Refuses a description that contradicts the directory's past or the running cluster.

use std::path::Path;

use quorate_description::reconcile;

use super::{
    Act, Mode,
    keys::ca_path,
    probe::{Answer, Cluster},
    steps::Situation,
};
use crate::init::hosts::Host;

/// The error names the contradiction and a way out.
pub(super) fn check(directory: &Path, situation: &Situation<'_>) -> Result<(), String> {
    check_past(situation)?;
    check_answers(situation)?;
    check_record(situation)?;
    check_reused_names(directory, situation)?;
    check_skipped_rounds(situation)?;
    match (situation.act, &situation.seen.cluster) {
        (Act::Renew { .. }, _) | (Act::Restore { .. }, None) => Ok(()),
        (Act::Restore { .. }, Some(cluster)) => check_known(situation, cluster),
        (_, Some(cluster)) => {
            check_known(situation, cluster)?;
            check_hosts(situation, cluster)?;
            check_cas(situation, cluster)
        }
        (_, None) => check_unseen(situation),
    }
}

fn check_past(situation: &Situation<'_>) -> Result<(), String> {
    let Situation { before, next, act, is_bootstrapped, seen, .. } = situation;
    let was = &before.wanted;
    let wanted = &next.wanted;
    let old = &was.authorities;
    let new = &wanted.authorities;
    let first = *old.start();
    let last = *old.end();
    let is_restore = matches!(act, Act::Restore { .. });
    let has_left =
        |host| seen.cluster.as_ref().is_some_and(|it| situation.member_of(host, it).is_none());
    let returning = wanted.hosts.iter().filter(|it| !was.hosts.contains(it) && has_left(it));
    let mut returning = returning.filter(|host| {
        next.retired_hosts.iter().chain(&before.retired_hosts).any(|it| it.name == host.name)
    });
    let of_host =
        wanted.user_names().find(|user| next.retired_hosts.iter().any(|it| it.name == *user));
    if let Some(name) = of_host {
        Err(format!(
            "the key of the retired host {name} could act as that user: give it another name"
        ))
    } else if wanted.mode != was.mode && (was.mode, wanted.mode) != (Mode::Raft, Mode::Tikv) {
        Err(format!(
            "mode is {}, and only raft can become tikv: put it back, or write another directory and \
             restore a backup into it",
            was.mode.name()
        ))
    } else if wanted.certificates < was.certificates || wanted.backup_key < was.backup_key {
        Err(format!(
            "certificates is at {} and backup-key at {}: neither goes back",
            was.certificates, was.backup_key
        ))
    } else if *new.start() < first || *new.end() < last || *new.end() > last + 1 {
        Err(format!("the newest CA is {last}: give authorities: [{last}], or add the next"))
    } else if *new.start() > last && *is_bootstrapped && !is_restore {
        Err(format!(
            "the members would refuse each other: first give authorities: [{last}, {}], and take its steps",
            last + 1
        ))
    } else if let Some(host) =
        returning.next().filter(|_| wanted.mode == Mode::Bft && *is_bootstrapped && !is_restore)
    {
        Err(format!(
            "under bft no name returns with a new machine: give {} another name",
            host.name
        ))
    } else {
        Ok(())
    }
}

/// A certificate names only its user, so a retired user's would log in as the next of that name.
fn check_reused_names(
    directory: &Path,
    Situation { before, next, seen, is_bootstrapped, .. }: &Situation<'_>,
) -> Result<(), String> {
    let trusted = &before.wanted.authorities;
    // The user is still there if the steps that retire it have never run.
    let is_deleted = |name: &str| {
        *is_bootstrapped
            && before.retired_users.iter().any(|it| it == name)
            && seen.cluster.as_ref().is_none_or(|it| !it.access.users.contains_key(name))
    };
    for name in next.wanted.user_names().filter(|name| is_deleted(name)) {
        let has_issued = |ca: &u64| ca_path(directory, *ca).join("clients").join(name).exists();
        let other_way = match (1..=*trusted.end()).rev().find(has_issued) {
            Some(ca) if ca < *trusted.start() => continue,
            Some(ca) => format!(", or first rotate the CA until authorities no longer has {ca}"),
            // A lost copy of the directory issued it, from a CA that this one cannot tell.
            None => String::new(),
        };
        return Err(format!(
            "{name} was retired, and its certificate would log in as the new user: choose another \
             name{other_way}"
        ));
    }
    Ok(())
}

fn check_answers(Situation { next, seen, .. }: &Situation<'_>) -> Result<(), String> {
    for host in &next.wanted.hosts {
        let name = &host.name;
        let url = host.client_url();
        match (seen.answer(host), &seen.cluster) {
            (Some(Answer::Stranger), _) => {
                return Err(format!(
                    "{name} shows a certificate of a CA that this directory lacks, at {url}: \
                     correct its address, stop the other server, or use that cluster's directory"
                ));
            }
            (Some(Answer::Member { cluster_id, .. }), Some(cluster))
                if *cluster_id != cluster.id =>
            {
                return Err(format!(
                    "{name} serves the cluster {cluster_id:x}, and others {:x}: stop the members of \
                     the one that is not meant",
                    cluster.id
                ));
            }
            _ => {}
        }
    }
    Ok(())
}

/// A restore may skip the rounds of a new CA, and its steps may never be taken. No other
/// steps may then give that CA to a member that runs: they would not restart it.
fn check_skipped_rounds(
    Situation { before, next, act, seen, .. }: &Situation<'_>,
) -> Result<(), String> {
    let written = &before.wanted.authorities;
    let has_skipped = |host: &&Host| {
        matches!(seen.answer(host), Some(Answer::Member { shows, accepts, .. })
            if accepts < written.start() || *shows + 1 < *written.end())
    };
    match next.wanted.hosts.iter().find(has_skipped) {
        Some(Host { name, .. }) if !matches!(act, Act::Restore { .. }) => Err(format!(
            "{name} still has a CA that an earlier --restore has replaced, and one member at a \
             time cannot follow: give --restore again, or keep the data by stopping all members \
             with `on NAME --stop`, and run init again"
        )),
        _ => Ok(()),
    }
}

/// Without a majority's word, a missing host cannot be told from a member.
fn check_unseen(
    Situation { before, next, act, is_bootstrapped, .. }: &Situation<'_>,
) -> Result<(), String> {
    let was = &before.wanted;
    let wanted = &next.wanted;
    let has_same_hosts = was.hosts.len() == wanted.hosts.len()
        && was.hosts.iter().all(|it| wanted.hosts.contains(it));
    if **act == Act::Update
        && (!is_bootstrapped || (has_same_hosts && was.authorities == wanted.authorities))
    {
        return Ok(());
    }
    Err("no majority of the members answers, so hosts and CAs cannot change: start the members, or \
         let this machine reach their client ports. If the cluster is lost, give --restore; if it \
         has never run, delete the file `founded`"
        .to_owned())
}

/// Only hosts that the description once had are ever removed.
fn check_known(situation: &Situation<'_>, cluster: &Cluster) -> Result<(), String> {
    let Some(member) = cluster.members.iter().find(|it| situation.host_of(it).is_none()) else {
        return Ok(());
    };
    Err(format!(
        "the cluster has the member {:?} at {:?}, and the description has no such name and address: \
         add it to hosts, or run `quorate ctl member remove {:016x}`",
        member.name,
        member.peer_ur_ls.join(","),
        member.id
    ))
}

fn check_hosts(situation: &Situation<'_>, cluster: &Cluster) -> Result<(), String> {
    let Situation { next, act, seen, .. } = situation;
    let is_bft = next.wanted.mode == Mode::Bft;
    for (old, _) in situation.leavers(cluster) {
        let clashes = |new: &&Host| new.name == old.name || new.peer_url() == old.peer_url();
        if let Some(new) =
            next.wanted.hosts.iter().find(clashes).filter(|_| is_bft || seen.serves(old))
        {
            return Err(format!(
                "{} is a member, so {} cannot have its name or address yet: add a host with another \
                 name and address, and retire this one",
                old.text(),
                new.text()
            ));
        }
    }
    let mut new = next.wanted.hosts.iter().filter(|it| !situation.before.wanted.hosts.contains(it));
    if let Some(Host { name, .. }) = new.find(|it| cluster.access.users.contains_key(&it.name)) {
        return Err(format!(
            "the host {name} could act as the cluster's user of that name: give it another"
        ));
    }
    let Act::Replace(name) = act else { return Ok(()) };
    let host = next.wanted.hosts.iter().find(|it| it.name == *name);
    let host =
        host.ok_or_else(|| format!("the description has no host {name:?}: give one of its names"))?;
    if is_bft || seen.serves(host) {
        let why = if is_bft {
            "under bft no name returns with a new machine".to_owned()
        } else {
            format!("{name} serves")
        };
        return Err(format!(
            "{why}: add a host with another name, retire this one, and leave out --replace"
        ));
    }
    Ok(())
}

/// A host that missed a step would be cut off by the next.
fn check_cas(situation: &Situation<'_>, cluster: &Cluster) -> Result<(), String> {
    let Situation { before, next, seen, .. } = situation;
    let old = &before.wanted.authorities;
    let new = &next.wanted.authorities;
    if old == new {
        return Ok(());
    }
    let is_ready = |host: &&Host| match seen.answer(host) {
        Some(Answer::Member { shows, accepts, .. }) => {
            // Only two CAs are ever trusted at once.
            accepts == old.end() && *shows + 1 >= *new.end()
        }
        _ => false,
    };
    let lagging = next.wanted.hosts.iter().find(|it| !is_ready(it));
    match lagging.or(situation.leavers(cluster).next().map(|(host, _)| host)) {
        Some(host) => Err(format!(
            "{} does not answer, or has not taken the last steps: put authorities back to {:?}, and \
             finish those first",
            host.name,
            old.clone().collect::<Vec<_>>()
        )),
        None => Ok(()),
    }
}

/// Refuses now what `ctl apply` or the restore would refuse.
fn check_record(Situation { act, seen, declared, .. }: &Situation<'_>) -> Result<(), String> {
    let Some(Cluster { access, .. }) = &seen.cluster else { return Ok(()) };
    let checked = if act.restores_own_backups() {
        declared.check_repository(access)
    } else if matches!(act, Act::Restore { .. } | Act::Renew { .. }) {
        // A restore replaces this cluster's limits and level, and a renewal applies nothing.
        declared.check_order(access)
    } else {
        reconcile(declared, access).map(drop)
    };
    checked.map_err(|refusal| refusal.to_string())
}
