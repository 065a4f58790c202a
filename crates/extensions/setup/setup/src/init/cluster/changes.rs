//! The directory's changes, and the `description.yaml` that declares the last of them.

use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use quorate_description::{Access, Declaration, Past, Record};
use quorate_etcd_kv::auth::ROOT;
use sha2::{Digest, Sha256};

use super::{DECLARATION, description::Written, keys::ca_path, repository};
use crate::init::{
    files::{self, Editor},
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
    /// `cluster` has the users and roles of the running cluster.
    pub(super) fn add_edit(
        &mut self,
        directory: &Path,
        before: &Written,
        next: &Written,
        superseded: Option<&str>,
        cluster: Option<&Access>,
    ) -> Result<()> {
        let mut written = self.declare(directory, before)?.record;
        let lost = superseded.map(|id| id.rsplit_once('_').map_or(id, |it| it.0));
        if let Some(change) = lost {
            ensure!(
                superseded == Some(&self.declare(directory, next)?.record.supersede_id(change)),
                "--supersede: cluster.yaml does not agree with that change, so it could bring back \
                 retired users and former rights. Give it exactly the users, tenants, tikv-auth and \
                 backup-to that the refusal showed, and copy the whole id. To see the refusal \
                 again, leave out --supersede. Make other edits after this run"
            );
            self.ids.push(change.to_owned());
            // The lost directory may have changed any of these prefixes.
            written.users.values_mut().for_each(|it| *it = None);
        }
        self.add()?;
        let record = self.declare(directory, next)?.record;
        self.past.note(&written, &record, cluster);
        if let Some(serial) = lost.and_then(serial_of) {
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
            ..Record::default()
        };
        for serial in 1..=*wanted.authorities.end() {
            // A renewal of the CA adds another file, and keeps this one.
            let path = ca_path(directory, serial).join("ca.crt");
            let Some(certificate) = files::read_if_present(&path)? else { continue };
            let letters: String = certificate.split_whitespace().collect();
            let fingerprint = format!("{:.32x}", Sha256::digest(letters));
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
