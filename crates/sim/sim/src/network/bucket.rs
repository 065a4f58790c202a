//! An archive's target in memory, and the faults that its members meet.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_archive_target::{Error, Page, Target};

/// The names in one page of a listing. It is short, so that short runs need several.
const PAGE_NAMES: usize = 20;

/// The fate of a call that goes wrong. A read just fails, unless the fault is of deletes alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BucketFault {
    /// The call fails without an effect.
    Refused,
    /// The call takes effect, and fails.
    AnswerLost,
    /// The call is abandoned at its deadline, and takes effect later.
    Hangs,
    /// A delete is denied. Other calls succeed.
    DeleteDenied,
}

/// Draws the fault of each call, if any.
pub type BucketFaults = Box<dyn FnMut() -> Option<BucketFault> + Send>;

/// The objects, as an operator with a sound connection sees them.
#[derive(Debug, Default)]
pub(super) struct Bucket(Mutex<BTreeMap<String, Bytes>>);

/// A bucket as the members reach it.
#[derive(Default)]
pub(super) struct FaultyBucket {
    pub(super) sound: Arc<Bucket>,
    pub(super) faults: Mutex<Option<BucketFaults>>,
    /// Abandoned puts and deletes, oldest first.
    late: Mutex<Vec<(String, Option<Bytes>)>>,
}

impl Bucket {
    fn set(&self, name: &str, content: Option<Bytes>) {
        match content {
            Some(content) => self.0.lock().insert(name.to_owned(), content),
            None => self.0.lock().remove(name),
        };
    }
}

impl FaultyBucket {
    /// Lets the abandoned calls take effect.
    pub(super) fn land_late_calls(&self) {
        for (name, content) in self.late.lock().drain(..) {
            self.sound.set(&name, content);
        }
    }

    fn draw(&self) -> Option<BucketFault> {
        self.faults.lock().as_mut().and_then(|draw| draw())
    }

    fn read(&self, name: &str) -> Result<(), Error> {
        let fault = self.draw().filter(|it| *it != BucketFault::DeleteDenied);
        fault.map_or(Ok(()), |fault| Err(fault.error("read", name)))
    }

    fn change(&self, name: &str, content: Option<Bytes>) -> Result<(), Error> {
        let action = if content.is_some() { "write" } else { "remove" };
        let fault = self.draw().filter(|it| content.is_none() || *it != BucketFault::DeleteDenied);
        match fault {
            None | Some(BucketFault::AnswerLost) => self.sound.set(name, content),
            Some(BucketFault::Hangs) => self.late.lock().push((name.to_owned(), content)),
            Some(BucketFault::Refused | BucketFault::DeleteDenied) => {}
        }
        fault.map_or(Ok(()), |fault| Err(fault.error(action, name)))
    }
}

impl BucketFault {
    fn error(self, action: &'static str, name: &str) -> Error {
        let name = name.to_owned();
        let place = "memory".to_owned();
        let why = format!("{self:?}");
        match self {
            Self::Refused | Self::AnswerLost => Error::Bucket { action, name, place, why },
            Self::Hangs => Error::Hangs(Duration::ZERO),
            Self::DeleteDenied => Error::Denied { action, name, place, why },
        }
    }
}

impl Target for FaultyBucket {
    fn put(&self, name: &str, content: Bytes) -> Result<(), Error> {
        self.change(name, Some(content))
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        self.read(name).and_then(|()| self.sound.get(name))
    }

    fn list(&self, prefix: &str, after: &str) -> Result<Page, Error> {
        self.read(prefix).and_then(|()| self.sound.list(prefix, after))
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        self.change(name, None)
    }
}

impl fmt::Debug for FaultyBucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FaultyBucket").field("late", &self.late).finish_non_exhaustive()
    }
}

impl Target for Bucket {
    fn put(&self, name: &str, content: Bytes) -> Result<(), Error> {
        self.set(name, Some(content));
        Ok(())
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        Ok(self.0.lock().get(name).cloned())
    }

    fn list(&self, prefix: &str, after: &str) -> Result<Page, Error> {
        let objects = self.0.lock();
        let later = objects.range(prefix.max(after).to_owned()..).map(|(name, _)| name);
        let mut all = later.skip_while(|it| *it == after).take_while(|it| it.starts_with(prefix));
        let names = all.by_ref().take(PAGE_NAMES).cloned().collect();
        Ok(Page { names, is_truncated: all.next().is_some() })
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        self.set(name, None);
        Ok(())
    }
}
