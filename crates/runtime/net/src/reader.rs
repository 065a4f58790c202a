//! Reads a peer's inbound connection after its handshake, and decides when its thread may block.
//!
//! Each connection has a thread, which decodes frames and delivers their messages to the Raft
//! loop's queue. In "One write" in `ARCHITECTURE.md`, it brings a follower the entries (step 5),
//! and the leader the acknowledgements that commit them (step 6).
//!
//! A thread that has delivered everything that arrived is *lent* to the transport's user, which may
//! write the log or apply entries on it. That saves a wake-up, but can block on the disk. An unread
//! connection would then hold up all later messages of that peer, and healthy members could time
//! out and begin an election.
//!
//! So a lent thread leaves its [`Reader`] in a shared list. If it stays away for too long,
//! [`relieve`] starts a new thread that takes the reader from there, and the old one ends when it
//! returns. Only the thread that holds a reader reads or delivers, so messages keep their order.

use std::{
    io,
    net::{Shutdown, SocketAddr},
    sync::{Arc, atomic::Ordering::SeqCst},
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_raft::{Mono, NodeId};
use tracing::{debug, warn};

use crate::{
    Lane, PeerEvent, ReceiptTimer,
    dictionary::Unpacker,
    frame::Receiver,
    handshake::{HANDSHAKE_BYTES_MAX, Hello},
    http, is_store_node,
    outgoing::Outgoing,
    shared::{Peer, Shared},
    slow_link::NO_COMPRESSION_PONG,
    stats::Counters,
    stream::PeerStream,
    wire::{self, Body},
};

/// The state of one inbound connection.
pub(crate) struct Reader {
    stream: PeerStream,
    receiver: Receiver,
    unpacker: Unpacker,
    /// The pongs and HTTP responses that are due.
    answers: Outgoing,
    from: NodeId,
    lane: Lane,
    peer: Arc<Peer>,
    /// The connection's number in this transport.
    number: u64,
    address: Option<SocketAddr>,
    /// When the peer's certificate was last checked.
    checked_at: Mono,
    receipts: ReceiptTimer,
    /// The last read calls for a receipt, unless it has brought a ping.
    owes_receipt: bool,
}

/// The readers whose threads are lent, each with the time when that began. A connection has at most
/// one reader here.
#[derive(Default)]
pub(crate) struct LentReaders(Mutex<Vec<(Instant, Box<Reader>)>>);

impl LentReaders {
    /// Removes the reader of connection `number`. The returning thread and its replacement race for
    /// it, and the one that gets `None` ends.
    fn take(&self, number: u64) -> Option<Box<Reader>> {
        let mut lent = self.0.lock();
        let place = lent.iter().position(|(_, reader)| reader.number == number)?;
        Some(lent.swap_remove(place).1)
    }
}

/// Starts a replacement for each thread that has been lent for `patience` or longer. The Raft
/// loop's fallback thread calls this periodically.
pub(crate) fn relieve(shared: &Arc<Shared>, patience: Duration) {
    let lent = shared.lent_readers.0.lock();
    let late = lent.iter().filter(|(since, _)| since.elapsed() >= patience);
    let numbers: Vec<u64> = late.map(|(_, reader)| reader.number).collect();
    drop(lent);
    for number in numbers {
        let relief = move |shared: &Arc<Shared>| {
            let Some(reader) = shared.lent_readers.take(number) else { return };
            // The old thread's registration ends with that thread. Without a new one, stopping the
            // transport would not interrupt this thread's read.
            if let Some(_registration) = shared.register(reader.stream.socket()) {
                reader.run(shared);
            }
        };
        if let Err(error) = shared.spawn("peer-reader", relief) {
            // The reader stays in the list, for its own thread or the next call.
            warn!(%error, "could not start a thread for a peer connection");
        }
    }
}

impl Reader {
    pub(crate) fn new(
        shared: &Shared,
        stream: PeerStream,
        receiver: Receiver,
        hello: &Hello,
        peer: Arc<Peer>,
        number: u64,
        address: Option<SocketAddr>,
    ) -> Box<Self> {
        let answers = Outgoing::new(HANDSHAKE_BYTES_MAX);
        let now = Mono(shared.now_ns());
        Box::new(Self {
            answers: if receiver.is_http() { answers.answering_over_http() } else { answers },
            stream,
            receiver,
            unpacker: Unpacker::default(),
            from: hello.from,
            lane: hello.lane,
            peer,
            number,
            address,
            checked_at: now,
            receipts: ReceiptTimer::new(now, shared.config.limits.ping_interval),
            owes_receipt: false,
        })
    }

    /// Reads until the connection breaks, misbehaves or falls silent, the transport stops, or
    /// another thread takes over.
    pub(crate) fn run(mut self: Box<Self>, shared: &Shared) {
        loop {
            let is_drained = match self.receive(shared) {
                Ok(is_drained) => is_drained,
                Err(error) => return self.close(shared, &error),
            };
            let number = self.number;
            let lane = self.lane;
            let mut kept = Some(self);
            let mut delivered = Ok(());
            // The transport's user calls this. It returns the lane if the thread is lent, and so
            // may block.
            let mut deliver = || {
                delivered = kept.as_mut()?.deliver_frames(shared);
                // The thread is lent only if the connection has nothing left to do. With more input
                // under way, a write on this thread would cut the batch short, and a pong that
                // waited for the disk would make the link look slow.
                let is_idle = |reader: &mut Box<Self>| {
                    is_drained && reader.receiver.is_empty() && reader.answers.bytes() == 0
                };
                let idle = kept.take_if(|reader| delivered.is_ok() && is_idle(reader))?;
                shared.lent_readers.0.lock().push((Instant::now(), idle));
                Some(lane)
            };
            match shared.delivery.get() {
                Some(delivery) => delivery(&mut deliver),
                None => _ = deliver(),
            }
            // If the reader is gone from the list, a replacement has the connection.
            let Some(back) = kept.or_else(|| shared.lent_readers.take(number)) else { return };
            self = back;
            // Reply only after delivering what was received: the peer may be gone already.
            if let Err(error) = delivered.and_then(|()| self.send_answers()) {
                return self.close(shared, &error);
            }
        }
    }

    /// Reads from the socket once. Returns whether the read has drained it.
    fn receive(&mut self, shared: &Shared) -> io::Result<bool> {
        let room = self.receiver.room().len();
        let count = wire::read_some(&mut &self.stream, &mut self.receiver)?;
        // A connection can outlive the validity of its handshake. Without this check, a revoked
        // peer would be heard for as long as it stays connected.
        let now = Mono(shared.now_ns());
        if Duration::from_nanos(now.since(self.checked_at)) >= shared.config.limits.ping_interval {
            shared.check_not_revoked(&self.stream, self.from)?;
            self.checked_at = now;
        }
        self.owes_receipt = self.receipts.note_bytes(now);
        Counters::add(&self.peer.counters.received_bytes, count);
        Ok(count < room && !self.stream.has_buffered_input())
    }

    /// Delivers the message of each complete frame, and queues the pongs. A frame that cannot be
    /// read is an error that closes the connection; Raft recovers from the lost messages.
    fn deliver_frames(&mut self, shared: &Shared) -> io::Result<()> {
        let Self { receiver, unpacker, answers, from, lane, peer, receipts, .. } = self;
        let unreadable = |error| {
            Counters::add(&peer.counters.receive_failures, 1);
            shared.count_refusal("unreadable_frame", Some(*from));
            error
        };
        while let Some(frame) =
            receiver.next_frame().map_err(io::Error::other).map_err(unreadable)?
        {
            let body = wire::decode_next(&frame, unpacker);
            let event = match body.map_err(io::Error::other).map_err(unreadable)? {
                // A store is admitted only to exchange its own packets, and must not take part in
                // the members' Raft group.
                Body::Message(_) if is_store_node(*from) => {
                    let refusal =
                        io::Error::other("a store that is not a member sent a member's message");
                    return Err(unreadable(refusal));
                }
                Body::Message(message) => PeerEvent::Message(message),
                Body::Store(packet) => PeerEvent::Store(packet),
                Body::Ping(sent_ns) => {
                    let now = Mono(shared.now_ns());
                    receipts.note_ping(now);
                    match lane {
                        Lane::Urgent => peer.counters.arrivals.lock().note(now.0),
                        Lane::Bulk => *peer.bulk_receipts.lock() = Some(*receipts),
                    }
                    wire::encode(&Body::Pong(sent_ns), answers).map_err(wire::too_large)?;
                    if !cfg!(feature = "zstd") {
                        // This keeps the peer from sending frames that this build cannot
                        // decompress.
                        let pong = Body::Pong(NO_COMPRESSION_PONG);
                        wire::encode(&pong, answers).map_err(wire::too_large)?;
                    }
                    continue;
                }
                Body::Pong(_) => continue,
            };
            Counters::add(&peer.counters.received_messages, 1);
            shared.tell(*from, event);
            if answers.http().is_some() {
                answers.put_rest(Bytes::from_static(http::TAKEN));
            }
        }
        if self.owes_receipt { self.queue_receipt() } else { Ok(()) }
    }

    /// Tells the peer that bytes arrive, unless another answer does.
    fn queue_receipt(&mut self) -> io::Result<()> {
        if self.lane == Lane::Bulk {
            *self.peer.bulk_receipts.lock() = Some(self.receipts);
        }
        if self.answers.bytes() > 0 {
            return Ok(());
        }
        if self.answers.http().is_some() {
            self.answers.put_rest(Bytes::from_static(http::RECEIPT));
            return Ok(());
        }
        // Every release skips a ping from this side, and takes its bytes for a sign of life.
        wire::encode(&Body::Ping(0), &mut self.answers).map_err(wire::too_large)
    }

    /// Writes the pongs and HTTP responses that are due.
    fn send_answers(&mut self) -> io::Result<()> {
        self.answers.write_to(&mut &self.stream)
    }

    /// Closes the connection, and logs why. The end of the stream is normal when a peer stops; any
    /// other cause is a warning.
    fn close(&self, shared: &Shared, error: &io::Error) {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};

        let remote = self.address.map(tracing::field::display);
        let is_ordinary = [UnexpectedEof, ConnectionReset, BrokenPipe].contains(&error.kind());
        if is_ordinary || shared.stopping.load(SeqCst) {
            debug!(remote, %error, "peer connection ended");
        } else {
            warn!(remote, %error, "peer connection is closed");
        }
        self.peer.let_go(self.lane, self.number);
        // Raft need not wait for a timeout to learn that the peer's process has ended.
        if self.peer.has_just_gone() {
            shared.tell(self.from, PeerEvent::Gone);
        }
        // The socket may be shut down already.
        let _ = self.stream.socket().shutdown(Shutdown::Both);
    }
}
