//! The links at the top of a data directory, through which release 0.1.3 opens the member.
//!
//! They exist only at the feature levels that 0.1.3 supports, because kubeadm cannot copy a
//! directory with links. Without them, 0.1.3 would take the directory for empty and found a new
//! cluster. So a folder takes the name under which it drafts `identity`, and its start fails before
//! it serves. `member.token` then differs from the member's token, so that every later release sets
//! aside what such a start has left.

use std::{fs, os::unix::fs::symlink, path::Path};

use anyhow::{Context, Result};
use quorate_etcd_kv::FEATURE_LEVEL_STORES;

use super::{ENTRIES, HOME, IDENTITY, LINKED_TOKEN, Layout};

const LINKED_FILES: [&str; 2] = [IDENTITY, "members"];
const LINKED_DIRS: [&str; 3] = ["flight", "wal", "state"];
pub(super) const LINKS_GUARD: &str = "identity.new";
const LINKS_GUARD_NOTE: &str = "This member's files are in member/quorate. Release 0.1.3, which would not find them, does not start while this folder is here.\n";
/// Follows the token in `member.token`.
const UNLINKED_MARK: &[u8] = b"no links\n";

/// Makes or removes the links of an arranged directory. Its server may be running.
///
/// # Errors
/// The disk fails, or `member/` is gone.
pub fn follow_feature_level(dir: &Path, level: u8) -> Result<()> {
    Layout::of(dir).follow_feature_level(level)
}

/// In the order of their removal. kubeadm's copy fails while a link to a folder is left, so it
/// never copies a link to a file, on which its rollback would fail after deleting the member.
pub(super) fn linked() -> impl Iterator<Item = &'static str> {
    LINKED_FILES.into_iter().chain(LINKED_DIRS)
}

impl Layout<'_> {
    pub(super) fn follow_feature_level(&self, level: u8) -> Result<()> {
        // A log or a state on another disk stays at the top, and counts only beside the links.
        if !self.real_entries().is_empty() {
            return Ok(());
        }
        let home = self.dir.join(HOME);
        let token = self.read_token(&home)?;
        let token = token.with_context(|| format!("{} has no token", home.display()))?;
        if level < FEATURE_LEVEL_STORES { self.link_all(&token) } else { self.unlink_all(&token) }
    }

    /// Moves the real entries into the home, whose token is `token`, and links them.
    pub(super) fn link_all(&self, token: &[u8]) -> Result<()> {
        self.write(LINKED_TOKEN, token)?;
        for name in ENTRIES {
            self.move_in(name)?;
            self.link(name)?;
        }
        self.remove_links_guard()
    }

    pub(super) fn unlink_all(&self, token: &[u8]) -> Result<()> {
        self.write(LINKED_TOKEN, &[token, UNLINKED_MARK].concat())?;
        // A file of this name is a draft that 0.1.3 has left.
        if self.dir.join(LINKS_GUARD).is_file() {
            self.step("remove", LINKS_GUARD, |path| fs::remove_file(path))?;
        }
        self.make_dir(LINKS_GUARD)?;
        self.write(&format!("{LINKS_GUARD}/README"), LINKS_GUARD_NOTE.as_bytes())?;
        self.remove_links()
    }

    pub(super) fn remove_links(&self) -> Result<()> {
        let mut links = linked().filter(|name| self.is_link(name));
        links.try_for_each(|name| self.step("remove", name, |path| fs::remove_file(path)))
    }

    pub(super) fn remove_links_guard(&self) -> Result<()> {
        if !self.dir.join(LINKS_GUARD).is_dir() {
            return Ok(());
        }
        self.step("remove", LINKS_GUARD, |path| fs::remove_dir_all(path))
    }

    pub(super) fn is_link(&self, name: &str) -> bool {
        self.dir.join(name).read_link().is_ok_and(|target| target == Path::new(HOME).join(name))
    }

    pub(super) fn has_links(&self) -> bool {
        linked().any(|name| self.is_link(name))
    }

    fn link(&self, name: &str) -> Result<()> {
        let inner = format!("{HOME}/{name}");
        if LINKED_DIRS.contains(&name) {
            self.make_dir(&inner)?;
        }
        if self.has(name) || !linked().any(|linked| linked == name) {
            return Ok(());
        }
        self.step("make the link", name, |path| {
            if let Err(error) = symlink(&inner, path) {
                let path = path.display();
                tracing::warn!(%path, %error, "can't make this link: release 0.1.3 needs member/quorate as its --data-dir");
            }
            Ok(())
        })
    }
}
