//! The objects in `descriptions/`: one for each description of `quorate init` that a cluster had.
//!
//! They are never replaced or removed, so the highest serial number only rises, and a bucket with
//! object lock takes them. This module does not know what a description says. The format is in
//! `docs/formats/timelines.md`.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_age::{BackupIdentities, BackupRecipients};
use quorate_archive_target::{Target, visit_all};

use crate::{
    Error,
    object::{self, Head, Object},
};

/// The name of one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescriptionName {
    /// The lineage of the cluster that wrote it; 0 if that had no timeline.
    pub lineage: u64,
    serial: u64,
    object: String,
}

impl DescriptionName {
    /// The name of the description with this summary.
    pub fn new(token: &str, lineage: u64, serial: u64, summary: &[u8]) -> Self {
        let checksum = crc32c::crc32c(summary);
        let object = format!("{}{lineage:016x}-{serial:020}-{checksum:08x}", folder(token));
        Self { lineage, serial, object }
    }

    /// The descriptions of a token that have the highest serial number of their lineage.
    pub fn newest(target: &dyn Target, token: &str) -> Result<Vec<Self>, Error> {
        let folder = folder(token);
        let mut newest: BTreeMap<u64, Vec<Self>> = BTreeMap::new();
        visit_all(target, &folder, &mut |text| {
            let Some(name) = Self::parse(&folder, text) else { return };
            // The names of one lineage ascend by their serial numbers.
            let known = newest.entry(name.lineage).or_default();
            known.retain(|it| it.serial == name.serial);
            known.push(name);
        })?;
        Ok(newest.into_values().flatten().collect())
    }

    /// Stores the description, unless the target has it. `whole` is stored only encrypted, so
    /// without recipients the object has only the summary.
    pub fn put(
        &self,
        target: &dyn Target,
        recipients: Option<&BackupRecipients>,
        summary: &[u8],
        whole: &[u8],
    ) -> Result<(), Error> {
        // A listing also finds an object in cold storage.
        if target.list(&self.object, "")?.names.contains(&self.object) {
            return Ok(());
        }
        let head = Head { name: self.object.clone(), summary: summary.to_vec(), ..Head::default() };
        let body = if recipients.is_some() { whole } else { &[] };
        object::put(target, recipients, head, body).map(drop)
    }

    /// The whole description if `identities` decrypt it, and otherwise its summary.
    pub fn get(
        &self,
        target: &dyn Target,
        identities: Option<&BackupIdentities>,
    ) -> Result<Bytes, Error> {
        let object = Object::get(target, &self.object)?;
        let whole = object.plaintext(identities).ok().filter(|it| !it.is_empty());
        Ok(whole.unwrap_or_else(|| object.head.summary.into()))
    }

    fn parse(folder: &str, text: &str) -> Option<Self> {
        let (lineage, rest) = text.split_once('-')?;
        Some(Self {
            lineage: u64::from_str_radix(lineage, 16).ok()?,
            serial: rest.split_once('-')?.0.parse().ok()?,
            object: format!("{folder}{text}"),
        })
    }
}

/// A token may have any characters, so its checksum names the folder.
fn folder(token: &str) -> String {
    format!("descriptions/{:08x}/", crc32c::crc32c(token.as_bytes()))
}
