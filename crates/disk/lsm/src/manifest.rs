//! The manifest: one file that lists every segment, and is replaced as a whole.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use quorate_engine::Error;
use quorate_vfs::Open;

use crate::{
    codec::{Decoder, put_bytes, put_varint},
    directory::{Directory, io_error},
    segment::{self, Segment},
    table::{BlockPointer, Tally, file::TableFile},
    tree::{self, QUARANTINE, RunPosition, Tree, Trees},
};

pub(crate) const NAME: &str = "manifest";
/// The next manifest, until it is complete.
pub(crate) const NEW_NAME: &str = "manifest.new";
/// A name and the format's version.
pub(crate) const HEADER: &[u8; 12] = b"QUORATEM\x01\0\0\0";
/// Enough for several million files.
const MANIFEST_BYTES_MAX: usize = 1 << 30;

/// Replaces the manifest, durably. The files that it names must be synced.
pub(crate) fn write(directory: &Directory, trees: &Trees) -> Result<(), Error> {
    let (new, bytes) = (directory.path.join(NEW_NAME), encode(trees));
    if bytes.len() > MANIFEST_BYTES_MAX {
        return Err(directory.refuse("the manifest would exceed 1 GiB"));
    }
    directory.while_open(|| {
        let failed = |what| move |source| io_error(&directory.path.join(NEW_NAME), what, source);
        let file = directory.vfs.open(&new, Open::CreateNew).map_err(failed("create"))?;
        file.write_all_at(&bytes, 0).map_err(failed("write"))?;
        file.sync_data().map_err(failed("sync"))?;
        directory.written_bytes.fetch_add(bytes.len() as u64, Relaxed);
        // The names of new table files must not be lost by a crash that keeps the rename.
        directory.sync()?;
        directory.vfs.rename(&new, &directory.path.join(NAME)).map_err(failed("rename"))?;
        directory.sync()
    })
}

/// Reads the manifest, and no table file.
pub(crate) fn read(directory: &Arc<Directory>) -> Result<Trees, Error> {
    let path = directory.path.join(NAME);
    let location = || path.display().to_string();
    let corrupt = |offset: usize, what: &str| Error::Corrupt {
        location: location(),
        offset: offset as u64,
        what: what.into(),
    };
    let failed = |source| io_error(&path, "read", source);
    let file = directory.vfs.open(&path, Open::Read).map_err(failed)?;
    let size = usize::try_from(file.size_bytes().map_err(failed)?).ok();
    let size = size.filter(|size| *size <= MANIFEST_BYTES_MAX);
    let mut bytes = vec![0; size.ok_or_else(|| corrupt(0, "too large for a manifest"))?];
    file.read_exact_at(&mut bytes, 0).map_err(failed)?;

    let too_short = || corrupt(0, "too short for a manifest");
    let (content, checksum) = bytes.split_last_chunk().ok_or_else(too_short)?;
    let mut input = Decoder(content);
    if input.take(8) != HEADER.get(..8) {
        return Err(corrupt(0, "not a manifest"));
    }
    let version = input.u32().ok_or_else(too_short)?;
    if version != 1 {
        let what = format!("written by a later version: format {version} at offset 8, not 1");
        return Err(Error::Backend { location: location(), what });
    }
    if crc32c::crc32c(content) != u32::from_le_bytes(*checksum) {
        return Err(corrupt(content.len(), "the manifest fails its checksum"));
    }
    let trees = decode(directory, &mut input).filter(|_| input.0.is_empty());
    trees.ok_or_else(|| corrupt(content.len() - input.0.len(), "the manifest is malformed"))
}

fn encode(trees: &Trees) -> Vec<u8> {
    let mut bytes = HEADER.to_vec();
    let out = &mut bytes;
    let files = tree::files(trees);
    put_varint(out, files.len() as u64);
    for file in files.values() {
        put_varint(out, file.number);
        put_varint(out, file.size_bytes);
        file.root.encode(out);
        file.tally.encode(out);
    }
    put_varint(out, trees.len() as u64);
    for (name, tree) in trees {
        put_bytes(out, name.as_bytes());
        put_varint(out, tree.runs.len() as u64);
        for (place, run) in &tree.runs {
            put_varint(out, place.level.into());
            put_varint(out, place.number.0);
            put_varint(out, run.len() as u64);
            for segment in run {
                put_varint(out, segment.file.number);
                put_bytes(out, &segment.start);
                put_bytes(out, &segment.end);
                segment.before.encode(out);
                segment.tally.encode(out);
            }
        }
    }
    let checksum = crc32c::crc32c(&bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    bytes
}

fn decode(directory: &Arc<Directory>, input: &mut Decoder<'_>) -> Option<Trees> {
    let mut files = BTreeMap::new();
    for _ in 0..input.varint()? {
        let mut file = TableFile::new(directory, input.varint()?);
        *file.is_listed.get_mut() = true;
        file.size_bytes = input.varint()?;
        file.root = BlockPointer::decode(input)?;
        file.tally = Tally::decode(input)?;
        directory.note_number(file.number);
        files.insert(file.number, Arc::new(file)).is_none().then_some(())?;
    }
    let mut trees = Trees::new();
    for _ in 0..input.varint()? {
        let name = str::from_utf8(input.bytes()?).ok()?;
        let mut tree = Tree::default();
        for _ in 0..input.varint()? {
            let (level, number) = (u8::try_from(input.varint()?).ok()?, input.varint()?);
            directory.note_number(number);
            let mut run = Vec::new();
            for _ in 0..input.varint()? {
                run.push(Arc::new(Segment {
                    file: Arc::clone(files.get(&input.varint()?)?),
                    start: input.bytes()?.into(),
                    end: input.bytes()?.into(),
                    before: Tally::decode(input)?,
                    tally: Tally::decode(input)?,
                }));
            }
            let is_place = level == 0 || level == QUARANTINE || (level < QUARANTINE && number == 0);
            (is_place && !run.is_empty() && segment::is_sorted(&run)).then_some(())?;
            tree.runs.insert(RunPosition::new(level, number), run).is_none().then_some(())?;
        }
        trees.insert(name.to_owned(), tree).is_none().then_some(())?;
    }
    Some(trees)
}
