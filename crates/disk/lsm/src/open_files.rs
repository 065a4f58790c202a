//! The table files that are open for reading, bounded in number, with second-chance eviction.

use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    hash::BuildHasherDefault,
    io,
    sync::{Arc, Mutex},
};

use quorate_vfs::VfsFile;

use crate::{cache::IdHasher, directory::lock};

pub(crate) struct OpenFiles {
    limit: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By number, each with whether it was used since eviction last passed it.
    files: HashMap<u64, (Arc<dyn VfsFile>, bool), BuildHasherDefault<IdHasher>>,
    queue: VecDeque<u64>,
    /// Files that threads are opening outside the lock.
    opening: usize,
}

impl OpenFiles {
    pub(crate) fn new(limit: usize) -> Self {
        Self { limit, state: Mutex::default() }
    }

    /// The file `number`. Closes another one before it calls `open`, so the limit is exceeded only
    /// while more threads than that are reading.
    pub(crate) fn get(
        &self,
        number: u64,
        open: impl FnOnce() -> io::Result<Box<dyn VfsFile>>,
    ) -> io::Result<Arc<dyn VfsFile>> {
        let mut state = lock(&self.state);
        if let Some((file, was_used)) = state.files.get_mut(&number) {
            *was_used = true;
            return Ok(Arc::clone(file));
        }
        state.opening += 1;
        state.shrink_to(self.limit);
        drop(state);
        let opened = open();
        let mut state = lock(&self.state);
        state.opening -= 1;
        let file: Arc<dyn VfsFile> = opened?.into();
        if state.files.insert(number, (Arc::clone(&file), false)).is_none() {
            state.queue.push_back(number);
        }
        Ok(file)
    }

    pub(crate) fn close(&self, numbers: &BTreeSet<u64>) {
        let State { files, queue, .. } = &mut *lock(&self.state);
        queue.retain(|number| !numbers.contains(number) || files.remove(number).is_none());
    }

    pub(crate) fn len(&self) -> usize {
        lock(&self.state).files.len()
    }
}

impl State {
    fn shrink_to(&mut self, limit: usize) {
        let mut turns = 2 * self.queue.len();
        while self.files.len() + self.opening > limit
            && turns > 0
            && let Some(oldest) = self.queue.pop_front()
        {
            turns -= 1;
            // Evicting a file that is being read would free no descriptor.
            let stays = self.files.get_mut(&oldest).is_some_and(|(file, was_used)| {
                std::mem::take(was_used) || Arc::strong_count(file) > 1
            });
            if stays {
                self.queue.push_back(oldest);
            } else {
                self.files.remove(&oldest);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_vfs::{MemoryVfs, Open, Vfs};

    use super::*;

    #[test]
    fn a_file_is_closed_before_another_is_opened() {
        let vfs = MemoryVfs::new();
        let files = OpenFiles::new(3);
        let path = "/d/file".as_ref();
        vfs.put(path, b"");
        let in_use = files.get(0, || vfs.open(path, Open::Read)).unwrap();
        let mut opened = vec![Arc::downgrade(&in_use)];
        for number in 1..20 {
            let file = files.get(number, || {
                assert!(opened.iter().filter(|file| file.strong_count() > 0).count() < 3);
                vfs.open(path, Open::Read)
            });
            opened.push(Arc::downgrade(&file.unwrap()));
        }
        assert_eq!(files.len(), 3);
    }
}
