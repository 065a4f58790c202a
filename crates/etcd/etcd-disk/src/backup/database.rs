//! etcd's database in a file: a backup, or `member/snap/db`. A [backup of the first
//! releases](crate::backup::stream_backup) is accepted as one.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail, ensure};
use prost::Message;
use quorate_engine::Engine;
use quorate_etcd_kv::{
    Applied, Store, Timeline,
    transfer::{Bucket, Loader, parse_revision},
};
use quorate_etcd_proto::mvccpb::KeyValue;
use quorate_vfs::{Open, Vfs, VfsFile};
use serde::Serialize;
use sha2::{Digest, Sha256, digest::Output};

use crate::backup::{
    Error, MemberLocation, Provenance,
    bolt::{BoltFile, Item},
    cluster_facts::ClusterFacts,
    error::During,
    schema::{self, CLUSTER_BUCKETS, MEMBERS, META, MemberRow},
    stream_backup::StreamBackup,
};

/// A database's size is a multiple of this, so the remainder shows whether a hash follows it.
pub const SECTOR_BYTES: u64 = 512;
/// The length of the SHA-256 hash that follows the database in a backup.
pub const HASH_BYTES: u64 = 32;
/// The size of one read when a file is hashed.
const HASHED_BYTES: u64 = 1 << 20;
/// The maximum number of members in a database.
const DATABASE_MEMBERS_MAX: usize = 1024;
/// The highest index or term accepted from etcd, so that later increments never overflow.
pub(crate) const POSITION_MAX: u64 = 1 << 56;

/// An open database, which is only read.
#[derive(Debug)]
pub struct Database {
    path: PathBuf,
    content: Content,
    pub(crate) head: Head,
}

#[derive(Debug)]
enum Content {
    Bolt(BoltFile),
    Stream(StreamBackup),
}

/// A database's metadata.
#[derive(Debug, Default)]
pub(crate) struct Head {
    pub(crate) applied: Applied,
    pub(crate) members: Vec<MemberRow>,
    pub(crate) has_auth: bool,
    locations: Vec<MemberLocation>,
    timeline: Option<Timeline>,
    facts: Option<ClusterFacts>,
    compacted: Option<i64>,
    version: String,
    has_meta: bool,
}

/// The output of `etcdutl snapshot status`, with its numbers and names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DatabaseStatus {
    /// CRC32C of all buckets' names, keys and values.
    pub hash: u32,
    /// The revision of the last change.
    pub revision: i64,
    /// Keys that are alive.
    pub total_key: usize,
    /// Bytes of its pages.
    pub total_size: u64,
    /// The version of its schema; empty before etcd 3.6.
    pub version: String,
}

impl Database {
    /// Opens a backup, and checks its trailing hash.
    ///
    /// # Errors
    /// The hash is missing or does not match; those of [`Database::open`].
    pub fn open_backup(vfs: &dyn Vfs, path: &Path) -> Result<Self, Error> {
        if !Self::check_hash(vfs, path)? {
            return Err(Error::HashMissing(path.to_owned()));
        }
        Self::open(vfs, path)
    }

    /// Checks a database's trailing hash. Returns whether there is one.
    ///
    /// # Errors
    /// The file is of an unknown version; the hash does not match; those of the disk.
    pub fn check_hash(vfs: &dyn Vfs, path: &Path) -> Result<bool, Error> {
        let read = || {
            let file = vfs.open(path, Open::Read)?;
            BoltFile::check_version(&*file)?;
            StreamBackup::find(vfs, path)?;
            hashes(&*file)
        };
        match read().during(|| format!("read {}", path.display()))? {
            Some((said, found)) if said != found => {
                let expected = format!("{:x}", bytes::Bytes::from_owner(said));
                let found = format!("{:x}", bytes::Bytes::from_owner(found));
                Err(Error::HashDiffers { path: path.to_owned(), expected, found })
            }
            hashes => Ok(hashes.is_some()),
        }
    }

    /// Opens a database, ignoring any trailing hash. Its keys and values are unverified: bbolt has
    /// no checksums for them.
    ///
    /// # Errors
    /// It is not etcd's, or of a later version; those of the disk.
    pub fn open(vfs: &dyn Vfs, path: &Path) -> Result<Self, Error> {
        let open = || {
            let (head, content) = if let Some(stream) = StreamBackup::find(vfs, path)? {
                (Head { applied: stream.last()?, ..Head::default() }, Content::Stream(stream))
            } else {
                let file = BoltFile::open(vfs.open(path, Open::Read)?)?;
                (Head::read(&file)?, Content::Bolt(file))
            };
            anyhow::Ok(Self { path: path.to_owned(), content, head })
        };
        open().during(|| format!("read {}", path.display()))
    }

    /// The size of its pages, free ones included.
    pub fn size_bytes(&self) -> u64 {
        match &self.content {
            Content::Bolt(file) => file.size_bytes(),
            Content::Stream(stream) => stream.size_bytes(),
        }
    }

    /// The last entry that was applied to it.
    pub fn last(&self) -> Applied {
        self.head.applied
    }

    /// The cluster that it comes from.
    pub fn provenance(&self) -> Provenance {
        let members = self.head.members.iter().cloned().map(Into::into).collect();
        Provenance {
            members,
            version: self.head.version.clone(),
            timeline: self.head.timeline.clone(),
            ..Provenance::default()
        }
    }

    /// Reads all of it. Holds 32 bytes for each key that is alive.
    ///
    /// # Errors
    /// It is damaged; the error says where.
    pub fn status(&self) -> Result<DatabaseStatus, Error> {
        let file = match &self.content {
            Content::Bolt(file) => file,
            Content::Stream(stream) => return stream.status().map_err(Error::unreadable),
        };
        let mut hash = 0;
        let mut revision = 0;
        let mut alive = BTreeSet::new();
        self.walk(file, |item| {
            let parts = match item {
                Item::Bucket(name) => [name, &[]],
                Item::Pair { key, value, .. } => [key, value],
            };
            hash = parts.into_iter().fold(hash, crc32c::crc32c_append);
            if let Item::Pair { bucket, key, value } = item
                && bucket == Bucket::Key.name().as_bytes()
            {
                let (main, is_deletion) = parse_revision(key)?;
                let pair = KeyValue::decode(value).with_context(|| format!("revision {main}"))?;
                let key = Sha256::digest(pair.key);
                if is_deletion {
                    alive.remove(&key)
                } else {
                    alive.insert(key)
                };
                revision = main;
            }
            Ok(())
        })?;
        let total_size = file.size_bytes();
        let version = self.head.version.clone();
        Ok(DatabaseStatus { hash, revision, total_key: alive.len(), total_size, version })
    }

    /// Loads its data into an empty engine.
    ///
    /// # Errors
    /// It is damaged, or holds data that would be lost; those of the engine.
    pub fn load(&self, engine: Box<dyn Engine>) -> Result<Store, Error> {
        let file = match &self.content {
            Content::Bolt(file) => file,
            Content::Stream(stream) => return stream.load(engine).map_err(Error::unreadable),
        };
        let mut loader = Loader::open(engine)?;
        self.walk(file, |item| {
            let Item::Pair { bucket, key, value } = item else { return Ok(()) };
            match Bucket::ALL.into_iter().find(|known| known.name().as_bytes() == bucket) {
                Some(bucket) => Ok(loader.put(bucket, key, value)?),
                None if bucket == META.as_bytes() => Ok(loader.inherit(key, value)?),
                None if CLUSTER_BUCKETS.map(str::as_bytes).contains(&bucket) => Ok(()),
                None => bail!("etcd 3.7 has no such bucket, and what it holds would be lost"),
            }
        })?;
        for setting in self.head.facts.iter().flat_map(|it| &it.settings) {
            loader.load_setting(setting)?;
        }
        if let Some(revision) = self.head.compacted {
            loader.compact(revision);
        }
        if loader.merged() > 0 {
            tracing::warn!(
                changes = loader.merged(),
                "transactions changed a key twice, and only the last change is kept: reads are the same, HashKV differs until they are compacted"
            );
        }
        Ok(loader.finish(self.head.applied)?)
    }

    /// The locations of its cluster's members, if it records them.
    pub fn locations(&self) -> &[MemberLocation] {
        &self.head.locations
    }

    /// Whether its cluster had regions, which it does not hold. `None` if it does not say: etcd or
    /// a release up to 0.5.0 wrote it.
    pub fn had_regions(&self) -> Option<bool> {
        self.head.facts.as_ref().map(|it| it.has_regions)
    }

    /// Its compacted revision, if it has one.
    pub fn compact_revision(&self) -> Option<i64> {
        self.head.compacted
    }

    /// The revision that it restores to. It reads all changes.
    ///
    /// # Errors
    /// It is damaged.
    pub fn revision(&self) -> Result<i64, Error> {
        if matches!(self.content, Content::Stream(_)) {
            return Ok(self.status()?.revision);
        }
        let mut revision = self.head.compacted.unwrap_or(0).max(1);
        self.rows(&[Bucket::Key], |_, change, _| {
            revision = revision.max(parse_revision(change)?.0);
            Ok(())
        })?;
        Ok(revision)
    }

    /// Visits the rows of these buckets, those of each by ascending key.
    ///
    /// # Errors
    /// It is damaged, or a backup of the first releases; those of `visit`.
    pub fn rows(
        &self,
        buckets: &[Bucket],
        mut visit: impl FnMut(Bucket, &[u8], &[u8]) -> Result<()>,
    ) -> Result<(), Error> {
        let find = |name: &[u8]| buckets.iter().copied().find(|it| it.name().as_bytes() == name);
        let mut read = || {
            let Content::Bolt(file) = &self.content else { bail!("it is not a bbolt database") };
            file.walk(
                |name| find(name).is_some(),
                |item| {
                    let Item::Pair { bucket, key, value } = item else { return Ok(()) };
                    find(bucket).map_or(Ok(()), |bucket| visit(bucket, key, value))
                },
            )
        };
        read().during(|| format!("read {}", self.path.display()))
    }

    fn walk(
        &self,
        file: &BoltFile,
        visit: impl FnMut(Item<'_>) -> Result<()>,
    ) -> Result<(), Error> {
        file.walk(|_| true, visit).during(|| format!("read {}", self.path.display()))
    }
}

impl Head {
    fn read(file: &BoltFile) -> Result<Self> {
        let mut head = Self::default();
        let buckets @ [meta, members, _] = [META, MEMBERS, Bucket::Auth.name()].map(str::as_bytes);
        let note = |item: Item<'_>| {
            match item {
                Item::Bucket(name) => head.has_meta |= name == meta,
                Item::Pair { bucket, key, value } if bucket == meta => head.note(key, value)?,
                Item::Pair { bucket, value, .. } if bucket == members => {
                    ensure!(
                        head.members.len() < DATABASE_MEMBERS_MAX,
                        "more than {DATABASE_MEMBERS_MAX} members"
                    );
                    head.members.push(serde_json::from_slice(value)?);
                }
                Item::Pair { key, value, .. } => {
                    head.has_auth |= key == b"authEnabled" && value == [1];
                }
            }
            Ok(())
        };
        file.walk(|name| buckets.contains(&name), note)?;
        ensure!(head.has_meta, "it is not an etcd database: it has no bucket {META}");
        head.facts.take_if(|it| !it.describe(head.applied));
        let is_known =
            schema::minor_version(&head.version).is_some_and(|it| it <= schema::VERSION_NEWEST);
        ensure!(
            is_known || head.version.is_empty(),
            "its storage version {:.32} is not known",
            head.version
        );
        Ok(head)
    }

    fn note(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        let position = || {
            let number = value.try_into().ok().map(u64::from_be_bytes);
            let number = number.filter(|number| *number <= POSITION_MAX);
            number.with_context(|| {
                format!("{} is not a number up to {POSITION_MAX}", key.escape_ascii())
            })
        };
        match key {
            schema::CONSISTENT_INDEX => self.applied.index = position()?,
            schema::TERM => self.applied.term = position()?,
            // A compaction that is only scheduled was already acknowledged.
            schema::SCHEDULED_COMPACTION | schema::FINISHED_COMPACTION => {
                self.compacted = self.compacted.max(Some(parse_revision(value)?.0));
            }
            schema::MEMBER_LOCATIONS => {
                self.locations = MemberLocation::of_row(value).take(DATABASE_MEMBERS_MAX).collect();
            }
            schema::CLUSTER_FACTS => self.facts = ClusterFacts::decode(value).ok(),
            schema::TIMELINE => self.timeline = Timeline::decode(value).ok(),
            schema::STORAGE_VERSION => self.version = value.escape_ascii().to_string(),
            _ => {}
        }
        Ok(())
    }
}

/// A database's trailing hash, and the hash of its content.
fn hashes(file: &dyn VfsFile) -> Result<Option<(Output<Sha256>, Output<Sha256>)>> {
    let size_bytes = file.size_bytes()?;
    if size_bytes % SECTOR_BYTES != HASH_BYTES {
        return Ok(None);
    }
    let mut hash = Sha256::new();
    let mut buffer = Vec::new();
    let mut at = 0;
    let end = size_bytes - HASH_BYTES;
    while at < end {
        buffer.resize(usize::try_from(HASHED_BYTES.min(end - at))?, 0);
        file.read_exact_at(&mut buffer, at)?;
        hash.update(&buffer);
        at += buffer.len() as u64;
    }
    let mut said = Output::<Sha256>::default();
    file.read_exact_at(&mut said, end)?;
    Ok(Some((said, hash.finalize())))
}
