//! The names of the files in a member's `--backup-dir`, if that is a plain path.

use std::{fs, io, path::Path};

/// `SERIES-SECONDS-REVISION.db` or `SERIES-SECONDS.regions`, with or without `.age`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScheduledFile {
    /// The number at the start of its name.
    pub series: u64,
    /// When it was begun, in Unix milliseconds.
    pub time_ms: u64,
    /// `None` for regions.
    pub revision: Option<i64>,
    /// Whether it is an age file.
    pub is_encrypted: bool,
    /// Its name in the directory.
    pub name: String,
}

impl ScheduledFile {
    /// Those in `dir`, in any order.
    pub fn all_in(dir: &Path) -> io::Result<Vec<Self>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(dir)? {
            found.extend(entry?.file_name().to_str().and_then(Self::parse));
        }
        Ok(found)
    }

    /// `None` for any other name.
    pub fn parse(name: &str) -> Option<Self> {
        let plain = name.strip_suffix(".age").unwrap_or(name);
        let (series, rest) = plain.split_once('-').filter(|(series, _)| series.len() == 16)?;
        let (seconds, revision) = if let Some(seconds) = rest.strip_suffix(".regions") {
            (seconds, None)
        } else {
            let (seconds, revision) = rest.strip_suffix(".db")?.split_once('-')?;
            (seconds, Some(revision.parse().ok()?))
        };
        Some(Self {
            series: u64::from_str_radix(series, 16).ok()?,
            time_ms: seconds.parse::<u64>().ok()?.checked_mul(1000)?,
            revision,
            is_encrypted: plain != name,
            name: name.to_owned(),
        })
    }
}
