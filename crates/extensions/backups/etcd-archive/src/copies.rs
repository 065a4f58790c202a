//! Full copies without changes after them, as `backup save` and scheduled backups write them.
//!
//! A copy is the files of a whole backup in numbered parts, and then a manifest, without which it
//! does not count. The format is in `docs/formats/copies.md`.

use std::io::{self, Write};

use prost::Message;
use quorate_archive_target::{Target, list_all};
use quorate_etcd_disk::backup::MemberLocation;
use quorate_etcd_kv::Timeline;
use sha2::{Digest, Sha256};

use crate::{
    ClusterLabel, Error, HistoryRecord,
    catalog::{Catalog, histories, listed},
    lineage::timeline_of,
    names::{HISTORIES, cluster_of, marker, new_history},
    object::{self, Head, Object},
};

const MANIFESTS: &str = "copies/";
const PARTS: &str = "copy-parts/";
const FORMAT: u8 = 1;
/// The content of each part but a file's last.
const COPY_PART_BYTES: usize = if cfg!(test) { 1 << 10 } else { 4 << 20 };
/// Part numbers have six digits.
const COPY_PARTS_MAX: u32 = 1_000_000;

/// The manifest of a full copy. Times are Unix milliseconds on the writer's clock.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FullCopy {
    /// `SECONDS-CLUSTER-WRITER`.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The cluster that it comes from; 0 if that is unknown.
    #[prost(fixed64, tag = "2")]
    pub cluster_id: u64,
    /// The revision of etcd's keys; 0 if it lacks them.
    #[prost(int64, tag = "3")]
    pub revision: i64,
    /// It has all writes to etcd's keys that were acknowledged by then; 0 if it lacks the keys.
    #[prost(uint64, tag = "4")]
    pub keys_ms: u64,
    /// The same for the regions.
    #[prost(uint64, tag = "5")]
    pub regions_ms: u64,
    /// It has no write that was made after this time.
    #[prost(uint64, tag = "6")]
    pub ended_ms: u64,
    /// It was read from stopped members, whose last write may be much older than its times.
    #[prost(bool, tag = "7")]
    pub is_of_stopped: bool,
    /// A member wrote it on its schedule.
    #[prost(bool, tag = "8")]
    pub is_scheduled: bool,
    /// Its files are age files.
    #[prost(bool, tag = "9")]
    pub is_encrypted: bool,
    /// The name under which no retention removes it; empty if it has none.
    #[prost(string, tag = "10")]
    pub keep: String,
    /// Its files, in the order of their parts.
    #[prost(message, repeated, tag = "11")]
    pub files: Vec<CopyFile>,
    /// Data that it is known to lack.
    #[prost(string, repeated, tag = "12")]
    pub gaps: Vec<String>,
    /// Other facts that an operator should know before relying on it.
    #[prost(string, repeated, tag = "13")]
    pub warnings: Vec<String>,
    /// They tell its cluster's copies without a timeline from others with the same id.
    #[prost(message, repeated, tag = "14")]
    pub locations: Vec<MemberLocation>,
    /// Its cluster, as far as its writer knew it.
    #[prost(message, required, tag = "15")]
    pub label: ClusterLabel,
    /// The fingerprint of the keys that a scheduled copy is encrypted to.
    #[prost(string, tag = "16")]
    pub recipients: String,
    /// `None` up to release 0.4.0, and below feature level 6.
    #[prost(message, optional, tag = "17")]
    pub timeline: Option<Timeline>,
    /// The last log index that etcd's keys hold; 0 if that is unknown.
    #[prost(uint64, tag = "18")]
    pub index: u64,
}

/// One file of a [`FullCopy`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CopyFile {
    /// Its name in the directory of a whole backup.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Its size before compression.
    #[prost(uint64, tag = "2")]
    pub size_bytes: u64,
    /// The hash of its content.
    #[prost(bytes = "vec", tag = "3")]
    pub sha256: Vec<u8>,
    /// The number of its parts.
    #[prost(uint32, tag = "4")]
    pub parts: u32,
}

/// The kinds of file in a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyFileKind {
    /// etcd's keys.
    Keys,
    /// The regions.
    Regions,
    /// The regions' settings and zone rules.
    Settings,
}

impl CopyFileKind {
    /// All kinds.
    pub const ALL: [Self; 3] = [Self::Keys, Self::Regions, Self::Settings];

    /// The file's name in a copy, and in the directory of a whole backup.
    pub fn file_name(self, is_encrypted: bool) -> String {
        let name = match self {
            Self::Keys => "keys.db",
            Self::Regions => "tikv.regions",
            Self::Settings => "tikv.settings",
        };
        if is_encrypted { format!("{name}.age") } else { name.to_owned() }
    }
}

/// Whether a target has a history or a copy, even an unfinished one.
pub fn is_repository(target: &dyn Target) -> Result<bool, Error> {
    for folder in [HISTORIES, MANIFESTS, PARTS] {
        if !target.list(folder, "")?.names.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a target has backups, and its newest history and its newest copy are encrypted.
pub fn is_encrypted(target: &dyn Target) -> Result<bool, Error> {
    let history = histories(target)?.pop().map(|history| {
        Object::get(target, &marker(&history)).map(|object| object.head.is_encrypted)
    });
    let copy = names(target)?.pop().map(|it| FullCopy::read(target, &it).map(|it| it.is_encrypted));
    let mut known = Vec::new();
    for newest in history.into_iter().chain(copy) {
        match newest {
            Err(error) if error.is_of_one_object() => {}
            is_encrypted => known.push(is_encrypted?),
        }
    }
    Ok(!known.is_empty() && !known.contains(&false))
}

/// An encrypted backup that shows that a cluster encrypts: its newest history's end, or its newest
/// scheduled copy; without either, its newest copy. Its backups are those of its lineage or with
/// its id. Where a timeline is missing, a common peer URL counts too.
pub fn encrypted_of(
    target: &dyn Target,
    cluster_id: u64,
    label: &ClusterLabel,
    timeline: Option<&Timeline>,
) -> Result<Option<String>, Error> {
    let is_own = |name: &str, their_label: &ClusterLabel, theirs: Option<&Timeline>| {
        cluster_of(name) == Some(cluster_id)
            || match timeline.zip(theirs) {
                Some((own, theirs)) => own.id.lineage == theirs.id.lineage,
                None => label.shares_peer(their_label) == Some(true),
            }
    };
    let history = newest_known(histories(target)?, |name| {
        let theirs = HistoryRecord::read(target, name)?.map_or_default(|it| it.label());
        if !is_own(name, &theirs, timeline_of(target, name)?.as_ref()) {
            return Ok(None);
        }
        let catalog = Catalog::read_end(target, name)?;
        let end = catalog.segments.last().map_or_else(|| marker(name), |last| last.object(name));
        Ok(Some(Object::get(target, &end)?.head.is_encrypted))
    })?;
    let newest_copy = |is_scheduled: bool| {
        newest_known(names(target)?, |name| {
            let copy = FullCopy::read(target, name)?;
            let counts = copy.is_scheduled == is_scheduled
                && is_own(name, &copy.label, copy.timeline.as_ref());
            Ok(counts.then_some(copy.is_encrypted))
        })
    };
    let copy = match newest_copy(true)? {
        None if history.is_none() => newest_copy(false)?,
        scheduled => scheduled,
    };
    Ok(history.into_iter().chain(copy).find(|(_, is_encrypted)| *is_encrypted).map(|it| it.0))
}

/// The last of `names` for which `ask` has an answer. Unreadable ones are passed over.
fn newest_known(
    names: Vec<String>,
    ask: impl Fn(&str) -> Result<Option<bool>, Error>,
) -> Result<Option<(String, bool)>, Error> {
    for name in names.into_iter().rev() {
        match ask(&name) {
            Ok(Some(answer)) => return Ok(Some((name, answer))),
            Err(error) if !error.is_of_one_object() => return Err(error),
            Ok(None) | Err(_) => {}
        }
    }
    Ok(None)
}

/// The names of the finished copies, ascending.
pub fn names(target: &dyn Target) -> Result<Vec<String>, Error> {
    listed(target, MANIFESTS, "", |name| cluster_of(name).map(|_| name.to_owned()))
}

/// The names of the copies that have parts and no manifest: still being written, or abandoned.
pub fn unfinished(target: &dyn Target) -> Result<Vec<String>, Error> {
    // Parts are listed first, so that a copy that is finished meanwhile does not appear.
    let mut begun = listed(target, PARTS, "", |part| {
        let name = part.rsplit_once('-')?.0;
        cluster_of(name).map(|_| name.to_owned())
    })?;
    let finished = names(target)?;
    begun.dedup();
    begun.retain(|name| finished.binary_search(name).is_err());
    Ok(begun)
}

/// A copy's name. `writer` is random, or the number of a schedule.
pub fn new_name(now_ms: u64, cluster_id: u64, writer: u32) -> String {
    new_history(now_ms, cluster_id, writer)
}

/// The Unix time in a copy's name, in seconds.
pub(crate) fn seconds_of(name: &str) -> u64 {
    name.split_once('-').and_then(|(seconds, _)| seconds.parse().ok()).unwrap_or(0)
}

/// Removes a copy, finished or not. The manifest goes first, so that an interrupted call leaves no
/// copy that lacks parts.
pub fn remove(target: &dyn Target, name: &str) -> Result<(), Error> {
    let manifest = format!("{MANIFESTS}{name}");
    let mut objects = list_all(target, &manifest, "")?;
    objects.retain(|object| *object == manifest);
    objects.extend(list_all(target, &format!("{PARTS}{name}-"), "")?);
    Ok(objects.iter().try_for_each(|object| target.delete(object))?)
}

fn part_name(copy: &str, number: u32) -> String {
    format!("{PARTS}{copy}-{number:06}")
}

impl FullCopy {
    /// Reads a copy's manifest.
    pub fn read(target: &dyn Target, name: &str) -> Result<Self, Error> {
        let object = format!("{MANIFESTS}{name}");
        let body = Object::get(target, &object)?.plaintext(None)?;
        let copy = match body.split_first() {
            Some((&FORMAT, encoded)) => Self::decode(encoded).ok(),
            Some((&version, _)) => return Err(Error::Version { name: object, version }),
            None => None,
        };
        copy.filter(|copy| copy.name == name && copy.is_sound())
            .ok_or_else(|| Error::damaged(&object, "it is not the manifest of a full backup"))
    }

    /// File names become paths when a copy is fetched, so only the known ones are accepted.
    fn is_sound(&self) -> bool {
        let count = |kind: CopyFileKind| usize::from(self.file(kind).is_some());
        let parts: u64 = self.files.iter().map(|file| u64::from(file.parts)).sum();
        CopyFileKind::ALL.into_iter().map(count).sum::<usize>() == self.files.len()
            && parts <= COPY_PARTS_MAX.into()
    }

    /// The file of that kind, if the copy has it.
    pub fn file(&self, kind: CopyFileKind) -> Option<&CopyFile> {
        let name = kind.file_name(self.is_encrypted);
        self.files.iter().find(|file| file.name == name)
    }

    /// Whether its timeline's token is its cluster's. A stopped Byzantine-safe member stores none.
    pub fn knows_token(&self) -> bool {
        !self.is_of_stopped
            || self.timeline.as_ref().is_some_and(|it| it.is_drill || !it.token.is_empty())
    }

    /// Whether it holds regions.
    pub fn has_regions(&self) -> bool {
        self.file(CopyFileKind::Regions).is_some()
    }

    /// The time after which it has no write.
    pub fn time_ms(&self) -> u64 {
        self.ended_ms
    }

    /// The size of its files before compression.
    pub fn size_bytes(&self) -> u64 {
        self.files.iter().map(|file| file.size_bytes).fold(0, u64::saturating_add)
    }

    /// Reads all parts, and compares the files with their hashes. It needs no private key.
    pub fn check(&self, target: &dyn Target) -> Result<(), Error> {
        self.files.iter().try_for_each(|file| self.fetch(target, file, &mut io::sink()))
    }

    /// Writes one of its files to `out`. After an error, the output must not be used.
    pub fn fetch(
        &self,
        target: &dyn Target,
        file: &CopyFile,
        out: &mut dyn Write,
    ) -> Result<(), Error> {
        let earlier = self.files.iter().take_while(|it| it.name != file.name);
        let first: u32 = earlier.map(|it| it.parts).sum();
        let parts = (first..first + file.parts).map(|number| part_name(&self.name, number));
        let _ahead = target.read_ahead(parts.clone().collect());
        let mut hash = Sha256::new();
        for part in parts {
            let content = Object::get(target, &part)?.plaintext(None)?;
            hash.update(&content);
            out.write_all(&content).map_err(Error::Copy)?;
        }
        if *hash.finalize() == *file.sha256 {
            return Ok(());
        }
        Err(Error::damaged(&format!("{MANIFESTS}{}", self.name), "its parts have another hash"))
    }
}

/// A copy that is being written. It holds one part in memory, and removes its parts if it is
/// dropped unfinished.
#[derive(Debug)]
pub struct CopyWriter<'t> {
    target: &'t dyn Target,
    name: String,
    is_encrypted: bool,
    files: Vec<CopyFile>,
    /// The file that is being written, with the hash of its content so far.
    file: CopyFile,
    hash: Sha256,
    part: Vec<u8>,
    /// The parts that may be in the target, and that no manifest can name yet.
    loose_parts: u32,
}

impl<'t> CopyWriter<'t> {
    /// Begins the first file. `is_encrypted` tells whether the caller writes age files.
    pub fn begin(target: &'t dyn Target, name: String, is_encrypted: bool) -> Self {
        Self {
            target,
            name,
            is_encrypted,
            files: Vec::new(),
            file: CopyFile::default(),
            hash: Sha256::new(),
            part: Vec::new(),
            loose_parts: 0,
        }
    }

    /// Makes a file of the bytes that were written since the last call.
    pub fn end_file(&mut self, kind: CopyFileKind) -> Result<(), Error> {
        self.put_part()?;
        let name = kind.file_name(self.is_encrypted);
        let sha256 = self.hash.finalize_reset();
        let file = std::mem::take(&mut self.file);
        self.files.push(CopyFile { name, sha256: sha256.to_vec(), ..file });
        Ok(())
    }

    /// Reads all parts back, and then writes the manifest: `facts`, with the name and the files.
    pub fn finish(mut self, facts: FullCopy) -> Result<FullCopy, Error> {
        let name = self.name.clone();
        let files = std::mem::take(&mut self.files);
        let copy = FullCopy { name, files, is_encrypted: self.is_encrypted, ..facts };
        copy.check(self.target)?;
        // A write that reports a failure may still arrive, so the parts stay from here on.
        self.loose_parts = 0;
        let head = Head { name: format!("{MANIFESTS}{}", copy.name), ..Head::default() };
        object::put(self.target, None, head, &[vec![FORMAT], copy.encode_to_vec()].concat())?;
        Ok(copy)
    }

    fn put_part(&mut self) -> Result<(), Error> {
        if self.loose_parts == COPY_PARTS_MAX {
            return Err(Error::Origin(format!("a full backup has at most {COPY_PARTS_MAX} parts")));
        }
        let head = Head { name: part_name(&self.name, self.loose_parts), ..Head::default() };
        self.loose_parts += 1;
        let put = if self.is_encrypted { object::put } else { object::put_compressed };
        put(self.target, None, head, &self.part)?;
        self.hash.update(&self.part);
        self.file.parts += 1;
        self.file.size_bytes += self.part.len() as u64;
        self.part.clear();
        Ok(())
    }
}

impl Write for CopyWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == COPY_PART_BYTES && !bytes.is_empty() {
            self.put_part().map_err(io::Error::other)?;
        }
        let taken = bytes.get(..COPY_PART_BYTES - self.part.len()).unwrap_or(bytes);
        self.part.extend_from_slice(taken);
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for CopyWriter<'_> {
    fn drop(&mut self) {
        // Expiry removes the parts that a failing target keeps.
        let mut parts = (0..self.loose_parts).map(|number| part_name(&self.name, number));
        let _ = parts.try_for_each(|part| self.target.delete(&part));
    }
}
