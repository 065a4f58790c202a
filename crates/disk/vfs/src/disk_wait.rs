//! Whether the current thread may wait for the disk.
//!
//! A thread that serves many clients reads [from memory only](memory_only), and hands a read that
//! fails there to a thread that may wait. The policy belongs to the thread, so that the layers
//! between a request and its files need not pass it on.
//!
//! An engine takes part by reading through [`read_block`], and by calling [`before_wait`] ahead of
//! any other call that may block. It must survive the refusal: it is no fault of the disk.

use std::{any::Any, cell::Cell, io};

use crate::VfsFile;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Policy {
    Wait,
    Refuse,
    /// A wait was refused. The read will be repeated elsewhere, so the rest of it is refused too.
    Refused,
    /// `HELD` is dropped before the first wait.
    Release,
}

thread_local! {
    static POLICY: Cell<Policy> = const { Cell::new(Policy::Wait) };
    static HELD: Cell<Option<Box<dyn Any>>> = const { Cell::new(None) };
}

/// Restores the previous policy, also after a panic.
struct Scope(Policy);

impl Drop for Scope {
    #[inline]
    fn drop(&mut self) {
        if POLICY.replace(self.0) == Policy::Release {
            drop(HELD.take());
        }
    }
}

/// Runs `read` without waiting for the disk. `None` if it failed after a wait was refused.
#[inline]
pub fn memory_only<T, E>(read: impl FnOnce() -> Result<T, E>) -> Option<Result<T, E>> {
    let _scope = Scope(POLICY.replace(Policy::Refuse));
    let outcome = read();
    (outcome.is_ok() || POLICY.get() != Policy::Refused).then_some(outcome)
}

/// Runs `read`, and drops `held` when that first has to wait for the disk, or else at its end.
pub fn holding<T>(held: impl Any, read: impl FnOnce() -> T) -> T {
    HELD.set(Some(Box::new(held)));
    let _scope = Scope(POLICY.replace(Policy::Release));
    read()
}

/// Whether this thread is within [`memory_only`].
pub fn is_refused() -> bool {
    matches!(POLICY.get(), Policy::Refuse | Policy::Refused)
}

/// Announces a call that may wait for the disk.
///
/// # Errors
/// `WouldBlock` within [`memory_only`].
pub fn before_wait() -> io::Result<()> {
    match POLICY.get() {
        Policy::Wait => {}
        Policy::Refuse | Policy::Refused => {
            POLICY.set(Policy::Refused);
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Policy::Release => {
            POLICY.set(Policy::Wait);
            drop(HELD.take());
        }
    }
    Ok(())
}

/// [`VfsFile::read_exact_at`] under this thread's policy.
///
/// # Errors
/// Those of the read and of [`before_wait`].
pub fn read_block(file: &dyn VfsFile, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    if tries_cache() && file.read_cached_at(buffer, offset)? {
        return Ok(());
    }
    before_wait()?;
    file.read_exact_at(buffer, offset)
}

/// [`VfsFile::read_vec_at`] under this thread's policy.
///
/// # Errors
/// As [`read_block`].
pub fn read_new_block(file: &dyn VfsFile, bytes: usize, offset: u64) -> io::Result<Vec<u8>> {
    if tries_cache() {
        let mut buffer = vec![0; bytes];
        return read_block(file, &mut buffer, offset).map(|()| buffer);
    }
    before_wait()?;
    file.read_vec_at(bytes, offset)
}

fn tries_cache() -> bool {
    matches!(POLICY.get(), Policy::Refuse | Policy::Release)
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;

    #[test]
    fn only_a_failure_after_a_refusal_needs_the_disk() {
        assert_eq!(memory_only(|| Err::<(), _>(7)), Some(Err(7)));
        assert!(memory_only(before_wait).is_none());
        assert_eq!(memory_only(|| Ok::<_, ()>(before_wait().is_err())), Some(Ok(true)));
        assert!(before_wait().is_ok(), "the policy ends with its scope");
    }

    #[test]
    fn held_value_is_dropped_before_the_first_wait_or_at_the_end() {
        let held = Rc::new(());
        holding(Rc::clone(&held), || {
            assert_eq!(Rc::strong_count(&held), 2);
            before_wait().unwrap();
            assert_eq!(Rc::strong_count(&held), 1);
        });
        holding(Rc::clone(&held), || {});
        assert_eq!(Rc::strong_count(&held), 1);
    }
}
