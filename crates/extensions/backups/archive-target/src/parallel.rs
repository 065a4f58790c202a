//! Parallel reads and listings, which hide a target's latency from a reader that takes one object
//! after another.

use std::{
    collections::VecDeque,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Weak},
    thread,
};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::{Error, Page, Target};

/// The objects of one hint that are being read, or wait to be taken.
const READ_AHEAD_OBJECTS_MAX: usize = 32;
/// No further read begins beyond this size of those objects. An object that has not arrived counts
/// as much as the latest ones.
const READ_AHEAD_BYTES_MAX: usize = 64 << 20;
/// The size that is expected before any object has arrived.
const FIRST_EXPECTED_BYTES: usize = 8 << 20;
/// The stretches that are listed at a time.
const LISTINGS_MAX: usize = 16;

type Outcome = Result<Option<Bytes>, Error>;

/// Keeps a hint of [`Target::read_ahead`] in force. Dropping it frees what was read.
#[derive(Debug, Default)]
#[must_use = "the hint ends when this is dropped"]
pub struct ReadAhead(Option<Arc<Window>>);

impl Drop for ReadAhead {
    fn drop(&mut self) {
        if let Some(window) = &self.0 {
            let mut state = window.state.lock();
            state.first = window.names.len();
            state.slots.clear();
            window.has_room.notify_all();
            window.has_arrived.notify_all();
        }
    }
}

/// A target that acts on hints. It has threads only while one is in force.
#[derive(Debug)]
pub(crate) struct Parallel {
    target: Arc<dyn Target>,
    windows: Mutex<Vec<Weak<Window>>>,
}

/// The names of one hint, and the reads that have begun.
#[derive(Debug)]
struct Window {
    names: Vec<String>,
    state: Mutex<State>,
    has_room: Condvar,
    has_arrived: Condvar,
}

#[derive(Debug)]
struct State {
    /// The position of the first slot among the names.
    first: usize,
    /// `None` while the object is being read.
    slots: VecDeque<Option<Outcome>>,
    expected_bytes: usize,
}

fn size_of_outcome(outcome: &Outcome) -> usize {
    outcome.as_ref().ok().and_then(Option::as_ref).map_or(0, Bytes::len)
}

impl State {
    fn has_room(&self) -> bool {
        let expected = self.expected_bytes;
        let sizes = self.slots.iter().map(|slot| slot.as_ref().map_or(expected, size_of_outcome));
        let fits = sizes.sum::<usize>() + expected <= READ_AHEAD_BYTES_MAX;
        self.slots.is_empty() || (fits && self.slots.len() < READ_AHEAD_OBJECTS_MAX)
    }

    fn slot(&mut self, position: usize) -> Option<&mut Option<Outcome>> {
        self.slots.get_mut(position.checked_sub(self.first)?)
    }

    /// Forgets the names before `position`.
    fn advance(&mut self, position: usize) {
        let passed = position.saturating_sub(self.first);
        self.slots.drain(..passed.min(self.slots.len()));
        self.first += passed;
    }
}

impl Window {
    /// Reads objects until no name is left.
    fn fill(&self, target: &dyn Target) {
        let mut state = self.state.lock();
        loop {
            let position = state.first + state.slots.len();
            let Some(name) = self.names.get(position) else { break };
            if !state.has_room() {
                self.has_room.wait(&mut state);
                continue;
            }
            state.slots.push_back(None);
            if state.has_room() {
                self.has_room.notify_one();
            }
            let get = || catch_unwind(AssertUnwindSafe(|| target.get(name)));
            let outcome = MutexGuard::unlocked(&mut state, get).unwrap_or_else(|_| Err(panicked()));
            state.expected_bytes = size_of_outcome(&outcome).max(state.expected_bytes / 2);
            if let Some(slot) = state.slot(position) {
                *slot = Some(outcome);
                self.has_arrived.notify_all();
            }
        }
        self.has_room.notify_all();
    }

    /// The object, if its read has begun. The names before it are given up.
    fn take(&self, name: &str) -> Option<Outcome> {
        let mut state = self.state.lock();
        let mut near = self.names.get(state.first..)?.iter().take(2 * READ_AHEAD_OBJECTS_MAX);
        let position = state.first + near.position(|it| it == name)?;
        while state.slot(position).is_some_and(|slot| slot.is_none()) {
            self.has_arrived.wait(&mut state);
        }
        let outcome = state.slot(position).and_then(Option::take);
        state.advance(position + 1);
        self.has_room.notify_one();
        self.has_arrived.notify_all();
        outcome
    }
}

fn panicked() -> Error {
    Error::Thread(io::Error::other("a panic"))
}

impl Parallel {
    pub(crate) fn new(target: Arc<dyn Target>) -> Self {
        Self { target, windows: Mutex::default() }
    }

    /// The names above `after` and up to `last`. It is truncated if a later name was seen.
    fn stretch(&self, prefix: &str, after: &str, last: Option<&str>) -> Result<Page, Error> {
        let mut names: Vec<String> = Vec::new();
        loop {
            let page = self.target.list(prefix, names.last().map_or(after, String::as_str))?;
            let before = names.len();
            let listed = page.names.len();
            let is_inside = |name: &String| last.is_none_or(|last| name.as_str() <= last);
            names.extend(page.names.into_iter().take_while(is_inside));
            let is_truncated = names.len() < before + listed;
            if is_truncated || !page.is_truncated || listed == 0 {
                return Ok(Page { names, is_truncated });
            }
        }
    }

    fn stretches(&self, prefix: &str, bounds: &[(&str, Option<&str>)]) -> Result<Vec<Page>, Error> {
        thread::scope(|scope| {
            let mut threads = Vec::new();
            for &(after, last) in bounds {
                let builder = thread::Builder::new().name("archive-list".into());
                let thread = builder.spawn_scoped(scope, move || self.stretch(prefix, after, last));
                threads.push(thread.map_err(Error::Thread)?);
            }
            threads.into_iter().map(|it| it.join().unwrap_or_else(|_| Err(panicked()))).collect()
        })
    }
}

impl Target for Parallel {
    fn put(&self, name: &str, content: Bytes) -> Result<(), Error> {
        self.target.put(name, content)
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let windows: Vec<_> = self.windows.lock().iter().filter_map(Weak::upgrade).collect();
        let read = windows.iter().rev().find_map(|window| window.take(name));
        read.unwrap_or_else(|| self.target.get(name))
    }

    fn list(&self, prefix: &str, after: &str) -> Result<Page, Error> {
        self.target.list(prefix, after)
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        self.target.delete(name)
    }

    fn times_out(&self) -> bool {
        self.target.times_out()
    }

    fn read_ahead(&self, names: Vec<String>) -> ReadAhead {
        if names.len() < 2 {
            return ReadAhead::default();
        }
        let state =
            State { first: 0, slots: VecDeque::new(), expected_bytes: FIRST_EXPECTED_BYTES };
        let has_room = Condvar::new();
        let has_arrived = Condvar::new();
        let window = Arc::new(Window { names, state: Mutex::new(state), has_room, has_arrived });
        for _ in 0..window.names.len().min(READ_AHEAD_OBJECTS_MAX) {
            let own = Arc::clone(&window);
            let target = Arc::clone(&self.target);
            let builder = thread::Builder::new().name("archive-read".into());
            // With fewer threads, or none, the reader is only slower.
            if builder.spawn(move || own.fill(&*target)).is_err() {
                break;
            }
        }
        let mut windows = self.windows.lock();
        windows.retain(|it| it.strong_count() > 0);
        windows.push(Arc::downgrade(&window));
        ReadAhead(Some(window))
    }

    fn list_split(&self, prefix: &str, splits: &[String]) -> Result<Vec<String>, Error> {
        let Page { mut names, is_truncated } = self.target.list(prefix, "")?;
        let Some(begun) = names.last().filter(|_| is_truncated).cloned() else { return Ok(names) };
        let mut bounds = Vec::new();
        let mut after = begun.as_str();
        for split in splits {
            if split.as_str() > after {
                bounds.push((after, Some(split.as_str())));
                after = split.as_str();
            }
        }
        bounds.push((after, None));
        for some in bounds.chunks(LISTINGS_MAX) {
            for stretch in self.stretches(prefix, some)? {
                names.extend(stretch.names);
                // This was the end when it was listed. A writer may have added names to it since,
                // so those of a later stretch could follow a hole.
                if !stretch.is_truncated {
                    return Ok(names);
                }
            }
        }
        Ok(names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The objects `000` to `199`, listed seven to a page. `013` cannot be read.
    #[derive(Debug)]
    struct Numbers {
        content: Bytes,
        reads: Mutex<Vec<String>>,
    }

    fn names() -> Vec<String> {
        (0..200).map(|number| format!("{number:03}")).collect()
    }

    impl Target for Numbers {
        fn put(&self, name: &str, _: Bytes) -> Result<(), Error> {
            Err(Error::Name(name.to_owned()))
        }

        fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
            self.reads.lock().push(name.to_owned());
            let own = || Bytes::from(name.to_owned());
            match name {
                "013" => Err(Error::TooLarge(name.to_owned())),
                _ if self.content.is_empty() => Ok(Some(own())),
                _ => Ok(Some(self.content.clone())),
            }
        }

        fn list(&self, _: &str, after: &str) -> Result<Page, Error> {
            let later = names().into_iter().filter(|name| name.as_str() > after);
            let names: Vec<_> = later.take(7).collect();
            Ok(Page { is_truncated: names.last().is_some_and(|last| last != "199"), names })
        }

        fn delete(&self, name: &str) -> Result<(), Error> {
            Err(Error::Name(name.to_owned()))
        }
    }

    fn numbers(object_bytes: usize) -> (Arc<Numbers>, Parallel) {
        let content = vec![0; object_bytes].into();
        let numbers = Arc::new(Numbers { content, reads: Mutex::default() });
        (Arc::clone(&numbers), Parallel::new(numbers))
    }

    /// Waits until all reads have ended and no other may begin.
    fn wait_until_idle(hint: &ReadAhead) {
        let window = hint.0.as_ref().unwrap();
        let mut state = window.state.lock();
        while state.has_room() || state.slots.iter().any(Option::is_none) {
            window.has_arrived.wait(&mut state);
        }
    }

    #[test]
    fn read_ahead_is_bounded_in_objects_and_bytes() {
        for (object_bytes, reads) in [(1, READ_AHEAD_OBJECTS_MAX), (FIRST_EXPECTED_BYTES, 8)] {
            let (numbers, target) = numbers(object_bytes);
            let hint = target.read_ahead(names());
            wait_until_idle(&hint);
            assert_eq!(numbers.reads.lock().len(), reads);
            target.get("000").unwrap();
            wait_until_idle(&hint);
            assert_eq!(numbers.reads.lock().len(), reads + 1);
        }
    }

    #[test]
    fn read_ahead_gives_each_name_its_own_outcome_and_reads_it_once() {
        let (numbers, target) = numbers(0);
        let hint = target.read_ahead(names());
        for name in names().iter().take(20).chain(names().iter().skip(70).step_by(3)) {
            match target.get(name) {
                Ok(content) => assert_eq!(content.unwrap(), name.as_bytes()),
                Err(error) => assert_eq!(name, "013", "{error}"),
            }
            assert_eq!(numbers.reads.lock().iter().filter(|it| *it == name).count(), 1);
            assert_eq!(target.get("other").unwrap().unwrap(), "other");
        }
        drop(hint);
        assert_eq!(target.get("001").unwrap().unwrap(), "001");
    }

    #[test]
    fn split_listing_has_each_name_once() {
        let (_, target) = numbers(0);
        let many: Vec<_> = names().into_iter().step_by(5).collect();
        let odd = ["003", "0505", "050", "199", "300"].map(str::to_owned);
        for splits in [&[][..], &many[..], &odd[..]] {
            assert_eq!(target.list_split("", splits).unwrap(), names());
        }
    }
}
