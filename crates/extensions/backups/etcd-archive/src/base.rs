//! A base: a backup in numbered parts, and then a manifest, without which it does not count.

use std::io::{self, Write};

use quorate_age::{BackupIdentities, BackupRecipients};
use quorate_archive_target::{ReadAhead, Target, list_all};
use quorate_etcd_disk::backup::{Export, Provenance};
use quorate_etcd_kv::{FEATURE_LEVEL_PROMISES, Reader, feed::FeedPosition};

use crate::{
    BaseName, Error, names,
    object::{self, Head, NO_REGIONS, Object},
};

/// The parts that are read ahead, 4 TiB. It bounds the memory for a manifest that claims more.
const PARTS_HINTED: u32 = 1 << 20;
/// The plaintext of each part but the last.
pub(crate) const PART_BYTES: usize = if cfg!(test) { 20 << 10 } else { 4 << 20 };

/// Writes `reader`'s state to a history, and returns the base's name and size.
///
/// `mark` is that of the state's position, and no change in it is later than `time_ms`.
pub fn write_base(
    (target, history): (&dyn Target, &str),
    recipients: Option<&BackupRecipients>,
    (reader, provenance): (Reader, Provenance),
    (mark, time_ms): (u32, u64),
) -> Result<(BaseName, u64), Error> {
    let last = FeedPosition { mark, ..FeedPosition::of(&reader) };
    let name = BaseName { index: last.index, time_ms, revision: last.revision };
    let hash = reader.hash_kv(0)?.hash;
    let regions_from = Some(if reader.has_regions()? { 0 } else { NO_REGIONS });
    let compresses = reader.feature_level()? >= FEATURE_LEVEL_PROMISES;
    let store = if compresses { object::put_compressed } else { object::put };
    let mut parts = 0;
    let mut size_bytes = 0;
    let mut put = |part: &[u8]| {
        let head = Head { name: name.part(history, parts), ..Head::default() };
        parts += 1;
        size_bytes += store(target, recipients, head, part)?;
        Ok(())
    };
    if let Err(error) = cut(Export::new(reader, provenance), &mut put) {
        // Retention removes the parts that a failing target keeps.
        let _ = (0..parts).try_for_each(|number| target.delete(&name.part(history, number)));
        return Err(error);
    }
    let head =
        Head { name: name.manifest(history), last, parts, hash, regions_from, ..Head::default() };
    Ok((name, size_bytes + object::put(target, None, head, &[])?))
}

fn cut(export: Export, put: &mut dyn FnMut(&[u8]) -> Result<(), Error>) -> Result<(), Error> {
    let mut cutter = Cutter { part: Vec::with_capacity(PART_BYTES), put, failure: None };
    let written = export.write_to(&mut cutter);
    cutter.failure.map_or(Ok(()), Err)?;
    written?;
    (cutter.put)(&cutter.part)
}

/// Passes on each full part once more bytes follow it.
struct Cutter<'a> {
    part: Vec<u8>,
    put: &'a mut dyn FnMut(&[u8]) -> Result<(), Error>,
    failure: Option<Error>,
}

impl Write for Cutter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == PART_BYTES && !bytes.is_empty() {
            if let Err(error) = (self.put)(&self.part) {
                self.failure = Some(error);
                return Err(io::ErrorKind::Other.into());
            }
            self.part.clear();
        }
        let taken = bytes.get(..PART_BYTES - self.part.len()).unwrap_or(bytes);
        self.part.extend_from_slice(taken);
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Checks that all parts of a base are there, with right checksums.
pub(crate) fn check(target: &dyn Target, history: &str, base: BaseName) -> Result<(), Error> {
    let manifest = Object::get(target, &base.manifest(history))?.head;
    let _ahead = read_ahead((target, history), base, &manifest);
    (0..manifest.parts).try_for_each(|it| Object::get(target, &base.part(history, it)).map(drop))
}

/// Whether a base's manifest is intact and all its parts are listed. It reads no part.
pub(crate) fn is_listed(target: &dyn Target, history: &str, base: BaseName) -> Result<bool, Error> {
    let manifest = match Object::get(target, &base.manifest(history)) {
        Err(Error::Missing(_) | Error::Damaged { .. } | Error::Version { .. }) => return Ok(false),
        object => object?.head,
    };
    let parts = list_all(target, &format!("{}{base}-", names::parts(history)), "")?;
    Ok((0..manifest.parts).all(|it| parts.binary_search(&base.part(history, it)).is_ok()))
}

/// Writes a base's backup to `out`, and returns its manifest.
pub(crate) fn download(
    (target, history): (&dyn Target, &str),
    identities: Option<&BackupIdentities>,
    base: BaseName,
    out: &mut dyn Write,
) -> Result<Head, Error> {
    let manifest = Object::get(target, &base.manifest(history))?.head;
    let _ahead = read_ahead((target, history), base, &manifest);
    for number in 0..manifest.parts {
        let part = Object::get(target, &base.part(history, number))?.plaintext(identities)?;
        out.write_all(&part).map_err(Error::Copy)?;
    }
    Ok(manifest)
}

fn read_ahead(
    (target, history): (&dyn Target, &str),
    base: BaseName,
    manifest: &Head,
) -> ReadAhead {
    let numbers = 0..manifest.parts.min(PARTS_HINTED);
    target.read_ahead(numbers.map(|number| base.part(history, number)).collect())
}
