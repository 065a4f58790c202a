//! Deadlines for the calls of a target whose disk or server may hang.

use std::{
    io,
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{Error, Page, Target};

/// Runs one call at a time on another thread, and abandons it after a timeout. Until an abandoned
/// call returns, all others fail at once, so a hung target holds one thread and one object.
/// A target that [times out](Target::times_out) by itself is called directly.
#[derive(Debug)]
pub struct Bounded {
    target: Arc<dyn Target>,
    timeout: Duration,
    abandoned: Mutex<Option<JoinHandle<()>>>,
}

impl Bounded {
    /// Wraps `target`.
    pub fn new(target: Arc<dyn Target>, timeout: Duration) -> Self {
        Self { target, timeout, abandoned: Mutex::default() }
    }

    fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&dyn Target) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        if self.target.times_out() {
            return call(&*self.target);
        }
        let mut abandoned = self.abandoned.lock();
        if abandoned.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return Err(Error::Hangs(self.timeout));
        }
        let target = Arc::clone(&self.target);
        let (sender, result) = mpsc::channel();
        let work = move || drop(sender.send(call(&*target)));
        let thread = thread::Builder::new().name("archive-target".into()).spawn(work);
        let thread = thread.map_err(Error::Thread)?;
        match result.recv_timeout(self.timeout) {
            Ok(result) => result,
            Err(RecvTimeoutError::Disconnected) => Err(Error::Thread(io::Error::other("a panic"))),
            Err(RecvTimeoutError::Timeout) => {
                *abandoned = Some(thread);
                Err(Error::Hangs(self.timeout))
            }
        }
    }
}

impl Target for Bounded {
    fn put(&self, name: &str, content: Bytes) -> Result<(), Error> {
        let name = name.to_owned();
        self.call(move |target| target.put(&name, content))
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let name = name.to_owned();
        self.call(move |target| target.get(&name))
    }

    fn list(&self, prefix: &str, after: &str) -> Result<Page, Error> {
        let prefix = prefix.to_owned();
        let after = after.to_owned();
        self.call(move |target| target.list(&prefix, &after))
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        let name = name.to_owned();
        self.call(move |target| target.delete(&name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Directory;

    #[test]
    fn hung_call_is_abandoned_and_blocks_further_ones() {
        let home = tempfile::tempdir().unwrap();
        let directory = Arc::new(Directory::new(home.path().into()));
        let mut target = Bounded::new(directory, Duration::from_millis(1));
        let (release, released) = mpsc::channel::<()>();
        let hung = target.call(move |_| Ok(released.recv().is_ok()));
        assert!(matches!(hung, Err(Error::Hangs(_))));
        target.timeout = Duration::from_mins(1);
        assert!(matches!(target.put("a", Bytes::new()), Err(Error::Hangs(_))));
        drop(release);
        target.abandoned.lock().take().unwrap().join().unwrap();
        assert_eq!(target.get("a").unwrap(), None);
    }
}
