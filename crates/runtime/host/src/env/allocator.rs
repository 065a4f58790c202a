//! Has every thread return the free memory that the allocator keeps for it.
//!
//! An allocator with a heap for each thread keeps empty pages there, and the blocks that other
//! threads have freed. Only that thread can return them. So one task [asks](trim_all_threads) all
//! threads, and each [answers](trim_if_asked) when it next holds no lock. Unless the program
//! [installs](install) a function for it, nothing is trimmed.

use std::{
    cell::Cell,
    sync::{
        OnceLock,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

static TRIM: OnceLock<fn()> = OnceLock::new();
/// The number of requests so far.
static REQUESTS: AtomicU32 = AtomicU32::new(0);

thread_local! {
    /// The value of `REQUESTS` at this thread's last trim.
    static ANSWERED: Cell<u32> = const { Cell::new(0) };
}

/// Sets the function that returns the calling thread's free memory, and the allocator's own, to the
/// system. Only the first call has an effect.
pub fn install(trim: fn()) {
    TRIM.get_or_init(|| trim);
}

/// Trims this thread's heap, and asks the other threads to trim theirs.
pub fn trim_all_threads() {
    let Some(trim) = TRIM.get() else { return };
    // This thread goes first and returns the allocator's shared memory, which may take long.
    trim();
    ANSWERED.set(REQUESTS.fetch_add(1, Relaxed).wrapping_add(1));
}

/// Trims this thread's heap if that was asked for since its last trim.
#[inline]
pub fn trim_if_asked() {
    let requests = REQUESTS.load(Relaxed);
    if ANSWERED.replace(requests) != requests
        && let Some(trim) = TRIM.get()
    {
        trim();
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    thread_local! {
        static TRIMS: Cell<u32> = const { Cell::new(0) };
    }

    #[test]
    fn each_thread_trims_once_for_a_request() {
        install(|| TRIMS.set(TRIMS.get() + 1));
        let trims = || {
            (0..3).for_each(|_| trim_if_asked());
            TRIMS.get()
        };
        assert_eq!(trims(), 0);
        trim_all_threads();
        assert_eq!(trims(), 1);
        assert_eq!(thread::spawn(trims).join().unwrap(), 1);
    }
}
