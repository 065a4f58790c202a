//! Reads every base and increment to its end, as a restore would.

use std::io::BufReader;

use quorate_age::BackupIdentities;

use super::{
    RegionArchive,
    catalog::{BASES, CHANGES, Entry},
    increment::ItemReader,
};
use crate::{Error, error::Result, file};

impl RegionArchive {
    /// Whether the newest base with an intact manifest needs a private key.
    ///
    /// # Errors
    /// The target's.
    pub fn is_encrypted(&self) -> Result<bool> {
        let bases = self.entries(BASES, 0)?;
        let newest = bases.iter().rev().find_map(|base| self.manifest(&base.name(BASES)).ok());
        Ok(newest.is_some_and(|manifest| manifest.is_encrypted))
    }

    /// Returns the names and faults of up to `faults_max` unusable bases and increments. `progress`
    /// receives the number that are read, and their total.
    ///
    /// # Errors
    /// The target's.
    pub fn check_all(
        &self,
        identities: Option<&BackupIdentities>,
        faults_max: usize,
        progress: &dyn Fn(u64, u64),
    ) -> Result<Vec<(String, Error)>> {
        let bases = self.entries(BASES, 0)?;
        let Some(oldest) = bases.first() else { return Ok(Vec::new()) };
        let increments = self.entries(CHANGES, oldest.timestamp.saturating_add(1))?;
        let bases = bases.iter().map(|base| (BASES, *base));
        let all: Vec<_> = bases.chain(increments.into_iter().map(|it| (CHANGES, it))).collect();
        let name = |(folder, entry): &(&str, Entry)| self.name(&entry.name(folder));
        let _ahead = self.target.read_ahead(all.iter().map(name).collect());
        let mut faults = Vec::new();
        for (done, object) in (1..).zip(&all) {
            match self.read_through(*object, identities) {
                Ok(()) => {}
                Err(error @ Error::Target(_)) => return Err(error),
                Err(_) if self.has_expired(object.1)? => {}
                Err(error) => faults.push((name(object), error)),
            }
            if faults.len() >= faults_max {
                break;
            }
            progress(done, all.len() as u64);
        }
        Ok(faults)
    }

    fn read_through(
        &self,
        (folder, entry): (&str, Entry),
        identities: Option<&BackupIdentities>,
    ) -> Result<()> {
        let mut input =
            BufReader::new(self.stream(self.manifest(&entry.name(folder))?, identities)?);
        if folder == BASES {
            return file::check(&mut input, &|_| {}).map(drop);
        }
        let mut items = ItemReader::begin(&mut input, entry)?;
        while items.next()?.is_some() {}
        Ok(())
    }

    /// The retention may remove old objects while they are being checked.
    fn has_expired(&self, entry: Entry) -> Result<bool> {
        Ok(self.entries(BASES, 0)?.first().is_some_and(|oldest| entry.timestamp < oldest.timestamp))
    }
}
