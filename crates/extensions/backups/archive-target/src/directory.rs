//! A directory as a target: each object is a file, which only its owner can read.
//!
//! New files and folders belong to the directory's owner, also if root writes them. If the
//! directory's group may write to it, they are that group's too.

use std::{
    collections::BTreeSet,
    fs::{self, File, Metadata, Permissions},
    io::{self, ErrorKind, Read, Write},
    os::unix::fs::{MetadataExt, PermissionsExt, fchown},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use rustix::fs::{Mode, OFlags};
use tempfile::NamedTempFile;

use crate::{Error, OBJECT_BYTES_MAX, Page, Target};

/// The names in one page. Each page reads the whole directory, so pages are large.
const PAGE_NAMES_MAX: usize = 100_000;

/// The files below one directory, which the first object creates. If it vanishes later, as on a
/// volume that is unmounted, calls fail until it is back, so that they do not fill another disk.
#[derive(Debug)]
pub struct Directory {
    root: PathBuf,
    page_names_max: usize,
    has_existed: AtomicBool,
}

impl Directory {
    /// Touches no file yet.
    pub fn new(root: PathBuf) -> Self {
        Self { root, page_names_max: PAGE_NAMES_MAX, has_existed: AtomicBool::new(false) }
    }

    fn check_root(&self) -> Result<(), Error> {
        let failed = |source| self.error("open", &self.root, source);
        if self.root.try_exists().map_err(failed)? {
            self.has_existed.store(true, Ordering::Relaxed);
        } else if self.has_existed.load(Ordering::Relaxed) {
            let why = "the directory has vanished: mount it, or create it again";
            return Err(failed(io::Error::new(ErrorKind::NotFound, why)));
        }
        Ok(())
    }

    fn path(&self, name: &str) -> Result<PathBuf, Error> {
        let is_sound = name.split('/').all(|part| !part.is_empty() && !part.starts_with('.'));
        if is_sound { Ok(self.root.join(name)) } else { Err(Error::Name(name.to_owned())) }
    }

    fn error(&self, action: &'static str, path: &Path, source: io::Error) -> Error {
        if source.kind() != ErrorKind::PermissionDenied {
            return Error::Io { action, path: path.to_owned(), source };
        }
        let name = path.strip_prefix(&self.root).unwrap_or(path).display().to_string();
        let why = format!("{source}: give this user access, or run as the owner of the files");
        Error::Denied { action, name, place: self.root.display().to_string(), why }
    }

    /// Visits the objects below `folder`, which is empty or ends with `/`.
    fn walk(&self, folder: &str, prefix: &str, visit: &mut dyn FnMut(String)) -> Result<(), Error> {
        let path = self.root.join(folder);
        let failed = |source| self.error("list", &path, source);
        for entry in if_present(fs::read_dir(&path)).map_err(failed)?.into_iter().flatten() {
            let entry = entry.map_err(failed)?;
            let own = entry.file_name();
            let Some(own) = own.to_str().filter(|own| !own.starts_with('.')) else { continue };
            let name = format!("{folder}{own}");
            if !name.starts_with(prefix) {
                continue;
            }
            if entry.file_type().map_err(failed)?.is_dir() {
                self.walk(&format!("{name}/"), prefix, visit)?;
            } else {
                visit(name);
            }
        }
        Ok(())
    }
}

impl Target for Directory {
    fn put(&self, name: &str, content: Bytes) -> Result<(), Error> {
        let path = self.path(name)?;
        self.check_root()?;
        let write = || {
            let folder = parent(&path);
            create_durably(&self.root, None)?;
            let root = &fs::metadata(&self.root)?;
            create_durably(folder, Some(root))?;
            let mut draft = NamedTempFile::with_prefix_in(".part-", folder)?;
            share(draft.as_file(), root, 0o640);
            draft.write_all(&content)?;
            draft.as_file().sync_data()?;
            draft.persist(&path)?;
            File::open(folder)?.sync_all()
        };
        write().map_err(|source| self.error("write", &path, source))?;
        self.check_root()
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let path = self.path(name)?;
        self.check_root()?;
        let failed = |source| self.error("read", &path, source);
        let Some(file) = if_present(File::open(&path)).map_err(failed)? else { return Ok(None) };
        if file.metadata().map_err(failed)?.len() > OBJECT_BYTES_MAX {
            return Err(Error::TooLarge(name.to_owned()));
        }
        let mut content = Vec::new();
        file.take(OBJECT_BYTES_MAX).read_to_end(&mut content).map_err(failed)?;
        Ok(Some(content.into()))
    }

    fn list(&self, prefix: &str, after: &str) -> Result<Page, Error> {
        let folder = match prefix.rsplit_once('/') {
            Some((folder, _)) => self.path(folder).map(|_| format!("{folder}/"))?,
            None => String::new(),
        };
        self.check_root()?;
        let mut names = BTreeSet::new();
        let mut is_truncated = false;
        self.walk(&folder, prefix, &mut |name| {
            if name.as_str() > after && names.insert(name) && names.len() > self.page_names_max {
                names.pop_last();
                is_truncated = true;
            }
        })?;
        Ok(Page { names: names.into_iter().collect(), is_truncated })
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        let path = self.path(name)?;
        let removed = if_present(fs::remove_file(&path));
        removed.map(drop).map_err(|source| self.error("remove", &path, source))
    }
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Creates a directory and its missing parents, shares them like `root`, and syncs their names.
fn create_durably(folder: &Path, root: Option<&Metadata>) -> io::Result<()> {
    if folder.try_exists()? || parent(folder) == folder {
        return Ok(());
    }
    create_durably(parent(folder), root)?;
    fs::create_dir_all(folder)?;
    if let Some(root) = root {
        // The owner of the repository may have put a link there meanwhile.
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        share(&rustix::fs::open(folder, flags, Mode::empty())?.into(), root, 0o770);
    }
    File::open(parent(folder))?.sync_all()
}

/// Gives a new file the owners of `root`, as far as this user and the file system can, and
/// `shared_mode` if that group may write there.
fn share(file: &File, root: &Metadata, shared_mode: u32) {
    let has_group = fchown(file, Some(root.uid()), Some(root.gid()))
        .or_else(|_| fchown(file, None, Some(root.gid())))
        .is_ok();
    if has_group && root.mode() & 0o020 != 0 {
        let _ = file.set_permissions(Permissions::from_mode(shared_mode));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::list_all;

    #[test]
    fn objects_are_stored_listed_in_pages_and_deleted() {
        let home = tempfile::tempdir().unwrap();
        let target =
            Directory { page_names_max: 2, ..Directory::new(home.path().join("new/root")) };
        assert_eq!(target.list("", "").unwrap(), Page::default());
        for name in ["a/3", "a/1", "b", "a/2/x", "a/4", "ab/1"] {
            target.put(name, Bytes::from_static(name.as_bytes())).unwrap();
        }
        fs::write(target.root.join("a/.part-left"), "").unwrap();
        assert!(target.list("a/", "").unwrap().is_truncated);
        assert_eq!(list_all(&target, "a/", "").unwrap(), ["a/1", "a/2/x", "a/3", "a/4"]);
        let mut visited = Vec::new();
        crate::visit_all(&target, "a/", &mut |name| visited.push(name.to_owned())).unwrap();
        assert_eq!(visited, ["1", "2/x", "3", "4"]);
        assert_eq!(list_all(&target, "a", "a/3").unwrap(), ["a/4", "ab/1"]);
        assert_eq!(target.get("a/2/x").unwrap().unwrap(), "a/2/x");
        for _ in 0..2 {
            target.delete("b").unwrap();
            assert_eq!(target.get("b").unwrap(), None);
        }
    }

    #[test]
    fn vanished_directory_is_not_created_again() {
        let home = tempfile::tempdir().unwrap();
        let target = Directory::new(home.path().join("root"));
        let away = home.path().join("away");
        target.put("a", Bytes::new()).unwrap();
        fs::rename(&target.root, &away).unwrap();
        assert!(target.put("b", Bytes::new()).is_err() && !target.root.exists());
        assert!(target.get("a").is_err() && target.list("", "").is_err());
        fs::rename(&away, &target.root).unwrap();
        assert_eq!(list_all(&target, "", "").unwrap(), ["a"]);
    }

    #[test]
    fn names_stay_below_the_directory() {
        let home = tempfile::tempdir().unwrap();
        let target = Directory::new(home.path().join("root"));
        for name in ["", "../a", "a//b", "a/.b", "a/"] {
            assert!(matches!(target.get(name), Err(Error::Name(_))), "{name}");
        }
        assert!(matches!(target.list("../", ""), Err(Error::Name(_))));
    }

    #[test]
    fn missing_permission_in_a_directory_is_a_denial() {
        // The tests may run as root, whom no mode of a file stops.
        let target = Directory::new("/root".into());
        let error = |kind: ErrorKind| target.error("remove", Path::new("/root/a/b"), kind.into());
        let denied = error(ErrorKind::PermissionDenied);
        assert!(matches!(denied, Error::Denied { name, .. } if name == "a/b"));
        assert!(matches!(error(ErrorKind::ReadOnlyFilesystem), Error::Io { .. }));
    }

    #[test]
    fn oversized_object_is_not_read() {
        let home = tempfile::tempdir().unwrap();
        File::create(home.path().join("a")).unwrap().set_len(OBJECT_BYTES_MAX + 1).unwrap();
        assert!(matches!(Directory::new(home.path().into()).get("a"), Err(Error::TooLarge(_))));
    }

    #[test]
    fn objects_belong_to_the_owners_of_the_directory() {
        for (mode, modes) in [(0o755, 0o600), (0o775, 0o640)] {
            let home = tempfile::tempdir().unwrap();
            fs::set_permissions(home.path(), Permissions::from_mode(mode)).unwrap();
            // Only root can give it away, and only root's objects would have another owner.
            let _ = std::os::unix::fs::chown(home.path(), Some(4711), Some(4712));
            Directory::new(home.path().into()).put("a/b", Bytes::new()).unwrap();
            let [root, folder, file] =
                ["", "a", "a/b"].map(|it| home.path().join(it).metadata().unwrap());
            assert_eq!(
                [(folder.uid(), folder.gid()), (file.uid(), file.gid())],
                [(root.uid(), root.gid()); 2]
            );
            assert_eq!(file.mode() & 0o777, modes);
            assert!(mode == 0o755 || folder.mode() & 0o777 == 0o770);
        }
    }
}
