//! An archive's target in memory.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_archive_target::{Error, Page, Target};

/// The names in one page of a listing. It is short, so that short runs need several.
const PAGE_NAMES: usize = 20;

#[derive(Debug, Default)]
pub(super) struct Bucket(Mutex<BTreeMap<String, Bytes>>);

impl Target for Bucket {
    fn put(&self, name: &str, content: Bytes) -> Result<(), Error> {
        self.0.lock().insert(name.to_owned(), content);
        Ok(())
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        Ok(self.0.lock().get(name).cloned())
    }

    fn list(&self, prefix: &str, after: &str) -> Result<Page, Error> {
        let objects = self.0.lock();
        let mut all = objects.keys().filter(|it| it.starts_with(prefix) && it.as_str() > after);
        let names = all.by_ref().take(PAGE_NAMES).cloned().collect();
        Ok(Page { names, is_truncated: all.next().is_some() })
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        self.0.lock().remove(name);
        Ok(())
    }
}
