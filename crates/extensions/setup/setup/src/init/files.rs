//! Writes files and directories whole or not at all.

use std::{
    fs::{self, File, Permissions},
    io::{ErrorKind, Write},
    os::unix::fs::PermissionsExt,
    path::Path,
};

use anyhow::{Context, ensure};

/// Has `fill` write into a private draft, which becomes `directory` whole or not at all.
pub(super) fn create(
    directory: &Path,
    fill: impl FnOnce(&Path) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let shown = directory.display();
    ensure!(
        !directory.exists() || fs::read_dir(directory).is_ok_and(|mut it| it.next().is_none()),
        "{shown} exists, and may hold the only keys of a cluster: choose another directory"
    );
    ensure!(
        directory.canonicalize().ok().is_none_or(|it| std::env::current_dir().ok() != Some(it)),
        "{shown} is the working directory, which would be replaced: name one below it"
    );
    let parent = directory.parent().context("the directory has no parent")?;
    let made = fs::create_dir_all(parent).and_then(|()| {
        let private = Permissions::from_mode(0o700);
        tempfile::Builder::new().prefix(".init-").permissions(private).tempdir_in(parent)
    });
    let mut draft = made.with_context(|| format!("create {shown}"))?;
    fill(draft.path())?;
    sync(draft.path())?;
    // A rename replaces an empty directory, and nothing else.
    fs::rename(draft.path(), directory).with_context(|| format!("create {shown}"))?;
    draft.disable_cleanup(true);
    sync(parent)
}

pub(super) fn put(path: &Path, content: &[u8], mode: u32) -> anyhow::Result<()> {
    let write = || -> anyhow::Result<()> {
        let parent = path.parent().context("it has no directory")?;
        let mut draft = tempfile::Builder::new()
            .permissions(Permissions::from_mode(mode))
            .tempfile_in(parent)?;
        draft.write_all(content)?;
        draft.as_file().sync_all()?;
        draft.persist(path)?;
        Ok(())
    };
    write().with_context(|| format!("write {}", path.display()))
}

pub(super) fn sync(directory: &Path) -> anyhow::Result<()> {
    let synced = File::open(directory).and_then(|it| it.sync_all());
    synced.with_context(|| format!("sync {}", directory.display()))
}

pub(super) fn read(path: &Path) -> anyhow::Result<String> {
    read_if_present(path)?.with_context(|| format!("{} is missing: put it back", path.display()))
}

/// The text of a file, however an editor has saved it.
pub(super) fn read_if_present(path: &Path) -> anyhow::Result<Option<String>> {
    let text = bytes_if_present(path)?.map(|bytes| quorate_text::decode(&bytes)).transpose();
    text.with_context(|| format!("read {}", path.display()))
}

fn bytes_if_present(path: &Path) -> anyhow::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).with_context(|| format!("read {}", path.display())),
    }
}

/// Changes the files below `root` that differ, and remembers which.
pub(super) struct Editor<'a> {
    pub(super) root: &'a Path,
    /// Their paths below the root.
    pub(super) changed: Vec<String>,
}

impl Editor<'_> {
    pub(super) fn read(&self, name: &str) -> anyhow::Result<Option<String>> {
        read_if_present(&self.root.join(name))
    }

    /// Only the owner may read keys and the bucket's secrets.
    pub(super) fn write(&mut self, name: &str, text: &str) -> anyhow::Result<()> {
        let path = self.root.join(name);
        // A file in another encoding is written again, since shells and systemd read some.
        if bytes_if_present(&path)?.as_deref() == Some(text.as_bytes()) {
            return Ok(());
        }
        let is_secret =
            path.extension().is_some_and(|it| it == "key") || name.ends_with("bucket.env");
        let mode = if is_secret {
            0o600
        } else if text.starts_with("#!") {
            0o755
        } else {
            0o644
        };
        let parent = path.parent().context("it has no directory")?;
        fs::create_dir_all(parent).with_context(|| format!("create {}", parent.display()))?;
        put(&path, text.as_bytes(), mode)?;
        self.changed.push(name.to_owned());
        parent.ancestors().take_while(|it| it.starts_with(self.root)).try_for_each(sync)
    }

    pub(super) fn copy(&mut self, from: &Path, name: &str) -> anyhow::Result<()> {
        self.write(name, &read(from)?)
    }
}

/// Keeps other runs of `init` out of a directory.
pub(super) struct DirectoryLock(File);

impl DirectoryLock {
    pub(super) fn take(directory: &Path) -> anyhow::Result<Self> {
        let shown = directory.display();
        let file = File::open(directory).with_context(|| format!("open {shown}"))?;
        if let Err(fs::TryLockError::WouldBlock) = file.try_lock() {
            anyhow::bail!("another `quorate init` uses {shown}: wait for its end");
        }
        Ok(Self(file))
    }
}

impl Drop for DirectoryLock {
    /// Closing is not enough: a child process shares the descriptor, and so the lock, until `exec`.
    fn drop(&mut self) {
        // After an error, the last close still releases it.
        let _ = self.0.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_ends_although_a_child_shares_its_descriptor() {
        let home = tempfile::tempdir().unwrap();
        let lock = DirectoryLock::take(home.path()).unwrap();
        let _inherited = lock.0.try_clone().unwrap();
        assert!(DirectoryLock::take(home.path()).is_err());
        drop(lock);
        assert!(DirectoryLock::take(home.path()).is_ok());
    }
}
