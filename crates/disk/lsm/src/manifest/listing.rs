//! The encoding of a list of segments and their files.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicBool},
};

use crate::{
    codec::{Decoder, put_bytes, put_varint},
    directory::Directory,
    segment::{self, Segment},
    table::{BlockPointer, Format, Tally, file::TableFile},
    tree::{self, QUARANTINE, RunPosition, Tree, Trees},
};

pub(crate) fn encode(trees: &Trees, format: Format, out: &mut Vec<u8>) {
    let files = tree::files(trees);
    put_varint(out, files.len() as u64);
    for file in files.values() {
        put_varint(out, file.number);
        put_varint(out, file.size_bytes);
        file.root.encode(out);
        file.tally.encode(out);
        if format > Format::V1 {
            put_varint(out, file.format as u64);
        }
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
}

/// Decodes a listing, and adds its files to `files`, where those of an earlier listing stay.
pub(crate) fn decode(
    directory: &Arc<Directory>,
    format: Format,
    files: &mut BTreeMap<u64, Arc<TableFile>>,
    input: &mut Decoder<'_>,
) -> Option<Trees> {
    for _ in 0..input.varint()? {
        let mut file = TableFile::new(directory, input.varint()?);
        *file.is_listed.get_mut() = true;
        file.size_bytes = input.varint()?;
        file.root = BlockPointer::decode(input)?;
        file.tally = Tally::decode(input)?;
        file.format = if format > Format::V1 { Format::of(input.varint()?)? } else { format };
        directory.note_number(file.number);
        files.entry(file.number).or_insert_with(|| Arc::new(file));
    }
    let mut trees = Trees::new();
    for _ in 0..input.varint()? {
        let name = str::from_utf8(input.bytes()?).ok()?;
        let mut tree = Tree::default();
        for _ in 0..input.varint()? {
            let level = u8::try_from(input.varint()?).ok()?;
            let number = input.varint()?;
            directory.note_number(number);
            let mut run = Vec::new();
            for _ in 0..input.varint()? {
                run.push(Arc::new(Segment {
                    file: Arc::clone(files.get(&input.varint()?)?),
                    start: input.bytes()?.into(),
                    end: input.bytes()?.into(),
                    before: Tally::decode(input)?,
                    tally: Tally::decode(input)?,
                    is_surveyed: AtomicBool::new(false),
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
