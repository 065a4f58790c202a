//! A read-only disk under an in-memory layer that absorbs every change.
//!
//! Opening a log or a state recovers it, which writes. On this disk a tool can open both and leave
//! the directory as it was. Only written pages take memory; preallocated space is free.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock},
};

use super::{Open, Vfs, VfsFile, VfsLock};

const PAGE_BYTES: usize = 4096;
const PAGE: u64 = PAGE_BYTES as u64;

/// Files that were opened, made or renamed; `None` hides a name of the disk below.
type Names = BTreeMap<PathBuf, Option<OverlayFile>>;

/// A [`Vfs`] whose changes never reach the one below it. Locks are those of the one below.
#[derive(Debug)]
pub struct OverlayVfs {
    below: Arc<dyn Vfs>,
    names: Mutex<Names>,
}

impl OverlayVfs {
    /// An overlay on `below`.
    pub fn new(below: Arc<dyn Vfs>) -> Self {
        Self { below, names: Mutex::default() }
    }

    fn names(&self) -> MutexGuard<'_, Names> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn find(&self, names: &mut Names, path: &Path) -> io::Result<Option<OverlayFile>> {
        if let Some(known) = names.get(path) {
            return Ok(known.clone());
        }
        let below = match self.below.open(path, Open::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let size_bytes = below.size_bytes()?;
        let below = Some(below);
        let pages = BTreeMap::new();
        let file = OverlayFile::of(Content { below, below_bytes: size_bytes, pages, size_bytes });
        names.insert(path.to_owned(), Some(file.clone()));
        Ok(Some(file))
    }

    fn take(&self, names: &mut Names, path: &Path) -> io::Result<OverlayFile> {
        let file = self.find(names, path)?.ok_or(io::ErrorKind::NotFound)?;
        names.insert(path.to_owned(), None);
        Ok(file)
    }
}

impl Vfs for OverlayVfs {
    fn open(&self, path: &Path, open: Open) -> io::Result<Box<dyn VfsFile>> {
        let mut names = self.names();
        match (self.find(&mut names, path)?, open) {
            (Some(_), Open::CreateNew) => Err(io::ErrorKind::AlreadyExists.into()),
            (Some(file), _) => Ok(Box::new(file)),
            (None, Open::Read | Open::Existing) => Err(io::ErrorKind::NotFound.into()),
            (None, Open::Create | Open::CreateNew) => {
                let file = OverlayFile::of(Content::default());
                names.insert(path.to_owned(), Some(file.clone()));
                Ok(Box::new(file))
            }
        }
    }

    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut listed: BTreeSet<String> = self.below.list(dir)?.into_iter().collect();
        for (path, file) in self.names().iter().filter(|(path, _)| path.parent() == Some(dir)) {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if file.is_some() {
                listed.insert(name.into_owned());
            } else {
                listed.remove(&*name);
            }
        }
        Ok(listed.into_iter().collect())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut names = self.names();
        let file = self.take(&mut names, from)?;
        names.insert(to.to_owned(), Some(file));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.take(&mut self.names(), path).map(drop)
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn random(&self) -> io::Result<u64> {
        self.below.random()
    }

    /// A lock file that does not exist has no holder, and is not made.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn VfsLock>> {
        match self.below.open(path, Open::Read).map(drop) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Box::new(NoLock)),
            Ok(()) | Err(_) => self.below.lock(path),
        }
    }
}

#[derive(Debug)]
struct NoLock;

impl VfsLock for NoLock {}

#[derive(Clone, Debug)]
struct OverlayFile(Arc<RwLock<Content>>);

#[derive(Debug, Default)]
struct Content {
    below: Option<Box<dyn VfsFile>>,
    /// The length of the underlying file that is still visible; zeroes follow it.
    below_bytes: u64,
    /// The pages that were written, by number.
    pages: BTreeMap<u64, Vec<u8>>,
    size_bytes: u64,
}

impl OverlayFile {
    fn of(content: Content) -> Self {
        Self(Arc::new(RwLock::new(content)))
    }

    fn change<T>(&self, change: impl FnOnce(&mut Content) -> T) -> T {
        change(&mut self.0.write().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The smaller of `wanted` and `most`.
fn at_most(wanted: usize, most: u64) -> usize {
    usize::try_from(most).map_or(wanted, |most| wanted.min(most))
}

/// The position of `offset` within its page.
fn in_page(offset: u64) -> usize {
    at_most(PAGE_BYTES, offset % PAGE)
}

impl Content {
    fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut length = at_most(buffer.len(), self.size_bytes.saturating_sub(offset));
        match self.pages.range(offset / PAGE..).next() {
            Some((number, page)) if *number == offset / PAGE => {
                let mut rest = page.get(in_page(offset)..).unwrap_or_default();
                return io::Read::read(&mut rest, buffer.get_mut(..length).unwrap_or_default());
            }
            Some((number, _)) => length = at_most(length, number * PAGE - offset),
            None => {}
        }
        let buffer = buffer.get_mut(..length).unwrap_or_default();
        read_below(self.below.as_deref(), self.below_bytes, buffer, offset)?;
        Ok(length)
    }

    fn write(&mut self, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
        while !bytes.is_empty() {
            let page = match self.pages.entry(offset / PAGE) {
                Entry::Occupied(page) => page.into_mut(),
                Entry::Vacant(place) => {
                    let mut page = vec![0; PAGE_BYTES];
                    let start = place.key() * PAGE;
                    read_below(self.below.as_deref(), self.below_bytes, &mut page, start)?;
                    place.insert(page)
                }
            };
            let place = page.get_mut(in_page(offset)..).unwrap_or_default();
            offset += io::Read::read(&mut bytes, place)? as u64;
            self.size_bytes = self.size_bytes.max(offset);
        }
        Ok(())
    }

    fn resize(&mut self, size_bytes: u64) {
        self.pages.retain(|number, _| number * PAGE < size_bytes);
        if let Some(page) = self.pages.get_mut(&(size_bytes / PAGE)) {
            page.get_mut(in_page(size_bytes)..).unwrap_or_default().fill(0);
        }
        (self.below_bytes, self.size_bytes) = (self.below_bytes.min(size_bytes), size_bytes);
    }
}

/// Fills `buffer` with the visible part of the file below, and then with zeroes.
fn read_below(
    below: Option<&dyn VfsFile>,
    below_bytes: u64,
    buffer: &mut [u8],
    offset: u64,
) -> io::Result<()> {
    let shown = at_most(buffer.len(), below_bytes.saturating_sub(offset));
    let (shown, zeroes) = buffer.split_at_mut(shown);
    zeroes.fill(0);
    below.map_or(Ok(()), |below| below.read_exact_at(shown, offset))
}

impl VfsFile for OverlayFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).read(buffer, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.change(|content| content.write(bytes, offset))
    }

    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.0.read().unwrap_or_else(PoisonError::into_inner).size_bytes)
    }

    fn set_len(&self, size_bytes: u64) -> io::Result<()> {
        self.change(|content| content.resize(size_bytes));
        Ok(())
    }

    fn allocate(&self, size_bytes: u64) -> io::Result<()> {
        self.change(|content| content.size_bytes = content.size_bytes.max(size_bytes));
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MemoryVfs, crash::Choices};

    fn disk() -> MemoryVfs {
        let vfs = MemoryVfs::new();
        vfs.put(Path::new("/d/a"), &(0..=250).cycle().take(10_000).collect::<Vec<u8>>());
        vfs.put(Path::new("/d/b"), b"b");
        vfs
    }

    fn content(file: &dyn VfsFile) -> Vec<u8> {
        let mut bytes = vec![9; usize::try_from(file.size_bytes().unwrap()).unwrap()];
        file.read_exact_at(&mut bytes, 0).unwrap();
        bytes
    }

    #[test]
    fn a_file_behaves_as_on_a_disk_and_the_one_below_stays() {
        let path = Path::new("/d/a");
        for seed in 0..50 {
            let below = disk();
            let model = disk();
            let mut choices = Choices::new(seed);
            let overlay = OverlayVfs::new(Arc::new(below.clone()));
            let files =
                [&overlay as &dyn Vfs, &model].map(|it| it.open(path, Open::Existing).unwrap());
            for fill in 1..12 {
                let kind = choices.up_to(3);
                let at = choices.up_to(20_000);
                let bytes = vec![fill; at_most(usize::MAX, 1 + choices.up_to(6_000))];
                for file in &files {
                    match kind {
                        0 => file.set_len(at),
                        1 => file.allocate(at),
                        _ => file.write_all_at(&bytes, at),
                    }
                    .unwrap();
                }
                assert!(content(&*files[0]) == content(&*files[1]), "seed {seed}, step {fill}");
            }
            assert!(below.content(path) == disk().content(path), "seed {seed}");
        }
    }

    #[test]
    fn names_change_in_the_overlay_only() {
        let below = disk();
        let overlay = OverlayVfs::new(Arc::new(below.clone()));
        let [a, b, c, d] = ["/d/a", "/d/b", "/d/c", "/d/d"].map(Path::new);
        overlay.remove(a).unwrap();
        overlay.rename(b, c).unwrap();
        overlay.open(d, Open::CreateNew).unwrap();
        assert_eq!(overlay.list(Path::new("/d")).unwrap(), ["c", "d"]);
        assert_eq!(content(&*overlay.open(c, Open::Read).unwrap()), b"b");
        assert_eq!(overlay.open(a, Open::Read).unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!(below.files(), disk().files());
    }
}
