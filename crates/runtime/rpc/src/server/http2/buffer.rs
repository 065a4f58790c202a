//! The large buffers of a serving thread. A connection borrows one while it is polled, so an idle
//! connection has none, and a busy one allocates none.

use std::cell::RefCell;

/// A thread keeps one buffer for input and one for output.
const SPARE_BUFFERS_MAX: usize = 2;
/// The size of a new buffer, and so of one read.
pub(super) const BUFFER_BYTES: usize = 128 << 10;
/// A buffer that has grown beyond this is freed.
const SPARE_BYTES_MAX: usize = 1 << 20;

thread_local! {
    static SPARE: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// Moves the content of `buffer` into a large one, unless it is one.
pub(super) fn borrow(buffer: &mut Vec<u8>) {
    if buffer.capacity() < BUFFER_BYTES {
        let mut large = SPARE.with_borrow_mut(Vec::pop).unwrap_or_default();
        large.reserve(BUFFER_BYTES);
        large.extend_from_slice(buffer);
        *buffer = large;
    }
}

/// Hands a large buffer back to the thread, unless its content fills a good part of it.
pub(super) fn give_back(buffer: &mut Vec<u8>) {
    if buffer.capacity() < BUFFER_BYTES || buffer.len() > buffer.capacity() / 4 {
        return;
    }
    let content = buffer.clone();
    let mut large = std::mem::replace(buffer, content);
    large.clear();
    SPARE.with_borrow_mut(|spare| {
        if spare.len() < SPARE_BUFFERS_MAX && large.capacity() <= SPARE_BYTES_MAX {
            spare.push(large);
        }
    });
}
