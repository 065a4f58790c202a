//! One lane to one peer: its queue and its connection.
//!
//! The sending thread writes a message itself if the queue is empty and the socket accepts it at
//! once. Waking a thread for each message would cost more than the system call, and add a
//! scheduling delay. The writer thread sends what the socket does not accept, and what is queued
//! meanwhile.
//!
//! Invariant: only the holder of the writer lock dequeues or writes. So when the lock is free and
//! the queue is empty, all earlier bytes have reached the socket, and order is preserved.

use std::{
    io,
    net::Shutdown,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_node::PeerMessage;
use quorate_raft::GroupId;

use crate::{
    Limits, LinkLiveness, SendError,
    dictionary::Learner,
    outgoing::Outgoing,
    queue::Queue,
    stats::Counters,
    stream::PeerStream,
    wire::{self, Body},
};

/// Larger messages are left to the writer thread, since encoding and sending them is slow.
const AT_ONCE_BYTES_MAX: usize = 64 << 10;

/// An item in the writer's queue.
#[derive(Debug)]
pub(crate) enum Waiting {
    /// A message or a packet.
    Message(Body),
    /// The unwritten rest of partly written frames, ready for the socket.
    Rest(Bytes),
}

/// The state behind the writer lock.
#[derive(Debug)]
pub(crate) struct Writer {
    /// Set while connected.
    pub(crate) stream: Option<PeerStream>,
    /// Empty when the writer is free.
    pub(crate) outgoing: Outgoing,
}

/// One lane to one peer.
#[derive(Debug)]
pub(crate) struct PeerConnection {
    pub(crate) queue: Queue<Waiting>,
    writer: Mutex<Writer>,
    /// Set by the pong reader, and read by the writer before it encodes.
    pub(crate) is_slow: AtomicBool,
    /// The pong reader's view of the connection; `None` while there is none.
    pub(crate) liveness: Mutex<Option<LinkLiveness>>,
}

impl PeerConnection {
    /// A lane that is not connected yet.
    pub(crate) fn new(limits: &Limits, learner: Option<&Arc<Learner>>) -> Self {
        let outgoing = Outgoing::new(limits.frame_bytes_max);
        let outgoing = if limits.speaks_http {
            outgoing.asking_over_http()
        } else {
            outgoing.compressing(limits.compressed_bytes_min)
        };
        let outgoing = match learner {
            Some(learner) => outgoing.learning(Arc::clone(learner)),
            None => outgoing,
        };
        Self {
            queue: Queue::new(limits.queue_messages_max, limits.queue_bytes_max),
            writer: Mutex::new(Writer { stream: None, outgoing }),
            is_slow: limits.compressed_round_trip_min.is_zero().into(),
            liveness: Mutex::default(),
        }
    }

    /// Attaches an established connection.
    pub(crate) fn connect(&self, stream: PeerStream) {
        let mut writer = self.writer.lock();
        writer.stream = Some(stream);
        writer.outgoing.begin_stream();
    }

    /// Takes the writer lock.
    pub(crate) fn writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock()
    }

    /// Writes or queues a message of about `bytes`; never blocks.
    pub(crate) fn send(
        &self,
        message: Body,
        bytes: usize,
        counters: &Counters,
    ) -> Result<(), SendError> {
        if bytes <= AT_ONCE_BYTES_MAX
            && let Some(mut writer) = self.writer.try_lock()
            && self.queue.is_idle()
        {
            return self.write(&mut writer, [message], counters);
        }
        self.queue.put(Waiting::Message(message), bytes)
    }

    /// Like `send`, for several messages with their estimated sizes; small ones share one system
    /// call. Returns the groups of those that could not be sent.
    pub(crate) fn send_all(
        &self,
        messages: Vec<(usize, PeerMessage)>,
        counters: &Counters,
    ) -> Vec<GroupId> {
        let groups: Vec<_> = messages.iter().filter_map(|(_, message)| message.group()).collect();
        let bytes: usize = messages.iter().map(|(bytes, _)| *bytes).sum();
        if bytes <= AT_ONCE_BYTES_MAX
            && let Some(mut writer) = self.writer.try_lock()
            && self.queue.is_idle()
        {
            let messages = messages.into_iter().map(|(_, message)| Body::Message(message));
            return self.write(&mut writer, messages, counters).map_or(groups, |()| Vec::new());
        }
        let refused = messages.into_iter().filter_map(|(bytes, message)| {
            let group = message.group();
            self.queue.put(Waiting::Message(Body::Message(message)), bytes).err().and(group)
        });
        refused.collect()
    }

    fn write(
        &self,
        writer: &mut Writer,
        messages: impl IntoIterator<Item = Body>,
        counters: &Counters,
    ) -> Result<(), SendError> {
        let Writer { stream, outgoing } = writer;
        let Some(stream) = stream else { return Err(SendError::Disconnected) };
        outgoing.skips_compression = !self.is_slow.load(Relaxed);
        let mut count = 0;
        let mut encoded = Ok(());
        for message in messages {
            match wire::encode(&message, outgoing) {
                Ok(()) => count += 1,
                Err(bytes) => encoded = Err(SendError::TooLarge(bytes)),
            }
        }
        if count == 0 {
            return encoded;
        }
        Counters::add(&counters.sent_bytes, outgoing.bytes());
        Counters::add(&counters.saved_bytes, outgoing.take_saved_bytes());
        Counters::add(&counters.sent_messages, count);
        match outgoing.write_now(stream) {
            Ok(rest) if rest.is_empty() => encoded,
            Ok(rest) => {
                self.queue.put_first(Waiting::Rest(rest));
                encoded
            }
            Err(error) => Err(self.give_up(stream, &error)),
        }
    }

    /// Closes a broken connection, so that its writer and reader threads end and report it.
    fn give_up(&self, stream: &PeerStream, error: &io::Error) -> SendError {
        tracing::debug!(%error, "a peer connection broke during a write");
        self.queue.close();
        // It may be shut already.
        let _ = stream.socket().shutdown(Shutdown::Both);
        SendError::Disconnected
    }
}
