//! Checksums for the small text files that identify a directory's store.
//!
//! Release 0.1.4 rejects such a file if it has an extra line, so `NAME.sum` beside it holds a
//! copy of the text and a line with its CRC-32C. A file that differs from its copy is never
//! repaired automatically: that release may have given the directory to another store without
//! updating the copy.

use std::{
    io::{self, ErrorKind},
    path::Path,
};

use anyhow::{Context, bail};
use quorate_vfs::Open;

use quorate_assembly::{
    Volumes,
    volumes::{read_small, sync_parent},
};

/// Durably replaces the file at `path` and its copy.
pub(super) fn write(vfs: &dyn Volumes, path: &Path, text: &str) -> io::Result<()> {
    let copy = path.with_extension("sum");
    if vfs.exists(&copy) {
        vfs.remove(&copy)?;
        sync_parent(vfs, path)?;
    }
    replace(vfs, path, text)?;
    replace(vfs, &copy, &with_sum(text))
}

/// Parses the file at `path`; `None` if neither it nor its copy exists. A missing file is restored
/// from its copy, and a missing or damaged copy from the file.
pub(super) fn read<T>(
    vfs: &dyn Volumes,
    path: &Path,
    parse: impl Fn(&str) -> Option<T>,
) -> anyhow::Result<Option<T>> {
    let copy_path = path.with_extension("sum");
    let shown = path.display();
    let copy = read_copy(vfs, &copy_path);
    let text = match (read_small(vfs, path), &copy) {
        (Err(error), None) if error.kind() == ErrorKind::NotFound => return Ok(None),
        (Err(error), Some(copy)) if error.kind() == ErrorKind::NotFound => {
            replace(vfs, path, copy).with_context(|| format!("write {shown}"))?;
            copy.clone()
        }
        (Ok(bytes), Some(copy)) if bytes == copy.as_bytes() => copy.clone(),
        (found, Some(_)) => bail!(
            "{shown} is damaged, or was written by an earlier or a later version: {}. Remove it, \
             and it is written again from {}; if another version wrote it, remove that copy instead",
            found.map_or_else(|error| error.to_string(), |_| "it differs from its copy".to_owned()),
            copy_path.display()
        ),
        (found, None) => {
            let bytes = found.with_context(|| format!("read {shown}"))?;
            String::from_utf8_lossy(&bytes).into_owned()
        }
    };
    let Some(parsed) = parse(&text) else {
        bail!(
            "{shown} is damaged, or was written by a later version, and has no whole copy. Move \
             its directory away: the store is then replaced, if its regions have other replicas"
        );
    };
    if copy.is_none()
        && let Err(error) = replace(vfs, &copy_path, &with_sum(&text))
    {
        tracing::warn!(%error, path = %copy_path.display(), "can't write this checksum");
    }
    Ok(Some(parsed))
}

fn with_sum(text: &str) -> String {
    format!("{text}sum {:08x}\n", crc32c::crc32c(text.as_bytes()))
}

fn read_copy(vfs: &dyn Volumes, path: &Path) -> Option<String> {
    let content = String::from_utf8(read_small(vfs, path).ok()?).ok()?;
    let (text, _) = content.rsplit_once("sum ")?;
    (with_sum(text) == content).then(|| text.to_owned())
}

fn replace(vfs: &dyn Volumes, path: &Path, text: &str) -> io::Result<()> {
    let draft = path.with_extension("new");
    let file = vfs.open(&draft, Open::Create)?;
    file.set_len(0)?;
    file.write_all_at(text.as_bytes(), 0)?;
    file.sync_data()?;
    vfs.rename(&draft, path)?;
    sync_parent(vfs, path)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_vfs::RealVfs;

    use super::*;

    #[test]
    fn flipped_bit_is_refused_or_harmless_and_the_named_remedy_works() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("claim");
        let copy = home.path().join("claim.sum");
        let number =
            || read(&RealVfs, &path, |text| text.strip_prefix("store ")?.trim().parse::<u8>().ok());
        assert_eq!(number().unwrap(), None);
        write(&RealVfs, &path, "store 2\n").unwrap();
        for file in [&path, &copy] {
            let whole = fs::read(file).unwrap();
            for offset in 0..whole.len() {
                let mut bytes = whole.clone();
                bytes[offset] ^= 1;
                fs::write(file, bytes).unwrap();
                if *file == path {
                    assert!(number().unwrap_err().to_string().contains("Remove it"));
                    fs::remove_file(&path).unwrap();
                }
                assert_eq!(number().unwrap(), Some(2));
                assert_eq!(fs::read(file).unwrap(), whole);
            }
        }
    }

    #[test]
    fn file_without_a_copy_gets_one_only_if_it_parses() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("id");
        let copy = home.path().join("id.sum");
        for (text, is_valid) in [("x", false), ("7", true)] {
            fs::write(&path, text).unwrap();
            assert_eq!(read(&RealVfs, &path, |text| text.parse::<u8>().ok()).is_ok(), is_valid);
            assert_eq!(copy.exists(), is_valid);
        }
    }
}
