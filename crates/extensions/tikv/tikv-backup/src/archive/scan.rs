//! The timestamps that a target offers, by its listing and the known damage, and the check of one
//! object.

use std::{collections::BTreeSet, ops::RangeInclusive};

use sha2::{Digest, Sha256};

use super::{
    RegionArchive,
    catalog::{BASES, CHANGES, Entry, PARTS, oldest_needed},
};
use crate::{Error, error::Result};

/// The state of the regions' objects in one history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionScan {
    /// The restorable timestamps.
    pub ranges: Vec<RangeInclusive<u64>>,
    /// The first of them after [`RegionArchive::expire`]; `None` if that has nothing to rely on.
    pub cut: Option<u64>,
    /// Those of the damaged objects that still matter.
    pub damaged: Vec<String>,
    /// The timestamp of the newest intact base.
    pub newest_base: Option<u64>,
    /// That of the last damaged object after it.
    pub damaged_end: Option<u64>,
    /// The number of listed bases and increments.
    pub objects: usize,
}

impl RegionArchive {
    /// Lists the history as if it lacked the `damaged` bases and increments, which are given by
    /// their whole names. The other arguments are those of [`Self::expire`].
    ///
    /// # Errors
    /// The target's.
    pub fn scan(&self, damaged: &[String], retention: u64, step_max: u64) -> Result<RegionScan> {
        let (mut catalog, increments) = self.scan_catalog(damaged)?;
        let objects = catalog.bases.len() + increments;
        let kept = oldest_needed(&catalog.bases, retention, step_max).copied();
        let take = |entries: &mut Vec<Entry>, folder| {
            let folder = self.name(folder);
            let named = damaged.iter().filter_map(|it| Entry::parse(it.strip_prefix(&folder)?));
            let found: BTreeSet<_> = named.filter(|it| entries.binary_search(it).is_ok()).collect();
            entries.retain(|it| !found.contains(it));
            found
        };
        let bases = take(&mut catalog.bases, BASES);
        let increments = take(&mut catalog.increments, CHANGES);
        let kept = kept.filter(|it| !bases.contains(it));
        // The first damaged increment after a base stands for all up to the next base.
        let mut stretches = BTreeSet::new();
        let increments = increments.into_iter().filter(|it| {
            stretches.insert(catalog.bases.partition_point(|base| base.timestamp < it.timestamp))
        });
        let found =
            bases.into_iter().map(|it| (it, BASES)).chain(increments.map(|it| (it, CHANGES)));
        let found: Vec<_> = found
            .filter(|(it, _)| kept.is_none_or(|kept| it.timestamp >= kept.timestamp))
            .collect();
        let newest_base = catalog.bases.last().map(|it| it.timestamp);
        let last = found.iter().map(|(it, _)| it.timestamp).max();
        Ok(RegionScan {
            ranges: catalog.ranges(),
            cut: kept.map(|it| it.other),
            damaged: found.iter().map(|(it, folder)| self.name(&it.name(folder))).collect(),
            newest_base,
            damaged_end: last.filter(|it| Some(*it) > newest_base),
            objects,
        })
    }

    /// Reads back the manifest `name` of this history's regions, and its part `piece` if it has
    /// one. Returns whether a further part follows. It needs no private key.
    ///
    /// # Errors
    /// The target's, or either is missing or damaged.
    pub fn read_back(&self, name: &str, piece: u32) -> Result<bool> {
        let manifest = self.manifest(name)?;
        let mut digests = manifest.parts.iter().skip(piece as usize);
        let Some(digest) = digests.next() else { return Ok(false) };
        let name = self.name(&Entry { timestamp: manifest.stamp, other: piece.into() }.name(PARTS));
        match self.target.get(&name)? {
            Some(part) if *Sha256::digest(&part) == **digest => Ok(digests.next().is_some()),
            Some(_) => Err(Error::Object { name, what: "is damaged" }),
            None => Err(Error::Object { name, what: "is missing" }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_archive_target::Directory;

    use super::{
        super::bundle::{BundleWriter, Manifest},
        *,
    };

    #[test]
    fn scan_of_regions_leaves_out_what_is_damaged() {
        let home = tempfile::tempdir().unwrap();
        let archive = RegionArchive::new(Arc::new(Directory::new(home.path().into())), "h", None);
        let write = |folder, timestamp, other, parts: &[&'static [u8]]| {
            let name = Entry { timestamp, other }.name(folder);
            let mut bundle = BundleWriter::new(&archive, timestamp);
            for part in parts {
                std::io::Write::write_all(&mut bundle, part).unwrap();
            }
            bundle.commit(&name, Manifest::default()).unwrap();
            name
        };
        let long: &[u8] = vec![7; super::super::bundle::BUNDLE_PART_BYTES].leak();
        let bases = [write(BASES, 10, 10, &[long, b"end"]), write(BASES, 30, 30, &[])];
        let increments = [20, 30, 40, 50].map(|to| write(CHANGES, to, to - 10, &[]));
        assert!(!archive.read_back(&bases[0], 0).unwrap());
        let part = Entry { timestamp: 10, other: 0 }.name(PARTS);
        archive.target.put(&archive.name(&part), "rot".into()).unwrap();
        assert!(matches!(archive.read_back(&bases[0], 0), Err(Error::Object { .. })));

        let scan = |damaged: &[&String]| {
            let damaged: Vec<_> = damaged.iter().map(|it| archive.name(it)).collect();
            let found = archive.scan(&damaged, 20, 100).unwrap();
            (found.ranges, found.cut, found.damaged.len(), found.damaged_end)
        };
        assert_eq!(scan(&[]), (vec![10..=50], Some(10), 0, None));
        assert_eq!(scan(&[&bases[0]]), (vec![30..=50], None, 1, None));
        assert_eq!(scan(&[&increments[3], &increments[2]]), (vec![10..=30], Some(10), 1, Some(40)));
    }
}
