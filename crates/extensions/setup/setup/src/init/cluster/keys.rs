//! The directory's CAs, certificates and backup keys.
//!
//! Each CA is a directory of `quorate pki`. The first also certifies the members' signing
//! keys for good, since a cluster cannot change their root.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result};
use quorate_age::{BackupIdentities, BackupKeyPair, BackupKeySuite, BackupRecipients};
use quorate_cli_common::output;
use quorate_keys::pki::{Applicant, HolderRole, PkiDirectory, certified_hosts, last_certificate};

use super::{Act, adoption::folders, description::Written};
use crate::init::{
    files::{self, Editor},
    hosts::Host,
};

/// Every certificate of a member is also valid for these, so that tools work on its host.
pub(super) const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

pub(super) fn ca_path(directory: &Path, serial: u64) -> PathBuf {
    directory.join(if serial == 1 { "pki".to_owned() } else { format!("pki-{serial}") })
}

/// Writes the keys that `next` asks for and `before` lacks. `before` is `None` for a new directory.
pub(super) fn write(
    editor: &mut Editor<'_>,
    before: Option<&Written>,
    next: &Written,
    act: &Act,
) -> Result<()> {
    let was = before.map(|it| &it.wanted);
    let wanted = &next.wanted;
    if was.is_none_or(|was| was.backup_key != wanted.backup_key) {
        add_backup_key(editor)?;
    }
    BackupRecipients::read(&editor.root.join("backup.pub"))?;
    for serial in wanted.authorities.clone() {
        let path = ca_path(editor.root, serial);
        if was.is_none_or(|was| serial > *was.authorities.end()) && !path.exists() {
            PkiDirectory::init(&path, &next.token, false, &[])?;
        }
    }
    let (days, is_renewal) = if let Act::Renew { days } = act {
        (days.unwrap_or(wanted.days), true)
    } else {
        (wanted.days, was.is_none_or(|was| was.certificates != wanted.certificates))
    };
    let mut issuer = Issuer { editor, next, validity: Duration::from_hours(24 * days) };
    let of_members = *wanted.authorities.start();
    let of_users = *wanted.authorities.end();
    for host in &wanted.hosts {
        let name = &host.name;
        let home = format!("hosts/{}", host.name);
        let was = was.filter(|was| was.hosts.contains(host));
        let last = was.map(|_| certified_hosts(&issuer.editor.root.join(&home).join("tls.crt")));
        let (hosts, member_id) = last.and_then(Result::ok).unzip();
        let hosts =
            hosts.filter(|_| was.is_some_and(|was| was.shared_hosts == wanted.shared_hosts));
        // A replaced or restored member has another id than the one that a certificate may bind.
        let keeps_id = !matches!(act, Act::Restore { .. }) && *act != Act::Replace(name.clone());
        let is_outdated = hosts.is_none() || (member_id.flatten().is_some() && !keeps_id);
        if is_renewal || is_outdated || was.is_none_or(|was| *was.authorities.start() != of_members)
        {
            let hosts = hosts.unwrap_or_else(|| hosts_of(host, &wanted.shared_hosts));
            let member_id = member_id.flatten().filter(|_| keeps_id);
            issuer.certify(
                of_members,
                &Applicant { hosts, member_id, ..issuer.applicant(HolderRole::Member, name) },
                &home,
            )?;
        }
        if wanted.mode.signs() && was.is_none() {
            issuer.give_signing_key(host)?;
        }
        issuer
            .editor
            .copy(&issuer.editor.root.join("backup.pub"), &format!("{home}/backup.pub"))?;
    }
    for user in wanted.user_names() {
        let home = format!("clients/{user}");
        let was = was.filter(|was| was.user_names().any(|it| it == user));
        let is_missing = !issuer.editor.root.join(&home).join("tls.key").exists();
        if is_renewal || is_missing || was.is_none_or(|was| *was.authorities.end() != of_users) {
            issuer.certify(of_users, &issuer.applicant(HolderRole::Client, user), &home)?;
        }
    }
    issuer.write_trust()?;
    if was.is_some_and(|was| is_renewal || was.authorities != wanted.authorities) {
        issuer.warn_of_other_holders(was.map_or(of_members, |was| *was.authorities.start()))?;
    }
    Ok(())
}

fn hosts_of(host: &Host, shared: &[String]) -> Vec<String> {
    let others = shared.iter().map(String::as_str).chain(LOOPBACK).filter(|it| *it != host.address);
    [&*host.address].into_iter().chain(others).map(str::to_owned).collect()
}

/// The earlier private keys stay, for the earlier backups. So do all public keys but the first,
/// such as an escrow's.
fn add_backup_key(editor: &mut Editor<'_>) -> Result<()> {
    let pair = BackupKeyPair::generate(BackupKeySuite::Hybrid).context("generate a key")?;
    let private = [&**pair.private, &editor.read("backup.key")?.unwrap_or_default()].concat();
    BackupIdentities::parse(&private)
        .context("add a key to backup.key; move its last lines, the oldest keys, elsewhere")?;
    editor.write("backup.key", &private)?;
    let old = editor.read("backup.pub")?.unwrap_or_default();
    let first = old.split_inclusive('\n').find(|it| !it.trim().is_empty() && !it.starts_with('#'));
    let public =
        first.map_or_else(|| pair.public.clone(), |first| old.replacen(first, &pair.public, 1));
    editor.write("backup.pub", &public)
}

/// `bundle` without the PEM sections of `own`, also if an editor has changed their white space.
/// Otherwise a retired CA would stay, as if the operator had added it.
fn without(bundle: &str, own: &str) -> String {
    let packed = |text: &str| text.split_whitespace().collect::<String>();
    let own_packed = packed(own);
    let mut kept = String::new();
    let mut section_start = None;
    for line in bundle.replace(own, "").split_inclusive('\n') {
        if line.trim_start().starts_with("-----BEGIN ") {
            section_start = Some(kept.len());
        }
        kept += line;
        if let Some(start) = section_start.take_if(|_| line.trim_start().starts_with("-----END "))
            && kept.get(start..).is_some_and(|section| own_packed.contains(&packed(section)))
        {
            kept.truncate(start);
        }
    }
    kept
}

struct Issuer<'a, 'e> {
    editor: &'a mut Editor<'e>,
    next: &'a Written,
    validity: Duration,
}

impl Issuer<'_, '_> {
    fn applicant(&self, role: HolderRole, name: &str) -> Applicant {
        let name = name.to_owned();
        let hosts = Vec::new();
        Applicant { role, name, member_id: None, hosts, validity: self.validity, suite: None }
    }

    fn open(&self, serial: u64) -> Result<PkiDirectory> {
        let mut pki = PkiDirectory::open(&ca_path(self.editor.root, serial))?;
        // Otherwise the new certificates would end early, with the CA.
        if pki.ca_validity() + Duration::from_hours(24) < self.validity {
            pki.renew_ca()?;
        }
        Ok(pki)
    }

    /// Puts a new key and its certificate into `home`. The earlier ones stay with their CA.
    fn certify(&mut self, serial: u64, applicant: &Applicant, home: &str) -> Result<()> {
        let pki = self.open(serial)?;
        let folder = if applicant.role.is_server() { "members" } else { "clients" };
        let is_known =
            ca_path(self.editor.root, serial).join(folder).join(&applicant.name).exists();
        let certificate =
            if is_known { pki.reissue(applicant)? } else { pki.issue(applicant)?.join("tls.crt") };
        self.editor.copy(&certificate.with_extension("key"), &format!("{home}/tls.key"))?;
        self.editor.copy(&certificate, &format!("{home}/tls.crt"))
    }

    fn give_signing_key(&mut self, host: &Host) -> Result<()> {
        let pki = ca_path(self.editor.root, 1);
        let name = &host.name;
        let issued = pki.join("members").join(name);
        if !issued.exists() {
            self.open(1)?.issue(&Applicant {
                hosts: hosts_of(host, &[]),
                ..self.applicant(HolderRole::Member, name)
            })?;
        }
        let certificate = last_certificate(&issued, "signing")?;
        self.editor
            .copy(&certificate.with_extension("key"), &format!("hosts/{name}/signing.key"))?;
        self.editor.copy(&certificate, &format!("hosts/{name}/signing.crt"))?;
        self.editor.copy(&pki.join("root.pub"), &format!("hosts/{name}/root.pub"))
    }

    /// Gives every holder the described CAs. Others that the operator has added stay, and a
    /// new host gets those of the first.
    fn write_trust(&mut self) -> Result<()> {
        let root = self.editor.root;
        let wanted = &self.next.wanted;
        let mut trusted = String::new();
        let mut own = Vec::new();
        for serial in 1..=*wanted.authorities.end() {
            let pki = ca_path(root, serial);
            if wanted.authorities.contains(&serial) {
                trusted += &files::read(&last_certificate(&pki, "ca")?)?;
            }
            let renewals = (2..u32::MAX).map(|it| pki.join(format!("ca-{it}.crt")));
            for path in
                [pki.join("ca.crt")].into_iter().chain(renewals).take_while(|it| it.exists())
            {
                own.push(files::read(&path)?);
            }
        }
        let hosts = wanted.hosts.iter().map(|it| format!("hosts/{}/ca.crt", it.name)).collect();
        let users = wanted.user_names().map(|it| format!("clients/{it}/ca.crt")).collect();
        let groups: [Vec<String>; 2] = [hosts, users];
        for names in groups {
            let first = names.iter().find_map(|it| self.editor.read(it).transpose()).transpose()?;
            for name in &names {
                let old = self.editor.read(name)?.or_else(|| first.clone()).unwrap_or_default();
                let added = own.iter().fold(old, |text, own| without(&text, own));
                self.editor.write(name, &format!("{trusted}{added}"))?;
            }
        }
        Ok(())
    }

    /// Names the certificates that `quorate pki issue` has made, which the operator must replace.
    fn warn_of_other_holders(&self, serial: u64) -> Result<()> {
        let Written { wanted, retired_hosts, retired_users, .. } = self.next;
        let pki = ca_path(self.editor.root, serial);
        let newest = ca_path(self.editor.root, *wanted.authorities.end());
        let hosts = wanted.hosts.iter().chain(retired_hosts).map(|it| it.name.as_str());
        let known: Vec<_> = hosts
            .chain(wanted.user_names())
            .chain(retired_users.iter().map(String::as_str))
            .collect();
        for folder in ["members", "clients", "stores", "proxies"] {
            for name in
                folders(&pki.join(folder))?.iter().filter(|it| !known.contains(&it.as_str()))
            {
                output::complain(format_args!(
                    "warning: {}/{folder}/{name} is not renewed: add it to cluster.yaml, or use \
                     `quorate pki issue {}`",
                    pki.display(),
                    newest.display()
                ));
            }
        }
        Ok(())
    }
}
