//! Exports a state as etcd's database, in chunks: it is read once to measure the file, and once to
//! write it.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    path::Path,
};

use bytes::Bytes;
use prost::Message;
use quorate_etcd_kv::{
    Budget, Error, Reader, Timeline,
    transfer::{Bucket, Dump, revision_bytes},
};
use quorate_etcd_proto::etcdserverpb::Member;
use quorate_vfs::{Open, Vfs, VfsFile};
use sha2::{Digest, Sha256};

use crate::backup::{
    MemberLocation, Meter, Stage,
    bolt::{BoltWriter, Layout},
    cluster_facts::ClusterFacts,
    error::During,
    schema::{self, CLUSTER, CLUSTER_BUCKETS, MEMBERS, META, MemberRow},
};

/// The budget for one chunk, in steps of a [`Budget`]: about 512 KiB, and one pair. The reader may
/// be a thread that serves clients.
const EXPORT_SLICE_STEPS: usize = 1024;
/// The budget for a slice of the measuring pass, which takes about as long and keeps nothing.
const MEASURING_SLICE_STEPS: usize = 4 * EXPORT_SLICE_STEPS;
/// The same between two reports of its progress.
const REPORTED_SLICE_STEPS: usize = 256;
/// A file is synced whenever it has grown by this much, so that no sync of a log on the same disk
/// waits for more.
const EXPORT_SYNC_BYTES: u64 = 8 << 20;

/// A backup's record of the cluster that it comes from.
#[derive(Clone, Debug, Default)]
pub struct Provenance {
    /// Its members. A restore replaces them.
    pub members: Vec<Member>,
    /// The version of etcd that it claims; the newest known one, if this is invalid or later.
    pub version: String,
    /// The protections that its mode keeps outside the key space.
    pub protections: quorate_engine::RowMap,
    /// Its timeline. An export takes the one that the state records, if this is `None`.
    pub timeline: Option<Timeline>,
}

/// The database of one state, without the trailing hash. Chunks are empty during the measuring
/// pass; none follows an error.
#[derive(Debug)]
pub struct Export {
    reader: Reader,
    cluster_rows: Rows,
    /// `None` after the end.
    pass: Option<(Dump, BoltWriter)>,
    layout: Option<Layout>,
    /// The protections or the cluster's facts could not be read, so the first chunk is this error.
    failure: Option<Error>,
}

/// Values by bucket and key.
type Rows = BTreeMap<(&'static str, Vec<u8>), Vec<u8>>;

impl Export {
    /// Reads only the protections and the cluster's facts yet.
    pub fn new(reader: Reader, mut provenance: Provenance) -> Self {
        let protections = reader.protections().map(|mut all| {
            all.append(&mut provenance.protections);
            provenance.protections = all;
        });
        let mut cluster_rows = cluster_rows(&reader, provenance);
        let facts = ClusterFacts::of(&reader).map(|facts| {
            cluster_rows.insert((META, schema::CLUSTER_FACTS.to_vec()), facts.encode_to_vec());
        });
        let failure = protections.and(facts).err();
        let mut export = Self { reader, cluster_rows, pass: None, layout: None, failure };
        export.begin_pass();
        export
    }

    /// The size of the database; 0 during the measuring pass.
    pub fn size_bytes(&self) -> u64 {
        self.layout.map_or(0, Layout::size_bytes)
    }

    /// Runs the measuring pass, and returns the size of the database. The state has `in_use_bytes`.
    ///
    /// # Errors
    /// The state can't be read.
    pub fn measure(&mut self, in_use_bytes: u64, meter: Meter<'_>) -> Result<u64, Error> {
        let mut tell = Stage::Measure.begin(in_use_bytes, meter);
        while let (None, Some((dump, _))) = (self.layout, &self.pass) {
            tell(dump.passed_bytes());
            self.slice(REPORTED_SLICE_STEPS).transpose()?;
        }
        Ok(self.size_bytes())
    }

    /// Writes all of it and its hash to `path`, and returns the file's size. The content is then
    /// durable, the name is not.
    ///
    /// # Errors
    /// The state can't be read; those of the disk.
    pub fn save(self, vfs: &dyn Vfs, path: &Path) -> Result<u64, crate::backup::Error> {
        save(self, vfs, path)
    }

    /// Writes all of it and its hash to `out`.
    ///
    /// # Errors
    /// The state can't be read; those of `out`.
    pub fn write_to(self, out: &mut dyn Write) -> Result<(), crate::backup::Error> {
        write_hashed(self, out).during(|| "write the backup".to_owned())
    }

    fn begin_pass(&mut self) {
        let buckets = Bucket::ALL.map(Bucket::name).into_iter().chain(CLUSTER_BUCKETS);
        let mut writer = BoltWriter::new(buckets, self.layout);
        for ((bucket, key), value) in &self.cluster_rows {
            writer.put(bucket, key, value);
        }
        self.pass = Some((Dump::new(self.reader.clone()), writer));
    }

    fn slice(&mut self, steps: usize) -> Option<Result<Bytes, Error>> {
        let (dump, writer) = self.pass.take()?;
        Some(self.failure.take().map_or_else(|| self.advance(dump, writer, steps), Err))
    }

    fn advance(
        &mut self,
        mut dump: Dump,
        mut writer: BoltWriter,
        steps: usize,
    ) -> Result<Bytes, Error> {
        let budget = &mut Budget::new(steps);
        if !dump.advance(budget, &mut |bucket, key, value| writer.put(bucket.name(), key, value))? {
            let chunk = writer.take();
            self.pass = Some((dump, writer));
            return Ok(chunk);
        }
        let layout = writer.finish();
        match self.layout.replace(layout) {
            None => self.begin_pass(),
            Some(measured) => assert_eq!(measured, layout, "a view never changes"),
        }
        Ok(writer.take())
    }
}

impl Iterator for Export {
    type Item = Result<Bytes, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.slice(if self.layout.is_some() { EXPORT_SLICE_STEPS } else { MEASURING_SLICE_STEPS })
    }
}

fn cluster_rows(reader: &Reader, provenance: Provenance) -> Rows {
    let Provenance { members, version, protections, timeline } = provenance;
    let mut rows = Rows::new();
    let mut put = |bucket, key: &[u8], value: &[u8]| {
        rows.insert((bucket, key.to_vec()), value.to_vec());
    };
    // etcd and earlier releases pass over unknown keys of this bucket.
    for (key, value) in &protections {
        put(META, key, value);
    }
    let locations = MemberLocation::all(reader);
    if !locations.is_empty() {
        put(META, schema::MEMBER_LOCATIONS, &MemberLocation::to_row(&locations));
    }
    if let Some(timeline) = timeline.or_else(|| reader.timeline().ok()?) {
        put(META, schema::TIMELINE, &timeline.encode_to_vec());
    }
    let known = schema::minor_version(&version).filter(|it| *it <= schema::VERSION_NEWEST);
    let (major, minor) = known.unwrap_or(schema::VERSION_NEWEST);
    let version = format!("{major}.{minor}.0");
    put(CLUSTER, schema::CLUSTER_VERSION, version.as_bytes());
    if (major, minor) >= schema::VERSIONED_SINCE {
        put(META, schema::STORAGE_VERSION, version.as_bytes());
    }
    put(META, schema::CONSISTENT_INDEX, &reader.applied().index.to_be_bytes());
    put(META, schema::TERM, &reader.applied().term.to_be_bytes());
    if reader.compact_revision() >= 0 {
        for key in [schema::SCHEDULED_COMPACTION, schema::FINISHED_COMPACTION] {
            put(META, key, &revision_bytes(reader.compact_revision()));
        }
    }
    let ids = |learners: bool| -> Vec<u64> {
        members.iter().filter(|it| it.is_learner == learners).map(|it| it.id).collect()
    };
    let conf_state = serde_json::json!({ "voters": ids(false), "learners": ids(true) });
    put(META, schema::CONF_STATE, conf_state.to_string().as_bytes());
    for Member { id, name, peer_ur_ls, client_ur_ls, is_learner } in members {
        let row =
            MemberRow { id, peer_urls: peer_ur_ls, is_learner, name, client_urls: client_ur_ls };
        put(MEMBERS, format!("{id:x}").as_bytes(), serde_json::json!(row).to_string().as_bytes());
    }
    rows
}

/// Writes the chunks of an export as [`Export::save`] does.
pub(crate) fn save<E: Into<anyhow::Error>>(
    chunks: impl Iterator<Item = Result<Bytes, E>>,
    vfs: &dyn Vfs,
    path: &Path,
) -> Result<u64, crate::backup::Error> {
    let save = || {
        let file = vfs.open(path, Open::Create)?;
        file.set_len(0)?;
        write_hashed(chunks, &mut SyncedFile::new(&*file))?;
        file.sync_data()?;
        anyhow::Ok(file.size_bytes()?)
    };
    save().during(|| format!("write {}", path.display()))
}

/// Writes the chunks, and then their SHA-256.
pub(crate) fn write_hashed<E: Into<anyhow::Error>>(
    chunks: impl Iterator<Item = Result<Bytes, E>>,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let mut hash = Sha256::new();
    for chunk in chunks {
        let chunk = chunk.map_err(E::into)?;
        hash.update(&chunk);
        out.write_all(&chunk)?;
    }
    Ok(out.write_all(&hash.finalize())?)
}

/// Writes a file from its start, and syncs it every [`EXPORT_SYNC_BYTES`].
pub(crate) struct SyncedFile<'f> {
    file: &'f dyn VfsFile,
    written: u64,
    synced: u64,
}

impl<'f> SyncedFile<'f> {
    pub(crate) fn new(file: &'f dyn VfsFile) -> Self {
        Self { file, written: 0, synced: 0 }
    }
}

impl Write for SyncedFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_all_at(bytes, self.written)?;
        self.written += bytes.len() as u64;
        if self.written - self.synced >= EXPORT_SYNC_BYTES {
            self.file.sync_data()?;
            self.synced = self.written;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
