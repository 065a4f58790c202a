//! The directory's changes, and the `description.yaml` that declares the last of them.

use std::path::Path;

use anyhow::{Result, anyhow};
use quorate_description::{Declaration, Record};
use quorate_etcd_kv::auth::ROOT;
use sha2::{Digest, Sha256};

use super::{DECLARATION, description::Written, keys::authority_path, repository};
use crate::init::{
    files::{self, Editor},
    new_token,
};

const CHANGES: &str = ".changes";

/// The id of each change, oldest first. A host, a cluster and a backup each refuse a directory
/// that lacks the last change which they have seen.
#[derive(Debug, Default)]
pub(super) struct Changes(Vec<String>);

impl Changes {
    /// A directory of release 0.3.0 has none, nor has one of 0.4.0 whose members run in place.
    pub(super) fn read(directory: &Path) -> Result<Self> {
        let text = files::read_if_present(&directory.join(CHANGES))?.unwrap_or_default();
        Ok(Self(text.lines().map(str::to_owned).collect()))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// An id begins with its serial number. Those of release 0.4.0 have none, and are counted.
    fn serial(&self) -> u64 {
        let numbers = self.0.iter().filter_map(|it| it.split_once('-')?.0.parse().ok());
        numbers.fold(self.0.len() as u64, u64::max)
    }

    /// Adds a change, which also follows the change `superseded` of a lost directory.
    pub(super) fn add(&mut self, superseded: Option<&str>) -> Result<()> {
        self.0.extend(superseded.map(str::to_owned));
        let serial = self.serial().saturating_add(1);
        self.0.push(new_token()?.replace("quorate", &serial.to_string()));
        Ok(())
    }

    pub(super) fn text(&self) -> String {
        self.0.iter().flat_map(|it| [it, "\n"]).collect()
    }

    pub(super) fn write(&self, editor: &mut Editor<'_>) -> Result<()> {
        editor.write(CHANGES, &self.text())
    }

    /// The declaration of `written`, with those of its CAs that `directory` has by now.
    pub(super) fn declare(&self, directory: &Path, written: &Written) -> Result<Declaration> {
        let wanted = &written.wanted;
        let users = wanted.users.iter().filter(|it| it.name != ROOT);
        let mut record = Record {
            token: written.token.clone(),
            serial: self.serial(),
            change: self.0.last().cloned().unwrap_or_default(),
            repository: repository::place(&wanted.backup_to).map_err(|why| anyhow!(why))?,
            users: users.map(|it| (it.name.clone(), it.prefix.clone())).collect(),
            retired_users: written.retired_users.iter().cloned().collect(),
            ..Record::default()
        };
        for serial in 1..=*wanted.authorities.end() {
            // A renewal of the CA adds another file, and keeps this one.
            let path = authority_path(directory, serial).join("ca.crt");
            let Some(certificate) = files::read_if_present(&path)? else { continue };
            let letters: String = certificate.split_whitespace().collect();
            let fingerprint = format!("{:.32x}", Sha256::digest(letters));
            if wanted.authorities.contains(&serial) {
                record.authorities.insert(serial, fingerprint);
            } else {
                record.retired_authorities.insert(fingerprint);
            }
        }
        Ok(Declaration::new(record, self.0.clone()))
    }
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
