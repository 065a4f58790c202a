//! The directory's changes, and the `description.yaml` that declares the last of them.

use std::path::Path;

use anyhow::{Context, Result, anyhow};
use quorate_description::{Access, Declaration, Deployment, Past, Record};
use quorate_etcd_kv::auth::ROOT;
use sha2::{Digest, Sha256};

use super::{DECLARATION, description::Written, keys::ca_path, repository};
use crate::init::{
    files::{self, Editor},
    hosts::Host,
    new_token,
};

const CHANGES: &str = ".changes";
const PAST: &str = ".past";

/// The id of each change, oldest first. A host, a cluster and a backup each refuse a directory
/// that lacks the last change which they have seen.
#[derive(Debug, Default)]
pub(super) struct Changes {
    ids: Vec<String>,
    past: Past,
}

impl Changes {
    /// A directory of release 0.3.0 has none, nor has one of 0.4.0 whose members run in place.
    pub(super) fn read(directory: &Path) -> Result<Self> {
        let text = files::read_if_present(&directory.join(CHANGES))?.unwrap_or_default();
        let path = directory.join(PAST);
        let past = files::read_if_present(&path)?.map(|it| serde_json::from_str(&it)).transpose();
        let past =
            past.with_context(|| format!("{} is damaged: put a copy back", path.display()))?;
        Ok(Self { ids: text.lines().map(str::to_owned).collect(), past: past.unwrap_or_default() })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// An id begins with its serial number. Those of release 0.4.0 have none, and are counted.
    fn serial(&self) -> u64 {
        let numbers = self.ids.iter().map(String::as_str).filter_map(serial_of);
        numbers.fold(self.ids.len() as u64, u64::max)
    }

    /// Adds the change from `before` to `next`. `superseded` is the value of `--supersede`, and
    /// `cluster` has the users and roles of the running cluster. `next` learns of the users and
    /// hosts that a superseded directory has retired.
    pub(super) fn add_edit(
        &mut self,
        directory: &Path,
        before: &Written,
        next: &mut Written,
        superseded: Option<&str>,
        cluster: Option<&Access>,
    ) -> Result<()> {
        let mut written = self.declare(directory, before)?.record;
        let own = self.declare(directory, next)?.record;
        let lost = superseded.map(|id| own.superseded(id)).transpose()?;
        if let Some(lost) = &lost {
            self.ids.push(lost.change.clone());
            next.retired_users.extend(lost.retired_users.difference(&own.retired_users).cloned());
            for text in lost.deployment.iter().flat_map(|it| &it.retired_hosts) {
                let host = Host::parse(text).map_err(|why| anyhow!("--supersede: {why}"))?;
                if !next.retired_hosts.contains(&host) {
                    next.retired_hosts.push(host);
                }
            }
            // The lost directory may have changed any of these prefixes.
            written.users.values_mut().for_each(|it| *it = None);
        }
        self.add()?;
        let record = self.declare(directory, next)?.record;
        self.past.note(&written, &record, cluster);
        if let Some(serial) = lost.and_then(|it| serial_of(&it.change)) {
            self.past.supersede(serial);
        }
        Ok(())
    }

    pub(super) fn add(&mut self) -> Result<()> {
        let serial = self.serial().saturating_add(1);
        self.ids.push(new_token()?.replace("quorate", &serial.to_string()));
        Ok(())
    }

    pub(super) fn text(&self) -> String {
        self.ids.iter().flat_map(|it| [it, "\n"]).collect()
    }

    pub(super) fn write(&self, editor: &mut Editor<'_>) -> Result<()> {
        if self.past != Past::default() {
            editor.write(PAST, &format!("{:#}\n", serde_json::json!(self.past)))?;
        }
        editor.write(CHANGES, &self.text())
    }

    /// The declaration of `written`, with those of its CAs that `directory` has by now.
    pub(super) fn declare(&self, directory: &Path, written: &Written) -> Result<Declaration> {
        let wanted = &written.wanted;
        let users = wanted.users.iter().filter(|it| it.name != ROOT);
        let mut record = Record {
            token: written.token.clone(),
            serial: self.serial(),
            change: self.ids.last().cloned().unwrap_or_default(),
            repository: repository::place(&wanted.backup_to).map_err(|why| anyhow!(why))?,
            users: users.map(|it| (it.name.clone(), it.prefix.clone())).collect(),
            tenants: wanted.tenants.clone(),
            tikv_auth: wanted.tikv_auth,
            retired_users: written.retired_users.iter().cloned().collect(),
            deployment: Some(Deployment {
                mode: wanted.mode.name().to_owned(),
                hosts: wanted.hosts.iter().map(Host::text).collect(),
                retired_hosts: written.retired_hosts.iter().map(Host::text).collect(),
                shared_hosts: wanted.shared_hosts.iter().cloned().collect(),
                certificates: wanted.certificates,
                backup_key: wanted.backup_key,
            }),
            ..Record::default()
        };
        for serial in 1..=*wanted.authorities.end() {
            // A renewal of the CA adds another file, and keeps this one.
            let path = ca_path(directory, serial).join("ca.crt");
            let Some(certificate) = files::read_if_present(&path)? else { continue };
            let letters: String = certificate.split_whitespace().collect();
            let digest = Sha256::digest(letters);
            let front = digest.iter().take(16).fold(0, |sum, byte| sum << 8 | u128::from(*byte));
            let fingerprint = format!("{front:032x}");
            if wanted.authorities.contains(&serial) {
                record.authorities.insert(serial, fingerprint);
            } else {
                record.retired_authorities.insert(fingerprint);
            }
        }
        let mut declared = Declaration::new(record, self.ids.clone());
        declared.past.clone_from(&self.past);
        Ok(declared)
    }
}

fn serial_of(change: &str) -> Option<u64> {
    change.split_once('-')?.0.parse().ok()
}

/// Writes the declaration for `ctl apply`, and for each host's restore.
pub(super) fn write_declaration(
    editor: &mut Editor<'_>,
    next: &Written,
    declared: &Declaration,
) -> Result<()> {
    let text = declared.to_text();
    for host in next.wanted.hosts.iter().filter(|_| !next.is_in_place) {
        editor.write(&format!("hosts/{}/{DECLARATION}", host.name), &text)?;
    }
    editor.write(DECLARATION, &text)
}
