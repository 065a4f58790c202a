//! The objects in `timelines/`, and the one by which a history names its timeline.
//!
//! They are never encrypted, since members have no private key, and never replaced or removed.

use std::collections::BTreeMap;

use prost::Message;
use quorate_archive_target::{Target, list_all};
use quorate_etcd_kv::{Timeline, TimelineId};

use super::{Claim, Ledger, Record, Twin};
use crate::{
    Error,
    object::{self, Head, Object},
};

/// The folder of a plain `--backup-dir` that holds its records. It is hidden, so that scripts which
/// list the directory find only backups.
pub const LOOSE_FILES_FOLDER: &str = ".timelines";
const RECORDS: &str = "timelines/";
/// The most records of a repository. Each restore, fork, dispute and claim adds one.
const TIMELINE_RECORDS_MAX: usize = if cfg!(test) { 64 } else { 10_000 };

/// The records of one repository that were read so far, by their names.
#[derive(Debug, Default)]
pub struct RecordCache(BTreeMap<String, Record>);

impl RecordCache {
    /// Lists the repository's records, and reads those that are new.
    pub fn read(&mut self, target: &dyn Target) -> Result<Ledger, Error> {
        let names = list_all(target, RECORDS, "")?;
        if names.len() > TIMELINE_RECORDS_MAX {
            return Err(Error::Origin(format!(
                "the repository has more than {TIMELINE_RECORDS_MAX} objects in {RECORDS}: remove \
                 those of clusters that have ended"
            )));
        }
        let mut ledger = Ledger::default();
        let mut damaged = Vec::new();
        for name in &names {
            if !self.0.contains_key(name)
                && let Some(record) = read(target, name)?
            {
                self.0.insert(name.clone(), record);
            }
            match self.0.get(name) {
                Some(record) => ledger.extend([record.clone()]),
                None => damaged.push(name),
            }
        }
        let salvaged: Vec<_> = damaged.iter().filter_map(|it| salvage(&ledger, it)).collect();
        ledger.extend(salvaged);
        Ok(ledger)
    }
}

impl Ledger {
    /// Reads a repository's records.
    pub fn read(target: &dyn Target) -> Result<Self, Error> {
        RecordCache::default().read(target)
    }

    /// Writes a record to the repository that this ledger was read from, unless it is there.
    pub fn put(&mut self, target: &dyn Target, record: Record) -> Result<(), Error> {
        if !self.records().contains(&record) {
            put(target, record.name(), &record)?;
            self.extend([record]);
        }
        Ok(())
    }
}

impl Record {
    fn name(&self) -> String {
        let kind = match (&self.disputes, &self.claim, &self.twin) {
            (Some(other), ..) => format!("disputes-{other}-"),
            (None, Some(claim), _) => format!("claim-{}-", claim.serial),
            (None, None, Some(twin)) => format!("twin-{:x}-{}-", twin.member, twin.needed),
            (None, None, None) => String::new(),
        };
        format!("{RECORDS}{}-{kind}{:08x}", self.timeline.id, crc32c::crc32c(&self.encode_to_vec()))
    }
}

/// The part of a damaged record that its name keeps. A lost dispute would hide a conflict, and the
/// next claim must not take the name of a lost one.
fn salvage(ledger: &Ledger, name: &str) -> Option<Record> {
    let id = |lineage, number: &str, nonce| {
        let [lineage, nonce] = [lineage, nonce].map(|it| u64::from_str_radix(it, 16).ok());
        Some(TimelineId { lineage: lineage?, number: number.parse().ok()?, nonce: nonce? })
    };
    let words: Vec<_> = name.strip_prefix(RECORDS)?.split('-').collect();
    let ([lineage, number, nonce], rest) = words.split_first_chunk()?;
    let record = Record::of(ledger.timeline(id(*lineage, number, *nonce)?)?.clone());
    match *rest {
        ["disputes", lineage, number, nonce, _] => {
            Some(Record { disputes: id(lineage, number, nonce), ..record })
        }
        ["claim", serial, _] => {
            let claim = Claim { serial: serial.parse().ok()?, ..Claim::default() };
            Some(Record { claim: Some(claim), ..record })
        }
        ["twin", member, needed, _] => {
            let member = u64::from_str_radix(member, 16).ok()?;
            Some(Record { twin: Some(Twin { member, needed: needed.parse().ok()? }), ..record })
        }
        _ => None,
    }
}

/// The timeline of a history. `None` if an earlier release wrote it, or its record is damaged.
pub fn timeline_of(target: &dyn Target, history: &str) -> Result<Option<Timeline>, Error> {
    Ok(read(target, &tag_name(history))?.map(|it| it.timeline))
}

/// Records that a history belongs to a timeline.
pub(crate) fn tag_history(
    target: &dyn Target,
    history: &str,
    timeline: &Timeline,
) -> Result<(), Error> {
    put(target, tag_name(history), &Record::of(timeline.clone()))
}

fn tag_name(history: &str) -> String {
    format!("{history}/timeline")
}

fn read(target: &dyn Target, name: &str) -> Result<Option<Record>, Error> {
    match Object::get(target, name).and_then(|it| it.plaintext(None)) {
        Err(error) if error.is_damage() => Ok(None),
        body => Ok(Record::decode(body?).ok()),
    }
}

fn put(target: &dyn Target, name: String, record: &Record) -> Result<(), Error> {
    object::put(target, None, Head { name, ..Head::default() }, &record.encode_to_vec()).map(drop)
}
