//! The names of the files in a member's `--backup-dir`, if that is a plain path.

use std::{fs, io, path::Path};

/// `SERIES-SECONDS-REVISION.db` or `SERIES-SECONDS.regions`, with or without `.age`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ScheduledFile {
    pub(crate) series: u64,
    pub(crate) time_ms: u64,
    /// `None` for regions.
    pub(crate) revision: Option<i64>,
    pub(crate) is_encrypted: bool,
    pub(crate) name: String,
}

impl ScheduledFile {
    /// Those in `dir`, in any order.
    pub(crate) fn all_in(dir: &Path) -> io::Result<Vec<Self>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(dir)? {
            found.extend(entry?.file_name().to_str().and_then(Self::parse));
        }
        Ok(found)
    }

    fn parse(name: &str) -> Option<Self> {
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
