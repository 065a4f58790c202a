//! Outbound connections: one thread per peer and lane dials, performs the handshake, and writes
//! queued messages.
//!
//! A second thread reads the reverse direction, which carries only pongs and receipts. It measures
//! the round trip, detects a closed connection at once, before the writer loses a message to it,
//! and alone decides that a connection is [dead](crate::liveness).

use std::{
    collections::VecDeque,
    io::{self, Read, Write},
    net::Shutdown,
    sync::{
        Arc,
        atomic::Ordering::{Relaxed, SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

use quorate_node::Admission;
use quorate_raft::{Mono, NodeId};
use tracing::{debug, info, warn};

use crate::{
    Lane, LinkLiveness, PeerEvent,
    address::{Security, connect, host_of, place},
    frame::Receiver,
    handshake::{HANDSHAKE_BYTES_MAX, HandshakeResult, Hello, PROTOCOL_VERSION, Welcome},
    http,
    outgoing::Outgoing,
    peer_connection::Waiting,
    queue::Taken,
    refusals::Unauthentic,
    scheme::{check_scheme, dial_by_scheme, is_hang_up},
    shared::{Peer, Shared},
    slow_link::{NO_COMPRESSION_PONG, SlowLink},
    stats::Counters,
    stream::PeerStream,
    wire::{self, Body},
};

/// The maximum number of distinct dial errors that are logged as warnings until the peer is reached
/// again.
const REASONS_TOLD_MAX: usize = 8;

/// The reason that a dial failed.
#[derive(Debug, thiserror::Error)]
enum DialError {
    #[error("connect")]
    Connect(#[source] io::Error),
    #[error("TLS handshake")]
    Tls(#[source] io::Error),
    #[error("authenticate the peer")]
    Unauthentic(#[source] Unauthentic),
    #[error("peer handshake")]
    Introduce(#[source] io::Error),
    #[error("invalid handshake reply: {0}")]
    Answer(String),
    #[error(
        "refused ({verdict}): the peer is member {from:x} of cluster {cluster_id:x}, protocol {version}"
    )]
    Refused { verdict: HandshakeResult, from: u64, cluster_id: u64, version: u16 },
    #[error("the address belongs to member {0:x}")]
    WrongTarget(u64),
    #[error("the peer's data directory {0:x} is not the one recorded for this member id")]
    OtherDirectory(u64),
    #[error("this member can't persist its peers' identities")]
    Unavailable,
}

impl DialError {
    /// Whether the address has no listener.
    fn is_refusal(&self) -> bool {
        let nobody = [io::ErrorKind::ConnectionRefused, io::ErrorKind::NotFound];
        matches!(self, Self::Connect(error) if nobody.contains(&error.kind()))
    }

    /// Whether the peer may speak TLS where this attempt did not, or the reverse.
    fn is_other_way(&self, tried: Security) -> bool {
        match tried {
            Security::Tls => matches!(self, Self::Tls(error) if is_hang_up(error)),
            Security::Plain => matches!(self, Self::Introduce(_)),
        }
    }

    /// The event to report if the peer says that this member is removed or has the wrong directory.
    fn event(&self) -> Option<PeerEvent> {
        let Self::Refused { verdict, .. } = self else { return None };
        let removed = (*verdict == HandshakeResult::Removed).then_some(PeerEvent::Removed);
        let is_other = *verdict == HandshakeResult::OtherDirectory;
        removed.or(is_other.then_some(PeerEvent::KnowsOtherDirectory))
    }
}

/// Keeps one lane to a peer connected until the transport stops or the peer is removed.
pub(crate) fn keep(shared: &Arc<Shared>, node: NodeId, peer: &Arc<Peer>, lane: Lane) {
    let limits = &shared.config.limits;
    let queue = &peer.connection(lane).queue;
    let mut wait = limits.redial_wait_min;
    let mut told = Vec::new();
    while !shared.stopping.load(SeqCst) && !peer.is_retired() {
        match dial(shared, node, peer, lane) {
            Ok((stream, receiver)) => {
                peer.note_dialled();
                told.clear();
                let begun = Instant::now();
                serve(shared, node, peer, lane, &stream, receiver);
                // Back off after a short-lived connection: two processes with one identity evict
                // each other's connections.
                if begun.elapsed() >= limits.redial_wait_max {
                    wait = limits.redial_wait_min;
                    // Redial at once, to learn quickly whether the peer's process has ended.
                    continue;
                }
            }
            Err(error) => {
                peer.note_failed_dial(error.is_refusal());
                if peer.has_just_gone() {
                    shared.tell(node, PeerEvent::Gone);
                }
                if let Some(event) = error.event() {
                    shared.tell(node, event);
                }
                complain(&error, node, &peer.address(), lane, &mut told);
            }
        }
        queue.pause(wait);
        wait = (wait * 2).min(limits.redial_wait_max);
    }
}

/// Warns once per reason each time a peer is lost. Repeats are logged at debug level.
fn complain(error: &DialError, node: NodeId, address: &str, lane: Lane, told: &mut Vec<String>) {
    let cause = std::error::Error::source(error).map_or_default(ToString::to_string);
    let reason = format!("{error}: {cause}");
    if told.contains(&reason) || told.len() >= REASONS_TOLD_MAX {
        debug!(peer = %format_args!("{:x}", node.0), address, %lane, %error, cause, "no connection to peer");
    } else {
        told.push(reason);
        warn!(peer = %format_args!("{:x}", node.0), address, %lane, %error, cause, "no connection to peer");
    }
}

fn dial(
    shared: &Shared,
    node: NodeId,
    peer: &Peer,
    lane: Lane,
) -> Result<(PeerStream, Receiver), DialError> {
    let address = peer.address();
    let has_tls = shared.config.tls.is_some();
    let attempt = |security| dial_with(shared, node, &address, lane, security);
    dial_by_scheme(&address, has_tls, shared.security, attempt, DialError::is_other_way)
}

fn dial_with(
    shared: &Shared,
    node: NodeId,
    address: &str,
    lane: Lane,
    security: Security,
) -> Result<(PeerStream, Receiver), DialError> {
    let limits = &shared.config.limits;
    let socket = connect(address, limits.handshake_wait).map_err(DialError::Connect)?;
    let tls = security.apply(shared.config.tls.as_deref());
    check_scheme(address, tls.is_some()).map_err(DialError::Tls)?;
    let stream = PeerStream::dial(socket, host_of(address), tls, limits.handshake_wait)
        .map_err(DialError::Tls)?;
    shared
        .authenticate(&stream, Some(node))
        .inspect_err(|refusal| shared.count_refusal(refusal.kind, Some(node)))
        .map_err(DialError::Unauthentic)?;
    let mut receiver = Receiver::new(HANDSHAKE_BYTES_MAX).taking_http(limits.speaks_http);
    let socket = stream.socket();
    socket.set_write_timeout(Some(limits.write_wait_max)).map_err(DialError::Introduce)?;
    let hello = Hello {
        version: PROTOCOL_VERSION,
        cluster_id: shared.config.cluster_id,
        from: shared.config.me,
        peer_info: shared.peer_info_for(node),
        to: node,
        lane,
        address: place(&shared.address.read()).to_owned(),
    };
    let introduced = if limits.speaks_http {
        (&stream).write_all(&http::request("Hello", &hello))
    } else {
        wire::write_plain(&mut &stream, &hello.encode())
    };
    introduced.map_err(DialError::Introduce)?;
    let welcome = welcomed(&stream, &mut receiver, limits.handshake_wait)?;
    if welcome.verdict == HandshakeResult::UnknownSender
        && let Some(body) = shared.evidence.get().and_then(|hooks| (hooks.give)(node))
    {
        // The next dial tries again.
        let _ = crate::evidence::send(&stream, body, limits.speaks_http);
    }
    check(shared, node, &welcome)?;
    socket.set_read_timeout(Some(limits.idle_wait_max)).map_err(DialError::Introduce)?;
    // On a thin link, full buffers can block a write for long while the peer is receiving.
    socket.set_write_timeout(None).map_err(DialError::Introduce)?;
    receiver.limit(limits.frame_bytes_max);
    Ok((stream, receiver))
}

fn welcomed(
    stream: &PeerStream,
    receiver: &mut Receiver,
    patience: Duration,
) -> Result<Welcome, DialError> {
    let frame =
        wire::read_frame_within(stream, receiver, patience).map_err(DialError::Introduce)?;
    Welcome::decode(&frame).map_err(|error| DialError::Answer(error.to_string()))
}

/// Checks that both sides accept the connection.
fn check(shared: &Shared, node: NodeId, welcome: &Welcome) -> Result<(), DialError> {
    let Welcome { verdict, version, cluster_id, from, peer_info } = *welcome;
    let is_member = from == node && cluster_id == shared.config.cluster_id;
    let is_members_word = matches!(
        verdict,
        HandshakeResult::Accepted | HandshakeResult::OtherDirectory | HandshakeResult::Removed
    );
    if !is_member && is_members_word {
        // A verdict from another node at that address must not be trusted.
        Err(DialError::WrongTarget(from.0))
    } else if verdict != HandshakeResult::Accepted {
        Err(DialError::Refused { verdict, from: from.0, cluster_id, version })
    } else {
        match shared.admits(node, peer_info) {
            Admission::Admitted => Ok(()),
            Admission::OtherDirectory => Err(DialError::OtherDirectory(peer_info.directory.0)),
            Admission::Unavailable => Err(DialError::Unavailable),
        }
    }
}

/// Uses a connection until it breaks or the transport stops.
fn serve(
    shared: &Arc<Shared>,
    node: NodeId,
    peer: &Arc<Peer>,
    lane: Lane,
    stream: &PeerStream,
    receiver: Receiver,
) {
    let Some(_registration) = shared.register(stream.socket()) else { return };
    let connection = peer.connection(lane);
    let queue = &connection.queue;
    connection.connect(stream.clone());
    queue.open();
    if peer.is_retired() {
        queue.close();
    }
    let Ok(watcher) = watch(shared, peer, lane, stream, receiver) else {
        queue.close();
        connection.writer().stream = None;
        return;
    };
    *peer.counters.key_exchange.lock() = stream.key_exchange();
    *peer.counters.certificate.lock() = stream.certificate();
    peer.counters.lanes_open.fetch_add(1, Relaxed);
    Counters::add(&peer.counters.connects, 1);
    info!(peer = %format_args!("{:x}", node.0), address = peer.address(), %lane, "connected to peer");
    shared.tell(node, PeerEvent::Connected(lane));
    let outcome = write_queued(shared, node, peer, lane, stream);
    Counters::add(&peer.counters.send_failures, queue.close());
    connection.writer().stream = None;
    peer.counters.lanes_open.fetch_sub(1, Relaxed);
    // The peer may have closed it already; then there is nothing left to shut down.
    let _ = stream.socket().shutdown(Shutdown::Both);
    let _ = watcher.join();
    if !shared.stopping.load(SeqCst) {
        let closed = || "the peer closed it".to_owned();
        let error = outcome.err().map_or_else(closed, |error| error.to_string());
        warn!(peer = %format_args!("{:x}", node.0), address = peer.address(), %lane, error, "lost connection to peer");
        shared.tell(node, PeerEvent::Disconnected(lane));
    }
}

/// Spawns the thread that reads pongs from an outbound connection.
fn watch(
    shared: &Arc<Shared>,
    peer: &Arc<Peer>,
    lane: Lane,
    stream: &PeerStream,
    receiver: Receiver,
) -> io::Result<thread::JoinHandle<()>> {
    let stream = stream.clone();
    let shared = Arc::clone(shared);
    let peer = Arc::clone(peer);
    thread::Builder::new().name("peer-pongs".to_owned()).spawn(move || {
        if let Err(error) = read_pongs(&shared, &peer, lane, &stream, receiver) {
            debug!(address = peer.address(), %lane, %error, "peer closed its side");
        }
        let connection = peer.connection(lane);
        *connection.liveness.lock() = None;
        connection.queue.close();
        // This ends a write that is blocked. The socket may be shut down already.
        let _ = stream.socket().shutdown(Shutdown::Both);
    })
}

fn read_pongs(
    shared: &Shared,
    peer: &Peer,
    lane: Lane,
    mut stream: impl Read,
    mut receiver: Receiver,
) -> io::Result<()> {
    let mut link = SlowLink::default();
    let slow = shared.config.limits.compressed_round_trip_min;
    let connection = peer.connection(lane);
    let mut now = Mono(shared.now_ns());
    let mut liveness = LinkLiveness::new(now, shared.config.limits.idle_wait_max);
    while !liveness.is_dead(now) {
        *connection.liveness.lock() = Some(liveness);
        // The socket's timeout ends this read when the connection would be dead.
        wire::read_some(&mut stream, &mut receiver)?;
        now = Mono(shared.now_ns());
        liveness.note_receipt(now);
        while let Some(frame) = receiver.next_frame().map_err(io::Error::other)? {
            let body = wire::decode(&frame).map_err(io::Error::other)?;
            let Body::Pong(sent_ns) = body else { continue };
            liveness.note_pong(now, Mono(sent_ns));
            let round_trip_ns = now.since(Mono(sent_ns));
            let is_slow = link.note(Duration::from_nanos(round_trip_ns), slow);
            connection.is_slow.store(is_slow, Relaxed);
            if lane == Lane::Urgent && sent_ns != NO_COMPRESSION_PONG {
                peer.counters.round_trips.lock().note(round_trip_ns);
            }
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

/// Writes queued messages in batches until the queue is closed or the stream breaks.
fn write_queued(
    shared: &Shared,
    node: NodeId,
    peer: &Peer,
    lane: Lane,
    mut stream: &PeerStream,
) -> io::Result<()> {
    let limits = &shared.config.limits;
    let connection = peer.connection(lane);
    let mut batch = VecDeque::new();
    let mut pinged: Option<Instant> = None;
    loop {
        let since = pinged.map_or(limits.ping_interval, |at| at.elapsed());
        connection.queue.wait(limits.ping_interval.saturating_sub(since));
        let is_ping_due = pinged.is_none_or(|at| at.elapsed() >= limits.ping_interval);
        if is_ping_due {
            shared.check_not_revoked(stream, node)?;
        }
        let mut writer = connection.writer();
        if connection.queue.take(&mut batch) == Taken::Closed {
            return Ok(());
        }
        if let Some(Waiting::Rest(_)) = batch.front()
            && let Some(Waiting::Rest(rest)) = batch.pop_front()
        {
            stream.socket().as_ref().write_all(&rest)?;
        }
        let outgoing = &mut writer.outgoing;
        outgoing.skips_compression = !connection.is_slow.load(Relaxed);
        let count = batch.len();
        encode_all(node, peer, &mut batch, outgoing);
        if is_ping_due {
            wire::encode(&Body::Ping(shared.now_ns()), outgoing).map_err(wire::too_large)?;
            pinged = Some(Instant::now());
        }
        Counters::add(&peer.counters.sent_bytes, outgoing.bytes());
        Counters::add(&peer.counters.saved_bytes, outgoing.take_saved_bytes());
        Counters::add(&peer.counters.sent_messages, count);
        outgoing.write_to(&mut stream).inspect_err(|_| {
            Counters::add(&peer.counters.send_failures, count);
        })?;
    }
}

fn encode_all(node: NodeId, peer: &Peer, batch: &mut VecDeque<Waiting>, outgoing: &mut Outgoing) {
    for waiting in batch.drain(..) {
        // A partly written frame is always first, and was handled above.
        let Waiting::Message(message) = waiting else { continue };
        if let Err(bytes) = wire::encode(&message, outgoing) {
            Counters::add(&peer.counters.send_failures, 1);
            warn!(peer = %format_args!("{:x}", node.0), bytes, "a message is over the frame limit and is dropped");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_so_many_reasons_are_told_and_each_once() {
        let mut told = Vec::new();
        for reason in 0..40 {
            complain(&DialError::WrongTarget(reason / 2), NodeId(2), "b:1", Lane::Bulk, &mut told);
        }
        told.dedup();
        assert_eq!(told.len(), REASONS_TOLD_MAX);
    }
}
