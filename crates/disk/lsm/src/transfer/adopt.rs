//! Makes imported files an engine's content, by one edit of its manifest.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicBool},
};

use quorate_engine::{Error, Table};

use super::decode_listing;
use crate::{
    directory::{Directory, io_error, lock},
    keys::Span,
    segment::Segment,
    store::{Editor, Store, tree_of},
    table::{
        file::TableFile,
        writer::{Purpose, RunWriter},
    },
    tree::{self, RunPosition, Trees},
};

/// Replaces all files of `store` by those of `listing`, and by one that holds a newer pair. No
/// flush may be under way. Until the manifest names them, a crash leaves the files as orphans.
pub(crate) fn adopt(
    store: &Store,
    listing: &[u8],
    table: Table,
    key: &[u8],
    value: &[u8],
) -> Result<(), Error> {
    let directory = &store.directory;
    let staging = Directory::staging(Arc::clone(&directory.vfs), &directory.path);
    let mut trees = take_over(directory, &decode_listing(&staging, listing)?)?;
    let mut writer = RunWriter::new(directory, table.0, 0, Purpose::Flush);
    writer.add(key, Some(value))?;
    let run = writer.finish(Span::ALL)?;
    tree_of(&mut trees, table.0).add(RunPosition::new(0, directory.next_number()), run);

    let Editor { manifest, claims } = &mut *lock(&store.editor);
    for claim in claims {
        claim.cleared = vec![Span::ALL.to_buf()];
    }
    manifest.is_deferred = false;
    store.edit(manifest, |old| *old = trees)
}

/// Renames the files of `imported` into `directory`, and returns the same trees in its numbers.
fn take_over(directory: &Arc<Directory>, imported: &Trees) -> Result<Trees, Error> {
    let mut files = BTreeMap::new();
    for (number, old) in tree::files(imported) {
        let mut file = TableFile::new(directory, directory.next_number());
        (file.size_bytes, file.root) = (old.size_bytes, old.root);
        (file.tally, file.format) = (old.tally, old.format);
        directory.raise_format(file.format);
        directory.while_open(|| {
            let renamed = directory.vfs.rename(&old.path(), &file.path());
            renamed.map_err(|source| io_error(&old.path(), "rename", source))
        })?;
        files.insert(number, Arc::new(file));
    }
    directory.sync()?;
    let renumbered = |old: &Arc<Segment>| {
        Arc::new(Segment {
            file: Arc::clone(files.get(&old.file.number).expect("each file was renamed")),
            start: old.start.clone(),
            end: old.end.clone(),
            before: old.before,
            tally: old.tally,
            is_surveyed: AtomicBool::new(false),
        })
    };
    let mut trees = Trees::new();
    for (name, tree) in imported {
        // Oldest first, so that the runs of level 0 keep their order.
        for (place, run) in tree.runs.iter().rev() {
            let number = if place.level == 0 { directory.next_number() } else { 0 };
            let run = run.iter().map(renumbered).collect();
            tree_of(&mut trees, name).add(RunPosition::new(place.level, number), run);
        }
    }
    Ok(trees)
}
