//! Charges an HTTP/1.1 connection for its read buffer, which hyper grows to the largest head of a
//! request and then keeps.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::admission::{Charge, MemoryAccount};

/// The read buffer of an HTTP/1.1 connection, which must hold a request's whole head.
pub(super) const HTTP1_BUFFER_BYTES: usize = 256 * 1024;
/// A head of this size fits the buffer that every connection has.
const FREE_BYTES: usize = 32 * 1024;

/// The charge, and the bytes of the head that is arriving.
pub(super) struct HeadCharge(Mutex<(Charge, Option<usize>)>);

impl HeadCharge {
    pub(super) fn new(account: &Arc<MemoryAccount>) -> Self {
        Self(Mutex::new((account.charge(0), Some(0))))
    }

    /// Says whether the next bytes belong to a head, or to a body.
    pub(super) fn expect_head(&self, is_head: bool) {
        self.0.lock().1 = is_head.then_some(0);
    }

    /// Counts bytes that were passed to hyper.
    pub(super) fn add(&self, bytes: usize) {
        let (charge, Some(head_bytes)) = &mut *self.0.lock() else { return };
        *head_bytes = HTTP1_BUFFER_BYTES.min(*head_bytes + bytes);
        if *head_bytes > FREE_BYTES {
            // The buffer grows by doubling.
            charge.set(charge.bytes().max(2 * *head_bytes));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::MemoryBudget;

    #[test]
    fn largest_head_is_charged_and_no_body() {
        let budget = MemoryBudget::new(usize::MAX);
        let head = HeadCharge::new(&budget.open(0));
        for (is_head, bytes, charged) in [
            (true, FREE_BYTES, 0),
            (false, 1 << 20, 0),
            (true, 64 << 10, 128 << 10),
            (true, 48 << 10, 128 << 10),
            (true, 1 << 20, 512 << 10),
        ] {
            head.expect_head(is_head);
            head.add(bytes);
            assert_eq!(budget.load().used, charged);
        }
    }
}
