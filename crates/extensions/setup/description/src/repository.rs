//! Compares a declaration with the records that a repository keeps beside its backups.
//!
//! An old backup cannot show that a directory of `init` is outdated, so the members also put each
//! record into their repositories. Only its [summary](Record::summary) is readable without the
//! backup key. A repository may have the records of several lineages, as after an old copy of the
//! directory has bootstrapped an empty cluster. Such a rival can add refusals, and removes none.

use quorate_etcd_kv::auth::AuthStore;

use crate::{Declaration, Deployment, RECORD_ROLE, Record, Refusal};

/// A record that a repository has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedRecord {
    /// The lineage of the cluster that had it; 0 if that has no timeline.
    pub lineage: u64,
    /// The whole record, or only its summary.
    pub record: Record,
}

impl Record {
    /// The readable records in a cluster's roles, whatever their tokens.
    pub fn stored_in(auth: &AuthStore) -> Vec<Self> {
        auth.permissions(RECORD_ROLE).iter().flatten().filter_map(Self::of_permission).collect()
    }

    /// The part that may be stored without encryption. It names no user, prefix, host or place.
    #[must_use]
    pub fn summary(&self) -> Self {
        let counters = |it: &Deployment| Deployment {
            certificates: it.certificates,
            backup_key: it.backup_key,
            ..Deployment::default()
        };
        Self {
            token: self.token.clone(),
            serial: self.serial,
            change: self.change.clone(),
            authorities: self.authorities.clone(),
            retired_authorities: self.retired_authorities.clone(),
            deployment: self.deployment.as_ref().map(counters),
            ..Self::default()
        }
    }

    /// The record as JSON.
    pub fn to_json(&self) -> String {
        serde_json::json!(self).to_string()
    }

    /// Parses the result of [`Self::to_json`].
    pub fn from_json(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok()
    }

    /// The id that supersedes this record unseen. The operator cannot know which users it has
    /// retired, so the id retires all of its CAs, and with them every certificate.
    fn unseen_id(&self) -> String {
        let mut summary = self.summary();
        summary.retired_authorities.extend(self.authorities.values().cloned());
        summary.supersede_id()
    }
}

impl Declaration {
    /// Checks this declaration before a restore of a backup of `lineage`. It must follow the newest
    /// record of that lineage, and the newest of all if that is higher. It must bring back no key
    /// that any record has replaced.
    ///
    /// # Errors
    /// It does not.
    pub fn check_saved(&self, saved: &[SavedRecord], lineage: u64) -> Result<(), Refusal> {
        let own = || saved.iter().filter(|it| it.record.token == self.record.token);
        let highest = own().map(|it| it.record.serial).max();
        let of_lineage = own().filter(|it| it.lineage == lineage).map(|it| it.record.serial).max();
        let is_binding = |it: &&SavedRecord| {
            let serial = Some(it.record.serial);
            (it.lineage == lineage && serial == of_lineage)
                || (serial == highest && highest > of_lineage)
        };
        let missed = own().filter(is_binding).map(|it| &it.record).filter(|it| !self.follows(it));
        match missed.max_by_key(|it| (it.serial, **it != it.summary())) {
            Some(record) if *record == record.summary() => Err(Refusal::OutdatedUnseen {
                own_serial: self.record.serial,
                serial: record.serial,
                id: record.unseen_id(),
            }),
            Some(record) => Err(self.outdated_by(record)),
            None => own().try_for_each(|it| self.record.check_keys(&it.record)),
        }
    }

    /// Judges a lineage that has no record in its repository, and whose newest backup this
    /// directory's backup key does not decrypt.
    ///
    /// # Errors
    /// The directory has not superseded that lineage's description.
    pub fn check_undecrypted(&self, lineage: u64) -> Result<(), Refusal> {
        let mut lost = Record { change: format!("unread-{lineage:x}"), ..self.record.clone() };
        if self.has_change(&lost.change) {
            return Ok(());
        }
        // The lost key had this number or a higher one.
        lost.deployment.iter_mut().for_each(|it| it.backup_key = it.backup_key.saturating_add(1));
        Err(Refusal::LacksBackupKey { id: lost.unseen_id() })
    }
}
