//! Inbound connections: one accept thread per listener, and one reader thread per connection.
//!
//! A connection is untrusted until its handshake completes. Until then it costs one thread, a
//! kilobyte and at most [`handshake_wait`](crate::Limits::handshake_wait), and there are at most
//! [`unauthenticated_max`](crate::Limits::unauthenticated_max) such connections. A known peer has
//! one connection per lane.

use std::{
    io::{self, Write},
    net::{Shutdown, SocketAddr},
    sync::{Arc, atomic::Ordering::SeqCst},
    thread,
};

use quorate_node::{DirectoryId, PeerInfo};
use quorate_raft::NodeId;
use socket2::Socket;
use tracing::warn;

use crate::{
    Config, Damaged, Lane, PeerEvent, ROSTER_BYTES_MAX,
    address::{PeerListener, Security, place, remote, socket_path},
    frame::Receiver,
    handshake::{
        CallerStanding, HANDSHAKE_BYTES_MAX, HandshakeError, HandshakeResult, Hello,
        PROTOCOL_VERSION, Welcome, judge,
    },
    http, joined_stores,
    reader::Reader,
    refusals,
    shared::{Peer, Shared},
    stream::PeerStream,
    wire,
};

/// Accepts connections until the transport stops.
pub(crate) fn listen(shared: &Arc<Shared>, listener: &PeerListener) {
    loop {
        let accepted = listener.socket.accept();
        if shared.stopping.load(SeqCst) {
            return;
        }
        match accepted {
            Ok((stream, _)) => take(shared, stream, listener.security),
            Err(error) => {
                warn!(%error, "could not accept a peer connection");
                shared.pause();
            }
        }
    }
}

fn take(shared: &Arc<Shared>, stream: Socket, security: Security) {
    let stream = Arc::new(stream);
    let kept = Arc::clone(&stream);
    let number = shared.unauthenticated.admit(kept, shared.config.limits.unauthenticated_max);
    let reader = Arc::clone(shared);
    let spawned = thread::Builder::new().name("peer-reader".to_owned()).spawn(move || {
        serve(&reader, &stream, number, security);
        reader.unauthenticated.dismiss(number);
    });
    match spawned {
        Ok(handle) => shared.adopt(handle),
        Err(error) => {
            shared.unauthenticated.dismiss(number);
            warn!(%error, "could not start a thread for a peer connection");
        }
    }
}

/// Runs the handshake of one connection, and then reads it.
fn serve(shared: &Shared, socket: &Arc<Socket>, number: u64, security: Security) {
    let Some(_registration) = shared.register(socket) else { return };
    let address = remote(socket).ok().flatten();
    let mut receiver =
        Receiver::new(HANDSHAKE_BYTES_MAX).taking_http(shared.config.limits.speaks_http);
    let secured = secure(shared, socket, security).inspect_err(|error| {
        if error.kind() == io::ErrorKind::Other {
            shared.count_refusal("tls", None);
        }
    });
    let introduced = secured.and_then(|stream| {
        let introduced = introduce(shared, &stream, &mut receiver, address)?;
        Ok(introduced.map(|(hello, peer)| (stream, hello, peer)))
    });
    match introduced {
        Ok(Some((stream, hello, peer))) => {
            // Otherwise it has just been evicted to make room for another connection.
            if let Some(kept) = shared.unauthenticated.dismiss(number) {
                peer.take_in(hello.lane, number, kept);
                if hello.lane == Lane::Urgent {
                    peer.counters.arrivals.lock().resume(shared.now_ns());
                }
                return Reader::new(shared, stream, receiver, &hello, peer, number, address)
                    .run(shared);
            }
        }
        Ok(None) => {}
        Err(error) => {
            if let Some(more) = shared.may_log_unauthenticated() {
                warn!(remote = address.map(tracing::field::display), %error, more, "rejected connection on peer endpoint");
            }
        }
    }
    let _ = socket.shutdown(Shutdown::Both);
}

fn secure(shared: &Shared, socket: &Arc<Socket>, security: Security) -> io::Result<PeerStream> {
    if remote(socket)?.is_some() {
        socket.set_tcp_nodelay(true)?;
    }
    let Config { tls, limits, .. } = &shared.config;
    PeerStream::accept(Arc::clone(socket), security.apply(tls.as_deref()), limits.handshake_wait)
}

fn introduce(
    shared: &Shared,
    mut stream: &PeerStream,
    receiver: &mut Receiver,
    address: Option<SocketAddr>,
) -> io::Result<Option<(Hello, Arc<Peer>)>> {
    let limits = &shared.config.limits;
    stream.socket().set_write_timeout(Some(limits.handshake_wait))?;
    let frame = wire::read_frame_within(stream, receiver, limits.handshake_wait)?;
    let Config { me, cluster_id, .. } = shared.config;
    let hello = Hello::decode(&frame);
    let caller = hello.as_ref().map_or(NodeId(0), |hello| hello.from);
    let welcome = |verdict| {
        let version = PROTOCOL_VERSION;
        let peer_info = peer_info_for(verdict, shared.peer_info_for(caller));
        Welcome { version, cluster_id, from: me, peer_info, verdict }
    };
    let is_http = receiver.is_http();
    let answer = |mut stream: &PeerStream, verdict| {
        if is_http {
            let is_good = verdict == HandshakeResult::Accepted;
            return stream.write_all(&http::answer(is_good, &welcome(verdict)));
        }
        wire::write_plain(&mut stream, &welcome(verdict).encode())
    };
    let hello = match hello {
        Ok(hello) => hello,
        Err(error) => {
            if let HandshakeError::Version { from, .. } = error {
                shared.count_refusal("wrong_version", Some(NodeId(from)));
                answer(stream, HandshakeResult::WrongVersion)?;
            } else if is_http {
                // An HTTP client is probing the port.
                answer(stream, HandshakeResult::UnknownSender)?;
            } else {
                shared.count_refusal("malformed_handshake", None);
            }
            return Err(io::Error::other(error));
        }
    };
    // An inquirer or a removed member only gets a reply, so its id is not checked: its name may now
    // be its successor's.
    let only_asks = hello.is_question() || hello == Hello::store_question();
    let speaks = !only_asks && !shared.removed.read().contains(&hello.from);
    if let Err(refusal) = shared.authenticate(stream, speaks.then_some(hello.from)) {
        shared.count_refusal(refusal.kind, Some(hello.from));
        answer(stream, HandshakeResult::WrongCertificate)?;
        return Err(io::Error::other(refusal));
    }
    if let Some(roster) = shared.roster.get().filter(|_| !is_http && hello.is_question()) {
        // A caller that uses the id of a connected member has only a copy of that member's
        // directory.
        let lives = |it: &Damaged| shared.peer(it.member).is_some_and(|peer| peer.is_connected());
        let is_its_own = |it: &Damaged| shared.authenticate(stream, Some(it.member)).is_ok();
        let damaged = hello
            .damaged()
            .filter(|it| it.cluster_id == cluster_id && !lives(it) && is_its_own(it));
        answer(stream, HandshakeResult::Told)?;
        wire::write_limited(&mut stream, &roster(damaged), ROSTER_BYTES_MAX)?;
        return Ok(None);
    }
    if shared.store_answers.get().is_some() && !is_http && hello == Hello::store_question() {
        answer(stream, HandshakeResult::Told)?;
        return joined_stores::answer(shared, stream, receiver).map(|()| None);
    }
    let peer = shared.peer(hello.from);
    let standing = match &peer {
        Some(_) => CallerStanding::Member,
        None if shared.removed.read().contains(&hello.from) => CallerStanding::Removed,
        None => CallerStanding::Unknown,
    };
    let admits = |node, peer_info| shared.admits(node, peer_info);
    let verdict = judge(&hello, me, cluster_id, standing, admits);
    answer(stream, verdict)?;
    let is_possible =
        [HandshakeResult::UnknownSender, HandshakeResult::Accepted].contains(&verdict);
    let is_known = peer.as_ref().is_some_and(|peer| place(&peer.address()) == hello.address);
    if is_possible && !is_known && !hello.address.is_empty() {
        shared.tell(hello.from, PeerEvent::FoundAt(caller_address(stream, &hello)));
    }
    let Some(peer) = peer.filter(|_| verdict == HandshakeResult::Accepted) else {
        shared.count_refusal(refusals::kind(verdict), Some(hello.from));
        if let Some(watcher) = shared.refusal_watcher.get() {
            watcher(&hello);
        }
        // A peer that was offline may still be dialling the removed member that had this address.
        let is_late = shared.removed.read().contains(&hello.to);
        if let Some(more) = shared.may_log_unauthenticated().filter(|_| !is_late) {
            refused(&hello, me, cluster_id, verdict, address, more);
        }
        if verdict == HandshakeResult::UnknownSender
            && let Some(hooks) = shared.evidence.get()
            && let Some(body) = crate::evidence::receive(stream, receiver, limits.handshake_wait)
        {
            (hooks.take)(hello.from, &body, &caller_address(stream, &hello));
        }
        return Ok(None);
    };
    stream.socket().set_write_timeout(Some(limits.write_wait_max))?;
    stream.socket().set_read_timeout(Some(limits.idle_wait_max))?;
    receiver.limit(limits.frame_bytes_max);
    peer.kick();
    Ok(Some((hello, peer)))
}

/// The address at which the caller says that it listens; empty if it does not say. A handshake
/// carries no scheme, and a peer that dialled with TLS is not dialled back in plain text.
fn caller_address(stream: &PeerStream, hello: &Hello) -> String {
    let is_tcp = !hello.address.is_empty() && socket_path(&hello.address).is_none();
    let scheme = if is_tcp && stream.key_exchange().is_some() { "https://" } else { "" };
    format!("{scheme}{}", hello.address)
}

/// The peer info to send with `verdict`. A refused caller gets none, since it could use it to
/// impersonate this member.
fn peer_info_for(verdict: HandshakeResult, peer_info: PeerInfo) -> PeerInfo {
    match verdict {
        HandshakeResult::Accepted => peer_info,
        HandshakeResult::WrongCluster
        | HandshakeResult::WrongTarget
        | HandshakeResult::UnknownSender
        | HandshakeResult::WrongVersion
        | HandshakeResult::OtherDirectory
        | HandshakeResult::Unavailable
        | HandshakeResult::Removed
        | HandshakeResult::WrongCertificate
        | HandshakeResult::Told => PeerInfo { directory: DirectoryId(0), command_version: 0 },
    }
}

fn refused(
    hello: &Hello,
    me: NodeId,
    cluster_id: u64,
    verdict: HandshakeResult,
    address: Option<SocketAddr>,
    more: u64,
) {
    warn!(
        remote = address.map(tracing::field::display),
        %verdict,
        remote_cluster_id = %format_args!("{:x}", hello.cluster_id),
        local_cluster_id = %format_args!("{cluster_id:x}"),
        remote_id = %format_args!("{:x}", hello.from.0),
        remote_target = %format_args!("{:x}", hello.to.0),
        local_id = %format_args!("{:x}", me.0),
        more,
        remote_directory = %format_args!("{:x}", hello.peer_info.directory.0),
        "peer connection refused"
    );
}
