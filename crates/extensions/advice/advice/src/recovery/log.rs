//! The records of recoveries. Each member has a copy, and takes newer versions from the others.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{choice::Candidate, remedy::Remedy};
use crate::{FamilyContext, Symptom, SymptomKind};

/// The records that are kept; the oldest go.
pub(super) const RECOVERY_RECORDS_MAX: usize = 200;
/// A record is shared for this long after a change.
const NEWS_FOR_MS: u64 = 60_000;
/// The sizes of the shared and the saved data, within the framework's limits.
const ROOM_BYTES: (usize, usize) = (4000, 250_000);
/// A running recovery changes at every tick. One that has not for this long has lost its member.
const ABANDONED_AFTER_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) enum Stage {
    Proposed,
    Running,
    Helped,
    /// Its steps were done, and the harm stayed.
    NoHelp,
    /// A step was refused or failed.
    Failed,
    /// It was proposed, and is no longer needed or possible.
    Withdrawn,
}

impl Stage {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Proposed => "proposed",
            Self::Running => "running",
            Self::Helped => "helped",
            Self::NoHelp => "did not help",
            Self::Failed => "failed",
            Self::Withdrawn => "withdrawn",
        }
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Record {
    pub(super) id: u64,
    /// Raised with each change.
    version: u64,
    /// The leader that proposed or ran it.
    pub(super) owner: u64,
    pub(super) member: u64,
    pub(super) name: String,
    pub(super) kind: SymptomKind,
    /// The member was the leader.
    pub(super) led: bool,
    pub(super) evidence: String,
    pub(super) remedy: Remedy,
    pub(super) stage: Stage,
    /// The member is demoted, and will be promoted again.
    pub(super) is_demoted: bool,
    pub(super) began_ms: u64,
    pub(super) took_seconds: f32,
    /// The share of requests that failed or were slow, summed over its seconds.
    pub(super) cost_seconds: f32,
    pub(super) alternatives: Vec<(Remedy, String)>,
    /// The events, with their times.
    pub(super) events: Vec<(u64, String)>,
    /// When this copy last changed, by this member's clock.
    #[serde(skip)]
    changed_ms: u64,
}

impl Record {
    pub(super) fn note(&mut self, now_ms: u64, event: &str) {
        self.events.push((now_ms, format!("{event:.160}")));
    }

    /// A rebuilt member has a new id and its old name.
    pub(super) fn name_is(&self, cx: &FamilyContext<'_>, symptom: &Symptom) -> bool {
        self.name == format!("{:.64}", cx.cluster.name(symptom.member))
    }
}

#[derive(Debug, Default)]
pub(super) struct RecoveryLog(BTreeMap<u64, Record>);

impl RecoveryLog {
    /// The newest first.
    pub(super) fn records(&self) -> impl Iterator<Item = &Record> + Clone {
        self.0.values().rev()
    }

    /// The recoveries that ran to completion, newest first.
    pub(super) fn attempts(&self) -> impl Iterator<Item = &Record> + Clone {
        self.records()
            .filter(|it| matches!(it.stage, Stage::Helped | Stage::NoHelp | Stage::Failed))
    }

    pub(super) fn demoted(&self) -> impl Iterator<Item = &Record> {
        self.records().filter(|it| it.is_demoted)
    }

    pub(super) fn begun_since(&self, since_ms: u64) -> usize {
        self.attempts().filter(|it| it.began_ms >= since_ms).count()
    }

    pub(super) fn get(&self, id: u64) -> Result<&Record, String> {
        self.0.get(&id).ok_or_else(|| format!("there is no recovery {id} in the log"))
    }

    /// A record to change, in a new version.
    pub(super) fn change(&mut self, now_ms: u64, id: u64) -> Option<&mut Record> {
        let record = self.0.get_mut(&id)?;
        (record.version, record.changed_ms) = (record.version.saturating_add(1), now_ms);
        Some(record)
    }

    /// The id of the proposal of `best`, which is created unless it is already open. An approved
    /// proposal must be the one that the operator has read, so another remedy gets another id.
    pub(super) fn propose(
        &mut self,
        cx: &FamilyContext<'_>,
        symptom: &Symptom,
        best: &Candidate,
        candidates: &[Candidate],
    ) -> u64 {
        let wanted = (Stage::Proposed, symptom.member, symptom.kind, best.remedy);
        let stands = |it: &&Record| (it.stage, it.member, it.kind, it.remedy) == wanted;
        if let Some(standing) = self.records().find(stands) {
            return standing.id;
        }
        let id = self.0.last_key_value().map_or(1, |(id, _)| id.saturating_add(1));
        let alternatives = candidates.iter().map(|it| (it.remedy, format!("{:.160}", it.text())));
        self.insert(Record {
            id,
            version: 0,
            owner: cx.cluster.me,
            member: symptom.member,
            name: format!("{:.64}", cx.cluster.name(symptom.member)),
            kind: symptom.kind,
            led: cx.cluster.leader == Some(symptom.member),
            evidence: format!("{:.160}", symptom.evidence),
            remedy: best.remedy,
            stage: Stage::Proposed,
            is_demoted: false,
            began_ms: cx.now_ms,
            took_seconds: 0.0,
            cost_seconds: 0.0,
            alternatives: alternatives.collect(),
            events: Vec::new(),
            changed_ms: cx.now_ms,
        });
        id
    }

    fn insert(&mut self, record: Record) {
        self.0.insert(record.id, record);
        if self.0.len() > RECOVERY_RECORDS_MAX {
            // Proposals that came to nothing go before the track record does.
            let older = self.0.values().take(RECOVERY_RECORDS_MAX / 2);
            let first = older.min_by_key(|it| (it.is_demoted, it.stage != Stage::Withdrawn));
            if let Some(id) = first.map(|it| it.id) {
                self.0.remove(&id);
            }
        }
    }

    pub(super) fn withdraw_others(&mut self, now_ms: u64, standing: &[u64]) {
        let is_over = |it: &Record| it.stage == Stage::Proposed && !standing.contains(&it.id);
        self.close(now_ms, is_over, Stage::Withdrawn, "it is no longer the remedy to choose");
    }

    /// Whether another member is still evaluating a recovery that it began as the leader.
    pub(super) fn runs_elsewhere(&mut self, now_ms: u64) -> bool {
        let is_over = |it: &Record| {
            it.stage == Stage::Running && now_ms >= it.changed_ms + ABANDONED_AFTER_MS
        };
        self.close(now_ms, is_over, Stage::Failed, "the member that ran it has stopped doing so");
        self.records().any(|it| it.stage == Stage::Running)
    }

    fn close(&mut self, now_ms: u64, is_over: impl Fn(&Record) -> bool, stage: Stage, why: &str) {
        let over: Vec<_> = self.records().filter(|it| is_over(it)).map(|it| it.id).collect();
        for id in over {
            if let Some(record) = self.change(now_ms, id) {
                record.stage = stage;
                record.note(now_ms, why);
            }
        }
    }

    /// The recently changed records, the open ones, and the newest one, which determines the next
    /// id.
    pub(super) fn news(&self, now_ms: u64) -> Vec<u8> {
        let newest = self.records().next().map(|it| it.id);
        let is_news = |it: &&Record| {
            let is_open = it.is_demoted || it.stage == Stage::Proposed;
            is_open || Some(it.id) == newest || now_ms < it.changed_ms + NEWS_FOR_MS
        };
        encode(self.records().filter(is_news), ROOM_BYTES.0)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        encode(self.records(), ROOM_BYTES.1)
    }

    /// Takes the records that are newer than its own.
    pub(super) fn merge(&mut self, now_ms: u64, mut bytes: &[u8]) {
        while let Ok((record, rest)) = postcard::take_from_bytes::<Record>(bytes) {
            let age = |it: &Record| (it.version, it.owner);
            if self.0.get(&record.id).is_none_or(|known| age(known) < age(&record)) {
                self.insert(Record { changed_ms: now_ms, ..record });
            }
            bytes = rest;
        }
    }
}

/// Records one after another, as far as they fit.
fn encode<'a>(records: impl Iterator<Item = &'a Record>, room_bytes: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    for record in records.filter_map(|record| postcard::to_vec(record).ok()) {
        if bytes.len() + record.len() > room_bytes {
            break;
        }
        bytes.extend(record);
    }
    bytes
}
