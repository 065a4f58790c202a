//! Cuts a history into legs whose restores together read every object that its ranges need.
//!
//! A base records the member's hash. So a replay that ends at the next base is compared with the
//! state that the cluster really had.

use quorate_age::BackupIdentities;
use quorate_archive_target::Target;
use quorate_etcd_kv::Store;

use super::{Restore, RestorePoint, Segments};
use crate::{
    BaseName, Catalog, Error, Point,
    base::PART_BYTES,
    catalog::listed,
    names,
    object::{Head, Object},
};

/// A base, and the changes up to the next base or to the end of its range.
#[derive(Clone, Copy, Debug)]
pub struct Leg {
    /// Where it begins.
    pub base: BaseName,
    end: Point,
    next: Option<BaseName>,
}

impl Catalog {
    /// The legs of all ranges, oldest first.
    pub fn legs(&self) -> Vec<Leg> {
        let mut legs = Vec::new();
        for range in self.stretches().into_iter().filter(|it| it.is_restorable) {
            let is_inside = |it: &BaseName| (range.from.index..=range.to.index).contains(&it.index);
            let mut bases = self.bases.iter().copied().filter(is_inside).peekable();
            while let Some(base) = bases.next() {
                let next = bases.peek().copied();
                let point =
                    |BaseName { index, time_ms, revision }| Point { index, revision, time_ms };
                legs.push(Leg { base, end: next.map_or(range.to, point), next });
            }
        }
        legs
    }
}

impl Leg {
    /// The restore of the leg's end from its own base, without a fall back to an earlier one.
    pub fn restore<'a>(
        &self,
        target: &'a dyn Target,
        identities: Option<&'a BackupIdentities>,
        catalog: &'a Catalog,
    ) -> Restore<'a> {
        let Point { index, revision, time_ms } = self.end;
        Restore {
            archive: Segments { target, identities, catalog },
            bases: vec![self.base],
            manifest: Head::default(),
            point: RestorePoint { history: catalog.history.clone(), index, revision, time_ms },
            undated: None,
        }
    }

    /// An upper bound of the size of the base's backup.
    pub fn base_bytes_max(&self, target: &dyn Target, catalog: &Catalog) -> Result<u64, Error> {
        let manifest = Object::get(target, &self.base.manifest(&catalog.history))?;
        Ok(u64::from(manifest.head.parts) * PART_BYTES as u64)
    }

    /// Compares the restored end with the next base, if there is one with an intact manifest.
    pub fn compare(
        &self,
        target: &dyn Target,
        catalog: &Catalog,
        store: &Store,
    ) -> Result<(), Error> {
        let Some(next) = self.next else { return Ok(()) };
        let name = next.manifest(&catalog.history);
        let recorded = match Object::get(target, &name) {
            // The next leg reports it.
            Err(error) if error.is_damage() => return Ok(()),
            manifest => manifest?.head.hash,
        };
        if store.reader().hash_kv(0)?.hash == recorded {
            return Ok(());
        }
        Err(Error::damaged(&name, "the changes before it lead to another hash"))
    }

    /// Whether the retention has removed the base, and all before it, since the catalog was read.
    pub fn has_expired(&self, target: &dyn Target, catalog: &Catalog) -> Result<bool, Error> {
        let bases = listed(target, &names::bases(&catalog.history), "", BaseName::parse)?;
        Ok(bases.first().is_some_and(|oldest| *oldest > self.base))
    }

    /// Reads the leg's segments, and yields the errors of those that are missing or damaged.
    pub fn unreadable<'a>(
        &self,
        target: &'a dyn Target,
        identities: Option<&'a BackupIdentities>,
        catalog: &'a Catalog,
    ) -> impl Iterator<Item = Error> + use<'a> {
        let end = self.end.index;
        let segments = catalog.chain(self.base.index).take_while(move |it| it.after < end);
        let read = move |name: String| Object::get(target, &name)?.plaintext(identities);
        let errors = segments.filter_map(move |it| read(it.object(&catalog.history)).err());
        errors.take_while(|error| !matches!(error, Error::Target(_)))
    }
}
