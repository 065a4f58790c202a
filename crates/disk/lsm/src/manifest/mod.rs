//! The manifest: the file that names every segment, and is replaced by a rename at each edit.
//!
//! In format 2 a long list goes to a *base* file, and the manifest holds only the difference.
//! Unlike a log of edits, this has no torn tail that could be mistaken for damage, or damage for
//! it.

pub(crate) mod listing;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
};

use quorate_engine::Error;
use quorate_vfs::Open;

use crate::{
    codec::{Decoder, put_varint},
    directory::{Directory, io_error},
    segment::{self, Segment},
    table::Format,
    tree::{RunPosition, Tree, Trees},
};

pub(crate) const NAME: &str = "manifest";
/// The next manifest, until it is complete.
pub(crate) const NEW_NAME: &str = "manifest.new";
pub(crate) const BASE_SUFFIX: &str = ".manifest";
const MAGIC: [u8; 8] = *b"QUORATEM";
/// Enough for several million files.
const MANIFEST_BYTES_MAX: usize = 1 << 30;

/// The writer of a directory's manifests.
#[derive(Default)]
pub(crate) struct Manifest {
    /// The number of the base that the durable manifest names.
    pub(crate) base_number: Option<u64>,
    /// That base, if this process wrote it and later manifests may name it.
    base: Option<Base>,
    /// Whether the files hold an incomplete change, which a crash must not keep. Edits stay in
    /// memory until a flush completes it.
    pub(crate) is_deferred: bool,
    /// The content of the durable manifest, if there are such edits. Its files stay.
    pub(crate) durable: Option<Trees>,
}

struct Base {
    number: u64,
    checksum: u32,
    /// The bytes that differences may still take before a new base is cheaper.
    credit: usize,
    /// The index of each segment in the listing, by its run and its address. The weak reference
    /// keeps the address from being reused, without keeping the file.
    segments: BTreeMap<(RunPosition, usize), (usize, Weak<Segment>)>,
}

pub(crate) fn header(format: Format) -> Vec<u8> {
    format.header(MAGIC)
}

pub(crate) fn base_path(directory: &Directory, number: u64) -> PathBuf {
    directory.path.join(format!("{number:08}{BASE_SUFFIX}"))
}

impl Manifest {
    /// Replaces the manifest, durably. The files that it names must be synced.
    pub(crate) fn write(&mut self, directory: &Directory, trees: &Trees) -> Result<(), Error> {
        let format = directory.format();
        let mut bytes = encode(trees, format, self.base.as_ref());
        // A write of less than a block saves nothing.
        let is_long = format > Format::V1 && bytes.len() > directory.config.block_bytes;
        match &mut self.base {
            Some(base) if base.credit > bytes.len() => base.credit -= bytes.len(),
            base if is_long => {
                bytes = encode(trees, format, Some(base.insert(Base::write(directory, trees)?)));
            }
            Some(_) | None => {}
        }
        let new = directory.path.join(NEW_NAME);
        create(directory, &new, &bytes)?;
        directory.while_open(|| {
            // The names of new files must not be lost by a crash that keeps the rename.
            directory.sync()?;
            let renamed = directory.vfs.rename(&new, &directory.path.join(NAME));
            renamed.map_err(|source| io_error(&new, "rename", source))?;
            directory.sync()
        })?;
        let number = self.base.as_ref().map(|base| base.number);
        let old = std::mem::replace(&mut self.base_number, number).filter(|it| Some(*it) != number);
        old.map_or(Ok(()), |old| directory.remove(&base_path(directory, old)))
    }

    /// Makes the next manifest independent of the present base.
    pub(crate) fn abandon_base(&mut self) {
        self.base = None;
    }

    /// Reads the manifest and its base, and no table file.
    pub(crate) fn read(directory: &Arc<Directory>) -> Result<(Self, Trees), Error> {
        let path = directory.path.join(NAME);
        let bytes = read_file(directory, &path)?;
        let too_short = || corrupt(&path, 0, "too short for a manifest");
        let (content, checksum) = bytes.split_last_chunk().ok_or_else(too_short)?;
        let mut input = Decoder(content);
        if input.take(8) != Some(&MAGIC) {
            return Err(corrupt(&path, 0, "not a manifest"));
        }
        let version = input.u32().ok_or_else(too_short)?;
        let format = Format::of(version.into()).ok_or_else(|| Error::Backend {
            location: path.display().to_string(),
            what: format!("written by a later version: format {version} at offset 8, not 1 or 2"),
        })?;
        if crc32c::crc32c(content) != u32::from_le_bytes(*checksum) {
            return Err(corrupt(&path, content.len(), "the manifest fails its checksum"));
        }
        directory.raise_format(format);
        let malformed = |rest: &Decoder<'_>| {
            corrupt(&path, content.len() - rest.0.len(), "the manifest is malformed")
        };
        let number = if format > Format::V1 { input.varint() } else { Some(0) };
        let base_number = Some(number.ok_or_else(|| malformed(&input))?).filter(|it| *it > 0);
        let mut base = None;
        if let Some(number) = base_number {
            directory.note_number(number);
            let path = base_path(directory, number);
            if Some(crc32c::crc32c(base.insert(read_file(directory, &path)?))) != input.u32() {
                return Err(corrupt(&path, 0, "the manifest's base fails its checksum"));
            }
        }
        let trees = decode(directory, format, base.as_deref(), &mut input);
        Ok((Self { base_number, ..Self::default() }, trees.ok_or_else(|| malformed(&input))?))
    }
}

impl Base {
    fn write(directory: &Directory, trees: &Trees) -> Result<Self, Error> {
        let number = directory.next_number();
        let mut bytes = Vec::new();
        listing::encode(trees, Format::V2, &mut bytes);
        create(directory, &base_path(directory, number), &bytes)?;
        let segments = trees.values().flat_map(Tree::placed_segments).enumerate();
        let segments = segments
            .map(|(nth, (place, it))| ((place, Arc::as_ptr(it).addr()), (nth, Arc::downgrade(it))));
        let checksum = crc32c::crc32c(&bytes);
        Ok(Self { number, checksum, credit: bytes.len(), segments: segments.collect() })
    }
}

/// Keeps the segments that `keeps`, which sees them in the order of a listing.
fn retain(trees: &mut Trees, mut keeps: impl FnMut(RunPosition, &Arc<Segment>) -> bool) {
    trees.retain(|_, tree| {
        tree.runs.retain(|place, run| {
            run.retain(|segment| keeps(*place, segment));
            !run.is_empty()
        });
        !tree.runs.is_empty()
    });
}

fn encode(trees: &Trees, format: Format, base: Option<&Base>) -> Vec<u8> {
    let mut out = header(format);
    if format > Format::V1 {
        put_varint(&mut out, base.map_or(0, |base| base.number));
    }
    if let Some(base) = base {
        let mut added = trees.clone();
        let mut kept = vec![0_u8; base.segments.len().div_ceil(8)];
        retain(&mut added, |place, segment| {
            let listed = base.segments.get(&(place, Arc::as_ptr(segment).addr()));
            let Some((nth, _)) = listed else { return true };
            *kept.get_mut(nth / 8).expect("a segment has a bit") |= 1 << (nth % 8);
            false
        });
        out.extend_from_slice(&base.checksum.to_le_bytes());
        out.extend_from_slice(&kept);
        listing::encode(&added, format, &mut out);
    } else {
        listing::encode(trees, format, &mut out);
    }
    let checksum = crc32c::crc32c(&out);
    out.extend_from_slice(&checksum.to_le_bytes());
    out
}

fn decode(
    directory: &Arc<Directory>,
    format: Format,
    base: Option<&[u8]>,
    input: &mut Decoder<'_>,
) -> Option<Trees> {
    let mut files = BTreeMap::new();
    let mut trees = Trees::new();
    if let Some(base) = base {
        trees = listing::decode(directory, format, &mut files, &mut Decoder(base))?;
        let kept = input.take(trees.values().flat_map(Tree::segments).count().div_ceil(8))?;
        let mut kept = kept.iter().flat_map(|byte| (0..8).map(move |bit| byte >> bit & 1));
        retain(&mut trees, |_, _| kept.next() == Some(1));
    }
    for (name, added) in listing::decode(directory, format, &mut files, input)? {
        let tree = trees.entry(name).or_default();
        for (place, run) in added.runs {
            tree.add(place, run);
            segment::is_sorted(tree.run(place)).then_some(())?;
        }
    }
    input.0.is_empty().then_some(trees)
}

/// Writes and syncs a new file.
fn create(directory: &Directory, path: &Path, bytes: &[u8]) -> Result<(), Error> {
    if bytes.len() > MANIFEST_BYTES_MAX {
        return Err(directory.refuse("the manifest would exceed 1 GiB"));
    }
    directory.while_open(|| {
        let failed = |what| move |source| io_error(path, what, source);
        let file = directory.vfs.open(path, Open::CreateNew).map_err(failed("create"))?;
        file.write_all_at(bytes, 0).map_err(failed("write"))?;
        directory.counters.written_bytes.fetch_add(bytes.len() as u64, Relaxed);
        directory.counters.manifest_bytes.fetch_add(bytes.len() as u64, Relaxed);
        file.sync_data().map_err(failed("sync"))
    })
}

fn read_file(directory: &Directory, path: &Path) -> Result<Vec<u8>, Error> {
    let failed = |source: io::Error| {
        if source.kind() == io::ErrorKind::NotFound {
            return corrupt(path, 0, "the file is missing");
        }
        io_error(path, "read", source)
    };
    let file = directory.vfs.open(path, Open::Read).map_err(failed)?;
    let size = usize::try_from(file.size_bytes().map_err(failed)?).ok();
    let size = size.filter(|size| *size <= MANIFEST_BYTES_MAX);
    let mut bytes = vec![0; size.ok_or_else(|| corrupt(path, 0, "too large for a manifest"))?];
    file.read_exact_at(&mut bytes, 0).map_err(failed)?;
    Ok(bytes)
}

fn corrupt(path: &Path, offset: usize, what: &str) -> Error {
    let location = path.display().to_string();
    Error::Corrupt { location, offset: offset as u64, what: what.into() }
}
