//! The state directory's handling of a log-structured engine's table files.
//!
//! Table files count only while `state` is the marker. The marker names version 3 of the state
//! format, so a program that knows only block files refuses the directory. One rename replaces the
//! block file with the marker, which is the atomic step of a migration.

use quorate_engine::Error;

use super::{StateDir, state_dir::io_error};

/// The name and the version, as at the start of a block file.
const MAGIC: [u8; 8] = *b"QRSTATE\x03";
/// A note for humans, after the magic.
const NOTE: &[u8] = b"\nThe state is in the files manifest and *.table of this directory.\n";

pub(super) fn is_table_file(name: &str) -> bool {
    ["manifest", "manifest.new"].contains(&name)
        || [".table", ".manifest"].iter().any(|suffix| name.ends_with(suffix))
}

impl StateDir {
    /// Whether the state is in table files.
    ///
    /// # Errors
    /// [`Error::Io`]; [`Error::Corrupt`] if the marker is present but the manifest is missing.
    pub fn is_in_tables(&self) -> Result<bool, Error> {
        if !self.has_marker(MAGIC)? {
            return Ok(false);
        }
        if !self.table_files()?.iter().any(|name| name == "manifest") {
            let location = self.dir.join("manifest").display().to_string();
            return Err(Error::Corrupt { location, offset: 0, what: "the file is missing".into() });
        }
        Ok(true)
    }

    /// Makes the durable table files the state. Later commits to the block file's engine are lost.
    ///
    /// # Errors
    /// [`Error::Io`]. The next opening finds either state, so both must be left as they are.
    pub fn switch_to_tables(&self) -> Result<(), Error> {
        self.write_marker(MAGIC, NOTE)
    }

    /// Removes table files that have not become the state.
    ///
    /// # Errors
    /// [`Error::Io`]; [`Error::Backend`] when they are the state, and nothing is removed then.
    pub fn remove_tables(&self) -> Result<(), Error> {
        let names = self.table_files()?;
        if names.is_empty() {
            return Ok(());
        }
        if self.is_in_tables()? {
            let location = self.dir.display().to_string();
            return Err(Error::Backend { location, what: "the table files are the state".into() });
        }
        names.iter().try_for_each(|name| self.remove_if_there(name))?;
        self.vfs.sync_dir(&self.dir).map_err(io_error(&self.dir, "sync"))
    }

    fn table_files(&self) -> Result<Vec<String>, Error> {
        let mut names = self.vfs.list(&self.dir).map_err(io_error(&self.dir, "list"))?;
        names.retain(|name| is_table_file(name));
        Ok(names)
    }
}
