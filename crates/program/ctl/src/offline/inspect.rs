//! `snapshot status` and `hashkv`. Unlike etcdutl's, both verify the backup's trailing hash, and
//! neither writes to the file.

use std::path::Path;

use quorate_cli_common::{
    go,
    progress::{files, stages},
};
use quorate_etcd_disk::backup::{Database, DatabaseStatus};
use quorate_etcd_kv::HashKv;
use serde::Serialize;

use crate::{
    backup_file,
    backup_keys::DecryptionArgs,
    print::{Answer, Lines, Table},
};

pub(super) fn status(file: &Path, decryption: &DecryptionArgs) -> anyhow::Result<DatabaseStatus> {
    let database = open(file, decryption)?;
    Ok(files::measure("verify pages", Some(database.size_bytes()), || database.status())?)
}

/// Hashes a backup's history, by restoring it into the system's temporary directory.
pub(super) fn hash_kv(
    file: &Path,
    revision: i64,
    decryption: &DecryptionArgs,
) -> anyhow::Result<FileHash> {
    let (_home, engine) = super::scratch(&std::env::temp_dir())?;
    let store = super::load(&open(file, decryption)?, engine)?;
    let HashKv { hash, hash_revision, compact_revision } =
        stages::follow(|meter| quorate_etcd_disk::backup::hash_kv(&store, revision, meter))?;
    Ok(FileHash { hash, hash_revision, compact_revision })
}

fn open(file: &Path, decryption: &DecryptionArgs) -> anyhow::Result<Database> {
    let disk = decryption.disk_of_keys(file)?;
    backup_file::check_hash(&*disk, file)?;
    Ok(Database::open(&*disk, file)?)
}

fn status_row(status: &DatabaseStatus) -> Vec<String> {
    let DatabaseStatus { hash, revision, total_key, total_size, version } = status;
    let size = go::size(*total_size);
    vec![format!("{hash:x}"), revision.to_string(), total_key.to_string(), size, version.clone()]
}

impl Answer for DatabaseStatus {
    fn simple(&self, out: &mut Lines) {
        out.line(status_row(self).join(", "));
    }

    fn fields(&self, out: &mut Lines) {
        out.field("Hash", self.hash);
        out.field("Revision", self.revision);
        out.field("Keys", self.total_key);
        out.field("Size", self.total_size);
        out.field("Version", &self.version);
    }

    fn json(&self) -> impl Serialize {
        self
    }

    fn table(&self) -> Option<Table> {
        Some(Table::new(
            &["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"],
            [status_row(self)],
        ))
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct FileHash {
    hash: u32,
    hash_revision: i64,
    compact_revision: i64,
}

impl FileHash {
    fn row(&self) -> Vec<String> {
        [self.hash.into(), self.hash_revision, self.compact_revision]
            .map(|it| it.to_string())
            .into()
    }
}

impl Answer for FileHash {
    fn simple(&self, out: &mut Lines) {
        out.line(self.row().join(", "));
    }

    fn fields(&self, out: &mut Lines) {
        out.field("Hash", self.hash);
        out.field("Hash revision", self.hash_revision);
        out.field("Compact revision", self.compact_revision);
    }

    fn json(&self) -> impl Serialize {
        self
    }

    fn table(&self) -> Option<Table> {
        Some(Table::new(&["HASH", "HASH REVISION", "COMPACT REVISION"], [self.row()]))
    }
}
