//! Saves the objects of an undo for `kubectl`.
//!
//! Objects that replace others name the `resourceVersion` that was shown, so `kubectl replace`
//! refuses one that has changed since. The files are streams of JSON, which kubectl reads without
//! YAML's conversions of text.

use std::{
    fs::{self, File, Permissions},
    io::Write,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;

use crate::{backup_file, verbs::keys::command::flag};

/// Each file, with the verb of `kubectl` that sends it as `--apply` would.
const FILES: [(&str, &str); 2] = [("create.json", "create"), ("replace.json", "replace")];

/// A directory in the making. Only its owner can enter it, since it may hold Secrets.
pub(super) struct Manifests {
    draft: TempDir,
    path: PathBuf,
    /// The objects that a refusal holds back go into a file for which no command is printed.
    holds_back: bool,
}

impl Manifests {
    pub(super) fn create(path: &Path, holds_back: bool) -> Result<Self> {
        let shown = path.display();
        ensure!(path.symlink_metadata().is_err(), "{shown} exists: give --manifests a new name");
        let mut draft = tempfile::Builder::new();
        let draft = draft.prefix(".quorate-").permissions(Permissions::from_mode(0o700));
        let draft = draft.tempdir_in(backup_file::directory_of(path));
        let draft = draft.with_context(|| format!("make a directory beside {shown}"))?;
        Ok(Self { draft, path: path.to_owned(), holds_back })
    }

    pub(super) fn add(&self, object: &Value, is_held: bool) -> Result<()> {
        let [(new, _), (replacing, _)] = FILES;
        let name =
            if object.pointer("/metadata/resourceVersion").is_some() { replacing } else { new };
        let name = if is_held && self.holds_back { "held-back.json" } else { name };
        let file = File::options().create(true).append(true).open(self.draft.path().join(name));
        let text = format!("{object:#}\n");
        file.and_then(|mut it| it.write_all(text.as_bytes())).context("write the manifests")
    }

    /// Returns the commands that write them.
    pub(super) fn finish(self, kubeconfig: Option<&Path>) -> Result<Vec<String>> {
        let moved = fs::rename(self.draft.path(), &self.path);
        moved.with_context(|| format!("make {}", self.path.display()))?;
        let named = |name, path: &Path| flag(name, path.as_os_str().as_encoded_bytes());
        let command = |(name, verb): (&str, &str)| {
            let file = Some(self.path.join(name)).filter(|it| it.exists())?;
            let mut words = vec!["kubectl".to_owned()];
            words.extend(kubeconfig.map(|it| named("kubeconfig", it)));
            Some(format!("{} {verb} {}", words.join(" "), named("filename", &file)))
        };
        Ok(FILES.into_iter().filter_map(command).collect())
    }
}
