//! Entry points for the fuzz target `lsm_file`. Not part of the interface.
//!
//! Each puts untrusted bytes into a directory, with valid checksums where stated, and then uses the
//! engine in every way that reads files. Any error is fine; a panic or a hang is not.

use std::{ops::ControlFlow, path::Path, sync::Arc};

use quorate_engine::{ALL_KEYS, Batch, Direction, Durability, Engine, Error, Table};
use quorate_vfs::MemoryVfs;

use crate::{
    IngestFiles, Lsm, LsmConfig, Scrub, TableRange,
    codec::Decoder,
    directory::Directory,
    manifest::{self, Manifest},
    table::{BlockPointer, Format, Tally, block::Block},
    tree,
};

const DIR: &str = "/lsm";
const TABLE: Table = Table("t");
const WAYS: u8 = 6;
/// The size of etcd's largest request.
const LARGEST_BYTES: usize = 3 << 19;

/// Changes a small valid directory according to `input`. The first byte chooses among: the rest is
/// the manifest; it is the manifest behind a valid header and checksum; it lists changes to the
/// manifest; it lists changes to a table file; the same with all checksums made valid again; it
/// lists changes to the manifest's base, behind a valid checksum. Its highest bit chooses format 2,
/// and its six highest values a file with the largest keys and values.
///
/// # Panics
/// If the engine does.
pub fn lsm_file(input: &[u8]) {
    let Some((way, input)) = input.split_first() else { return };
    let vfs = MemoryVfs::new();
    let format = if *way < 0x80 { Format::V1 } else { Format::V2 };
    let has_largest = *way > u8::MAX - WAYS;
    let way = (way & 0x7f) % WAYS;
    fill(&vfs, format, has_largest).expect("a good disk");
    let manifest_path = Path::new(DIR).join(manifest::NAME);
    let mut manifest = vfs.content(&manifest_path).expect("a manifest");
    match way {
        0 => manifest = input.to_vec(),
        1 => manifest = [&manifest::header(format), input, &[0; 4]].concat(),
        2 => change(&mut manifest, input),
        way => {
            let directory =
                Directory::new(Arc::new(vfs.clone()), Path::new(DIR), LsmConfig::tiny());
            let directory = directory.expect("valid settings");
            let (stored, trees) = Manifest::read(&directory).expect("a valid manifest");
            let mut files = tree::files(&trees).into_values();
            let file = files.find(|it| !has_largest || it.tally.bytes > LARGEST_BYTES as u64);
            let file = file.expect("a table file");
            let original = vfs.content(&file.path()).expect("a table file");
            let base_path = stored.base_number.map(|it| manifest::base_path(&directory, it));
            let mut base = base_path.as_ref().and_then(|it| vfs.content(it)).unwrap_or_default();
            let mut changed = original.clone();
            let base_checksum = crc32c::crc32c(&base);
            change(if way == 5 { &mut base } else { &mut changed }, input);
            if way == 4 {
                let checksum = reseal(&original, &mut changed, file.root, 2);
                replace_checksum(&mut manifest, file.root.checksum, checksum);
                replace_checksum(&mut base, file.root.checksum, checksum);
            }
            if let Some(path) = base_path {
                replace_checksum(&mut manifest, base_checksum, crc32c::crc32c(&base));
                vfs.put(&path, &base);
            }
            vfs.put(&file.path(), &changed);
        }
    }
    if let Some((content, checksum)) = manifest.split_last_chunk_mut().filter(|_| way != 0) {
        *checksum = crc32c::crc32c(content).to_le_bytes();
    }
    vfs.put(&manifest_path, &manifest);
    let _ = exercise(&vfs);
}

fn open(vfs: &MemoryVfs, config: LsmConfig) -> Result<Lsm, Error> {
    Lsm::open(Arc::new(vfs.clone()), Path::new(DIR), config)
}

fn write(engine: &mut Lsm, stride: usize) -> Result<(), Error> {
    let mut batch = Batch::new();
    for number in (0..200_u8).step_by(stride) {
        batch.put(TABLE, [b'k', number], vec![number; if number < 30 { 40 } else { 5 }]);
    }
    batch.put(TABLE, [b'k'; 200], "a long key");
    batch.delete(TABLE, b"k0");
    engine.commit(batch, Durability::Durable)
}

fn fill(vfs: &MemoryVfs, format: Format, has_largest: bool) -> Result<(), Error> {
    let mut engine = open(vfs, LsmConfig::tiny())?;
    if format == Format::V2 {
        engine.upgrade_format();
    }
    if has_largest {
        // Between the keys that are read and compacted. One block holds both pairs.
        let mut batch = Batch::new();
        let long = vec![0; LARGEST_BYTES];
        batch.put(TABLE, [b"kA", &long[..], b"1"].concat(), "a largest key");
        batch.put(TABLE, [b"kA", &long[..], b"2"].concat(), &long);
        engine.commit(batch, Durability::Durable)?;
    }
    // Enough files for the manifest to have a base, and a difference.
    [1, 20, 50, 60, 70].into_iter().try_for_each(|stride| write(&mut engine, stride))
}

/// Every three bytes of `changes` are an offset and the byte to put there.
fn change(bytes: &mut [u8], changes: &[u8]) {
    for &[low, high, byte] in changes.as_chunks().0 {
        let offset = usize::from(u16::from_le_bytes([low, high])).checked_rem(bytes.len());
        if let Some(place) = offset.and_then(|offset| bytes.get_mut(offset)) {
            *place = byte;
        }
    }
}

/// Recomputes the checksums in the block at `pointer`, which has `depth` levels of blocks below it,
/// and returns its own.
fn reseal(original: &[u8], changed: &mut [u8], pointer: BlockPointer, depth: u8) -> u32 {
    let start = usize::try_from(pointer.offset).expect("a small file");
    let range = start..start + pointer.bytes;
    let block = original.get(range.clone()).and_then(|bytes| Block::parse(bytes.to_vec().into()));
    for (_, value) in block
        .iter()
        .filter(|_| depth > 0)
        .flat_map(|block| (0..block.restarts()).filter_map(|nth| block.restart(nth)))
    {
        let mut value = Decoder(value);
        let child = BlockPointer::decode(&mut value).map(|child| (child, depth - 1));
        let filter = Tally::decode(&mut value).and_then(|_| BlockPointer::decode(&mut value));
        for (child, depth) in child.into_iter().chain(filter.map(|filter| (filter, 0))) {
            let checksum = reseal(original, changed, child, depth);
            let own = changed.get_mut(range.clone()).unwrap_or_default();
            replace_checksum(own, child.checksum, checksum);
        }
    }
    crc32c::crc32c(changed.get(range).unwrap_or_default())
}

fn replace_checksum(bytes: &mut [u8], old: u32, new: u32) {
    let at = bytes.windows(4).position(|window| window == old.to_le_bytes());
    if let Some(place) = at.and_then(|at| bytes.get_mut(at..)?.first_chunk_mut()) {
        *place = new.to_le_bytes();
    }
}

fn exercise(vfs: &MemoryVfs) -> Result<(), Error> {
    let config = LsmConfig::tiny();
    let mut engine = open(vfs, config.clone())?;
    let middle = TableRange { table: TABLE, start: b"k2".to_vec(), end: Some(b"kZ".to_vec()) };
    for round in 0..2 {
        let view = engine.view()?;
        for number in (0..=255).step_by(5) {
            let _ = view.get(TABLE, &[b'k', number]);
        }
        for direction in [Direction::Forward, Direction::Reverse] {
            let _ = view.scan(TABLE, ALL_KEYS, direction, &mut |_, _| ControlFlow::Continue(()));
        }
        for range in [&middle, &TableRange::all(TABLE)] {
            let _ = (engine.estimate(range), engine.split_key(range));
        }
        let _ = (view.damage(), engine.size_bytes());
        let _ = (config.monitor.scrub(&mut Scrub::default(), 1 << 16), config.monitor.stats());
        if round == 0 {
            engine.replace(std::slice::from_ref(&middle), IngestFiles::default(), Batch::new())?;
            write(&mut engine, 3)?;
        }
        // False sizes in a manifest may keep compaction due; each step must still end.
        for _ in 0..8 {
            if let Some(job) = engine.next_compaction()? {
                job();
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_test_support::sweep;

    #[test]
    fn random_changes_behind_valid_checksums_cause_no_panic() {
        let mut rng = fastrand::Rng::with_seed(1);
        let usual = (0..400).map(|round| [0, 1, 2, 2, 5, 3, 4, 4, 4, 4][round % 10]);
        let usual: Vec<u8> = usual.map(|way| way | rng.u8(..2) << 7).collect();
        // The last ones change a file with the largest keys and values, behind valid checksums.
        for way in sweep(usual.into_iter().chain([0xfc; 4]), 13) {
            let mut input = vec![way];
            input.extend((0..3 * rng.usize(1..12)).map(|_| rng.u8(..)));
            super::lsm_file(&input);
        }
    }
}
