//! The backups' directory on a network file system, which may be unmounted or hang. Only child
//! processes touch it, since they can be killed.

use std::{fs, os::unix::fs::MetadataExt, path::Path};

use anyhow::Result;

use super::commands::{command, id_of, printed, run, succeeds};

const SHARE_SECONDS_MAX: &str = "5";

/// The result of a look at the directory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Share {
    /// The device of its parent, if that answers.
    pub(super) parent_device: Option<u64>,
    pub(super) root_device: Option<u64>,
    /// The id of its owner, if it exists and answers.
    pub(super) owner: Option<u32>,
    /// A user of this host has that id.
    pub(super) is_owner_known: bool,
}

impl Share {
    pub(super) fn observe(directory: &str) -> Self {
        let stat = |format, path: &str| printed(&bounded(&["stat", "-c", format, path]));
        let parent = Path::new(directory).parent().and_then(Path::to_str).unwrap_or("/");
        let parent_device = stat("%d", parent).and_then(|it| it.parse().ok());
        let owner = parent_device.and_then(|_| stat("%u", directory));
        Self {
            parent_device,
            root_device: fs::metadata("/").ok().map(|it| it.dev()),
            is_owner_known: owner.as_ref().is_some_and(|id| id_of("passwd", id).is_some()),
            owner: owner.and_then(|it| it.parse().ok()),
        }
    }

    /// The id that the user `quorate` of a new host takes, so that all hosts write as one user.
    pub(super) fn id_to_adopt(&self) -> Option<u32> {
        self.owner.filter(|_| !self.is_owner_known)
    }

    /// A directory on the host's own disk would hide that the share is not mounted.
    pub(super) fn should_create(&self) -> bool {
        let devices = self.parent_device.zip(self.root_device);
        self.owner.is_none() && devices.is_some_and(|(parent, root)| parent != root)
    }
}

fn bounded<'w>(words: &[&'w str]) -> Vec<&'w str> {
    [&["timeout", "-s", "KILL", SHARE_SECONDS_MAX], words].concat()
}

pub(super) fn adopt_owner(directory: &str) -> Result<()> {
    let id = Share::observe(directory).id_to_adopt();
    id.map_or(Ok(()), |id| run(&["usermod", "--uid", &id.to_string(), "quorate"]))
}

/// A failure must not keep a member from serving, and `check-config` reports it.
pub(super) fn create_directory(directory: &str) {
    let attempt = |words: &[&str]| succeeds(&mut command(&bounded(words)));
    // The share may refuse root, and its top may belong to root.
    if Share::observe(directory).should_create()
        && !attempt(&["runuser", "-u", "quorate", "--", "mkdir", "-m", "700", directory])
    {
        attempt(&["install", "-d", "-m", "700", "-o", "quorate", "-g", "quorate", directory]);
    }
}
