//! Large frames over a link that is thin, or has gone dead.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

use quorate_net::{Lane, Limits, PeerEvent};
use quorate_test_support::{PATIENCE, Wait, wait_until};

use crate::transport::{Member, ONE, TWO, bulk, limits, listener, start};

const IDLE_WAIT: Duration = Duration::from_secs(2);
const FULL_SPEED: usize = 64 << 10;

/// A relay to `far` for two connections. Towards `far` it passes `rate` bytes at a time.
fn relay(far: SocketAddr, rate: &Arc<AtomicUsize>) -> SocketAddr {
    let (near, address) = listener();
    let rate = Arc::clone(rate);
    thread::spawn(move || {
        for near in near.incoming().take(2).flatten() {
            let far = TcpStream::connect(far).unwrap();
            pump(far.try_clone().unwrap(), near.try_clone().unwrap(), Arc::new(FULL_SPEED.into()));
            pump(near, far, Arc::clone(&rate));
        }
    });
    address
}

/// Like a firewall that has dropped a connection, it passes no end of the stream on.
fn pump(mut source: TcpStream, mut sink: TcpStream, rate: Arc<AtomicUsize>) {
    thread::spawn(move || {
        let mut bytes = vec![0; FULL_SPEED];
        loop {
            let rate = rate.load(SeqCst);
            if rate < FULL_SPEED {
                // The first pause of a wait is a millisecond.
                Wait::begin().pause("the link is throttled");
            }
            if rate > 0 {
                let Ok(count @ 1..) = source.read(&mut bytes[..rate]) else { break };
                if sink.write_all(&bytes[..count]).is_err() {
                    break;
                }
            }
        }
    });
}

/// Two connected members, and the rate of the link from the first to the second.
fn linked(speaks_http: bool) -> (Member, Member, Arc<AtomicUsize>) {
    let limits = Limits {
        speaks_http,
        compressed_bytes_min: usize::MAX,
        handshake_wait: PATIENCE,
        idle_wait_max: IDLE_WAIT,
        write_wait_max: IDLE_WAIT / 8,
        ping_interval: IDLE_WAIT / 10,
        ..limits()
    };
    let rate = Arc::new(AtomicUsize::new(FULL_SPEED));
    let (first, at_first) = listener();
    let (second, at_second) = listener();
    let two = start(TWO, second, (ONE, at_first), limits.clone());
    let one = start(ONE, first, (TWO, relay(at_second, &rate)), limits);
    one.connected();
    (one, two, rate)
}

fn outlasts_the_idle_limit(speaks_http: bool, bytes: usize) {
    let (one, two, rate) = linked(speaks_http);
    rate.store(16, SeqCst);
    one.transport.send(TWO, bulk(1, bytes)).unwrap();
    // A ping may still pass a frame that is queued, but not one that has begun to arrive.
    wait_until("the frame holds the pings up", || two.transport.is_receiving(ONE));
    let sent = Instant::now();
    wait_until("the frame has been arriving for longer than the idle limit", || {
        sent.elapsed() > IDLE_WAIT * 3 / 2 && two.transport.is_receiving(ONE)
    });
    assert!(one.transport.is_in_transit(TWO, sent.elapsed()));
    rate.store(FULL_SPEED, SeqCst);
    assert_eq!(two.message(), bulk(1, bytes));
    wait_until("a pong confirms the frame", || !one.transport.is_in_transit(TWO, sent.elapsed()));
    wait_until("pings arrive again", || !two.transport.is_receiving(ONE));
}

/// The frame is larger than the sockets' buffers, so its write blocks.
#[test]
fn large_frame_crosses_a_thin_link() {
    outlasts_the_idle_limit(false, 24 << 20);
}

/// The sockets' buffers take the whole request at once, so the sender sees no progress.
#[test]
fn large_http_request_crosses_a_thin_link() {
    outlasts_the_idle_limit(true, 1 << 20);
}

#[test]
fn link_that_dies_during_a_write_is_closed() {
    let (one, _two, rate) = linked(false);
    rate.store(0, SeqCst);
    one.transport.send(TWO, bulk(1, 24 << 20)).unwrap();
    one.wait(|event| (event == PeerEvent::Disconnected(Lane::Bulk)).then_some(()));
    assert!(!one.transport.is_in_transit(TWO, Duration::ZERO));
    rate.store(FULL_SPEED, SeqCst);
}
