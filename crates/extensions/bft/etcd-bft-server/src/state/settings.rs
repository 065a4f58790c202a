//! The replicated quota and automatic compaction, from the feature level on.
//!
//! An administrator's signature changes one at once. Without signatures, the operator asks each
//! member, and a value is in force once f+1 have voted for it, since one of those is honest. The
//! values that members kept below the level come in by the same votes.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use bytes::Bytes;
use prost::Message;
use quorate_engine::{Batch, View};
use quorate_etcd_kv::{Setting, SettingChange};

use super::TOTALS;
use crate::settings::NAMES;

#[derive(Clone, PartialEq, Message)]
struct Row {
    /// Empty: each member's flag counts.
    #[prost(bytes = "vec", tag = "1")]
    value: Vec<u8>,
    /// The number of changes.
    #[prost(uint64, tag = "2")]
    version: u64,
    /// That of the last signed change. It follows the time of signing, which a liar that delays the
    /// statement cannot alter.
    #[prost(uint64, tag = "3")]
    deadline_ms: u64,
    /// Each member's vote for the next value.
    #[prost(btree_map = "uint64, bytes", tag = "4")]
    votes: BTreeMap<u64, Vec<u8>>,
}

impl Row {
    fn set(&mut self, value: &[u8]) {
        value.clone_into(&mut self.value);
        self.version += 1;
        self.votes.clear();
    }

    fn write(&self, name: &str, batch: &mut Batch) {
        batch.put(TOTALS, key(name), self.encode_to_vec());
    }
}

fn key(name: &str) -> Vec<u8> {
    format!("setting/{name}").into_bytes()
}

/// The settings' rows in memory. Each change is written to the given batch too.
#[derive(Debug)]
pub(crate) struct AgreedSettings(BTreeMap<String, Row>);

impl AgreedSettings {
    pub(super) fn load(view: &dyn View) -> Result<Self> {
        let mut rows = BTreeMap::new();
        for name in NAMES {
            if let Some(row) = view.get(TOTALS, &key(name))? {
                rows.insert(name.to_owned(), Row::decode(row).context("a setting is malformed")?);
            }
        }
        Ok(Self(rows))
    }

    /// The settings that the members have agreed on.
    pub(crate) fn values(&self) -> BTreeMap<String, Setting> {
        let agreed = self.0.iter().filter(|(_, row)| row.version > 0);
        let setting =
            |row: &Row| Setting { version: row.version, value: Bytes::copy_from_slice(&row.value) };
        agreed.map(|(name, row)| (name.clone(), setting(row))).collect()
    }

    pub(crate) fn version(&self, name: &str) -> u64 {
        self.0.get(name).map_or(0, |row| row.version)
    }

    pub(crate) fn has_voted(&self, name: &str, member: u64) -> bool {
        self.0.get(name).is_some_and(|row| row.votes.contains_key(&member))
    }

    /// Counts a member's vote, unless the setting has changed since that member looked.
    pub(super) fn vote(
        &mut self,
        member: u64,
        change: &SettingChange,
        liars: usize,
        batch: &mut Batch,
    ) {
        if change.version != self.version(&change.name) {
            return;
        }
        let row = self.0.entry(change.name.clone()).or_default();
        if row.version > 0 && row.value == change.value {
            row.votes.remove(&member);
        } else {
            row.votes.insert(member, change.value.to_vec());
            if row.votes.values().filter(|value| **value == change.value).count() > liars {
                row.set(&change.value);
            }
        }
        row.write(&change.name, batch);
    }

    /// Makes an administrator's change, unless one that was signed later has run.
    pub(super) fn set(&mut self, change: &SettingChange, deadline_ms: u64, batch: &mut Batch) {
        let row = self.0.entry(change.name.clone()).or_default();
        if deadline_ms >= row.deadline_ms {
            row.deadline_ms = deadline_ms;
            row.set(&change.value);
            row.write(&change.name, batch);
        }
    }

    /// Drops the votes of members that have left.
    pub(super) fn keep_votes(&mut self, is_member: impl Fn(u64) -> bool, batch: &mut Batch) {
        for (name, row) in &mut self.0 {
            row.votes.retain(|member, _| is_member(*member));
            row.write(name, batch);
        }
    }
}
