//! Finds the file system that holds a path, without touching a share, which may hang.

use std::{
    fs,
    path::{Component, Path, PathBuf},
};

/// The kinds of file system on which links are followed.
const LOCAL: [&str; 9] =
    ["ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "overlay", "tmpfs"];
/// As in Linux.
const LINKS_MAX: usize = 40;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Mount {
    point: PathBuf,
    /// The same for all mounts of one file system.
    pub(crate) device: String,
    pub(crate) kind: String,
}

/// This process's mounts; none on a system without `/proc`.
pub(crate) struct Mounts(Vec<Mount>);

impl Mounts {
    pub(crate) fn read() -> Self {
        Self::parse(&String::from_utf8_lossy(&fs::read("/proc/self/mountinfo").unwrap_or_default()))
    }

    pub(crate) fn parse(text: &str) -> Self {
        let mount = |line: &str| {
            let (own, of_source) = line.split_once(" - ")?;
            let [_, _, device, _, point, ..] = *own.split(' ').collect::<Vec<_>>() else {
                return None;
            };
            let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
            let point =
                escapes.iter().fold(point.to_owned(), |it, (from, to)| it.replace(from, to));
            let kind = of_source.split(' ').next()?.to_owned();
            Some(Mount { point: point.into(), device: device.to_owned(), kind })
        };
        Self(text.lines().filter_map(mount).collect())
    }

    /// Whether the root is an image's, and so ends with the process.
    pub(crate) fn is_container(&self) -> bool {
        self.above(Path::new("/")).is_some_and(|root| root.kind == "overlay")
    }

    /// The mount on which `path` is, or would be created.
    pub(crate) fn holding(&self, path: &Path) -> Option<&Mount> {
        let mut path = std::path::absolute(path).ok()?;
        for _ in 0..LINKS_MAX {
            match self.follow(&path) {
                Ok(plain) => return self.above(&plain),
                Err(further) => path = further,
            }
        }
        None
    }

    /// The path without `..`; or, as the error, the path with its first link replaced.
    fn follow(&self, path: &Path) -> Result<PathBuf, PathBuf> {
        let mut plain = PathBuf::new();
        let mut rest = path.components();
        while let Some(part) = rest.next() {
            if part == Component::ParentDir {
                plain.pop();
                continue;
            }
            let next = plain.join(part);
            let is_local = self.above(&next).is_some_and(|it| LOCAL.contains(&it.kind.as_str()));
            if let Some(Ok(aim)) = is_local.then(|| fs::read_link(&next)) {
                return Err(plain.join(aim).join(rest));
            }
            plain = next;
        }
        Ok(plain)
    }

    /// Of several mounts at one point, the last hides the others.
    fn above(&self, path: &Path) -> Option<&Mount> {
        let around = self.0.iter().filter(|it| path.starts_with(&it.point));
        around.max_by_key(|it| it.point.as_os_str().len())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn path_is_followed_through_missing_folders_and_links_but_not_into_a_share() {
        let home = tempfile::tempdir().unwrap();
        let home = home.path().canonicalize().unwrap();
        fs::create_dir(home.join("a share")).unwrap();
        for (aim, link) in [("/vol/missing", "in"), ("/else", "a share/out"), ("loop", "loop")] {
            symlink(aim, home.join(link)).unwrap();
        }
        let mounts = Mounts::parse(&format!(
            "1 0 0:1 / / rw - rootfs rootfs rw\n2 1 0:2 / / rw - overlay overlay rw\n\
             3 2 8:1 / /vol rw shared:1 - ext4 /dev/a rw\n4 2 0:4 / {}/a\\040share rw - nfs4 h:/ rw",
            home.display()
        ));
        let device = |path: &str| mounts.holding(&home.join(path)).map(|it| it.device.as_str());
        assert_eq!(["/vol/no/../b", "in/b"].map(device), [Some("8:1"); 2]);
        assert_eq!(["/vol/no/../../b", "/volume", "in/../../b"].map(device), [Some("0:2"); 3]);
        assert_eq!(["a share/out/b", "loop"].map(device), [Some("0:4"), None]);
        assert!(mounts.is_container() && !Mounts::parse("").is_container());
    }
}
