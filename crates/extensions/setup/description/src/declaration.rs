//! `description.yaml`, and the check that it may follow a cluster's record.

use quorate_etcd_kv::FEATURE_LEVEL_TENANTS;
use serde::{Deserialize, Serialize};

use crate::{Access, Past, Record};

const FORMAT: u64 = 1;
const UNSEEN_WAY_OUT: &str = "choose a restore point that your key decrypts. In cluster.yaml, review \
    users, hosts and mode, replace the numbers in authorities with the next one, and raise \
    certificates and backup-key to those in this id. Then run `quorate init` again with --supersede";
/// The size limit of `description.yaml`.
pub const DECLARATION_BYTES_MAX: usize = 16 << 20;

/// A description that is to come into force, with the changes that have led to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declaration {
    format: u64,
    /// The record that the cluster is to keep.
    pub record: Record,
    /// The ids of all changes of its directory.
    changes: Vec<String>,
    /// The facts that a record from an earlier time lacks.
    #[serde(default)]
    pub past: Past,
}

/// The reason why a declaration must not come into force.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The directory is an older copy, or has gone another way.
    #[error(
        "this directory of `quorate init` lacks the description in force, which has the serial \
         number {} (the directory has {own_serial}), so it could bring back retired users and \
         replaced keys. Use the directory that made that change. If it is lost, and no newer \
         backup shows a later change, make cluster.yaml agree with\n{}\nand add --supersede {} to `quorate init`",
        record.serial,
        record.lines(),
        record.supersede_id().escape_debug()
    )]
    Outdated {
        /// The serial number of the declaration.
        own_serial: u64,
        /// The cluster's record.
        record: Box<Record>,
    },
    /// As [`Self::Outdated`], but only the summary of the record could be read.
    #[error(
        "this directory of `quorate init` lacks the description in force, which has the serial \
         number {serial} (the directory has {own_serial}), so it could bring back retired users and \
         replaced keys. Use the directory that made that change. To see that description, give its \
         backup key with --decrypt-with. If both are lost, {UNSEEN_WAY_OUT} {}",
        id.escape_debug()
    )]
    OutdatedUnseen {
        /// The serial number of the declaration.
        own_serial: u64,
        /// That of the record.
        serial: u64,
        /// The value of `--supersede`.
        id: String,
    },
    /// The newest backup, which alone has the record, is encrypted to another key.
    #[error(
        "the backup key does not decrypt the newest backup, so this directory of `quorate init` may \
         lack the description in force, and bring back retired users and replaced keys. Use the \
         newer directory and its backup.key. If they are lost, {UNSEEN_WAY_OUT} {}",
        id.escape_debug()
    )]
    LacksBackupKey {
        /// The value of `--supersede`.
        id: String,
    },
    /// The declaration trusts the CA of this number, which the cluster has retired.
    #[error(
        "the description in force has retired CA {0}, whose keys may have leaked: in cluster.yaml, \
         replace it with the next number, and give --restore"
    )]
    RetiredCa(u64),
    /// A counter of the declaration is lower than the cluster's.
    #[error(
        "the description in force has `{key}: {number}`, so this directory would bring back keys \
         that were replaced: raise {key} to {number} in cluster.yaml, which makes new keys, and \
         repeat the command"
    )]
    ReplacedKeys {
        /// The counter's key in `cluster.yaml`.
        key: &'static str,
        /// Its value in the cluster's record.
        number: u64,
    },
    /// The id for `--supersede` does not fit the declaration.
    #[error(
        "--supersede: cluster.yaml does not agree with that change, so it could bring back retired \
         users and hosts, former rights or a former mode. Give it exactly the users, tenants, \
         tikv-auth, backup-to, mode, hosts and shared-hosts that the refusal showed, and copy the \
         whole id. To see the refusal again, leave out --supersede. Make other edits after this run"
    )]
    Disagrees,
    /// The cluster wrote its backups elsewhere.
    #[error(
        "the description in force sends the backups to {used:?}, and this directory names \
         {named:?}, which may lack the newest. Name the one to restore from: --restore SOURCE"
    )]
    OtherRepository {
        /// The repository in the cluster's record.
        used: String,
        /// The repository in the declaration.
        named: String,
    },
    /// The reserved role holds something else than a record of this release.
    #[error(
        "the description in force, in the role quorate/description, cannot be read: use the \
         release that wrote it. If that role was edited, delete it; for a backup, after a restore \
         without --description"
    )]
    Unreadable,
    /// The declaration has tenants, and the cluster cannot enforce them.
    #[error(
        "`tenants` and `tikv-auth` need feature level {FEATURE_LEVEL_TENANTS}, which --consensus \
         bft does not have. Upgrade all members and run `quorate ctl upgrade finalize LEVEL`, or \
         restore without --feature-level; or take those keys out of cluster.yaml, and run \
         `quorate init`"
    )]
    LevelTooLow,
    /// A described quota overlaps one that the operator has set.
    #[error(
        "the quota of {described:?} would overlap that of \"{other}\", which is not described: \
         remove that with `quorate ctl quota remove`, or take this one out of cluster.yaml, and \
         run `quorate init`"
    )]
    QuotaOverlaps {
        /// The prefix in the declaration.
        described: String,
        /// The prefix in the cluster.
        other: String,
    },
    /// An ordinary role has the name of this built-in role, and would be granted in its place.
    #[error(
        "an ordinary role hides the built-in role {0}: delete it with `quorate ctl role delete`, \
         or take the built-in role out of cluster.yaml, and run `quorate init`"
    )]
    HiddenRole(String),
}

impl Declaration {
    /// `changes` are the ids of all changes up to that of `record`.
    pub fn new(record: Record, changes: Vec<String>) -> Self {
        Self { format: FORMAT, record, changes, past: Past::default() }
    }

    /// Parses the text of `description.yaml`.
    ///
    /// # Errors
    /// It is another file, is too large, or has a later format.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.len() > DECLARATION_BYTES_MAX {
            return Err(format!(
                "it has more than {DECLARATION_BYTES_MAX} bytes: list fewer users"
            ));
        }
        let parsed = serde_json::from_str::<Self>(text).ok().filter(|it| it.format == FORMAT);
        parsed.ok_or_else(|| {
            "it is not a description.yaml of this release: run `quorate init` on the cluster's \
             directory, and take its steps"
                .to_owned()
        })
    }

    /// The text of `description.yaml`, which is JSON.
    pub fn to_text(&self) -> String {
        format!("{:#}\n", serde_json::json!(self))
    }

    /// Returns the cluster's records, newest first, if this declaration follows all of them.
    pub(crate) fn predecessors(&self, access: &Access) -> Result<Vec<Record>, Refusal> {
        let records = Record::all_in(access, &self.record.token)?;
        for record in &records {
            if !self.follows(record) {
                return Err(self.outdated_by(record));
            }
            self.record.check_keys(record)?;
        }
        Ok(records)
    }

    /// Whether its directory has made or superseded the change of `record`.
    pub(crate) fn follows(&self, record: &Record) -> bool {
        self.has_change(&record.change) || record.serial < self.past.superseded
    }

    pub(crate) fn has_change(&self, id: &str) -> bool {
        self.changes.iter().any(|it| it == id)
    }

    pub(crate) fn outdated_by(&self, record: &Record) -> Refusal {
        Refusal::Outdated { own_serial: self.record.serial, record: Box::new(record.clone()) }
    }

    /// Checks that this declaration may follow the cluster's record.
    ///
    /// # Errors
    /// It may not.
    pub fn check_order(&self, access: &Access) -> Result<(), Refusal> {
        self.predecessors(access).map(drop)
    }

    /// Checks that the cluster wrote its backups to the declared repository.
    ///
    /// # Errors
    /// It did not, or this declaration does not follow its record.
    pub fn check_repository(&self, access: &Access) -> Result<(), Refusal> {
        let named = &self.record.repository;
        match self.predecessors(access)?.into_iter().find(|it| it.repository != *named) {
            Some(Record { repository: used, .. }) => {
                Err(Refusal::OtherRepository { used, named: named.clone() })
            }
            None => Ok(()),
        }
    }
}
