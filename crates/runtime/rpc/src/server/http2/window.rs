//! The server's side of a flow-control window for a client's data.
//!
//! Source: RFC 9113, 5.2 and 6.9.

/// The flow-control window of one call.
pub(super) const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The flow-control window of a connection. It is given back as data arrives, so that calls which do
/// not read hold up no others. The memory budget bounds the sum of their unread data.
pub(super) const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;

/// Each byte of the window is open, unread or released.
#[derive(Debug)]
pub(super) struct ReceiveWindow {
    /// The bytes that the client may send.
    open: usize,
    /// The bytes that were read or discarded since the last update.
    released: usize,
}

impl ReceiveWindow {
    pub(super) fn new(bytes: u32) -> Self {
        Self { open: bytes as usize, released: 0 }
    }

    /// Counts data that has arrived. `None` if the client was not allowed to send it.
    pub(super) fn receive(&mut self, bytes: usize) -> Option<()> {
        self.open = self.open.checked_sub(bytes)?;
        Some(())
    }

    /// Counts data as read, and returns the increment to send, if an update is due. The threshold
    /// falls with the open part, since a handler may leave the rest unread for ever.
    pub(super) fn release(&mut self, bytes: usize) -> Option<u32> {
        self.released += bytes;
        if self.released == 0 || self.released < self.open / 2 {
            return None;
        }
        self.open += self.released;
        u32::try_from(std::mem::take(&mut self.released)).ok()
    }
}
