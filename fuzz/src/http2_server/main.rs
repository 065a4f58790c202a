//! Whatever frames a client sends, however they are split, and however slowly it reads: the HTTP/2
//! server answers as RFC 9113 says, forgets no call, and holds no memory that it has not charged.
//!
//! It needs only `quorate-rpc`. [`script`] turns the input into steps, [`said`] works out what
//! their bytes mean, and [`heard`] holds the server's frames against that. Header blocks are
//! decoded by an unrelated crate, and the [`service`] returns the headers that it was given.
#![no_main]

mod frame;
mod head;
mod heard;
mod said;
mod script;
mod service;
mod socket;

use std::{
    future::poll_fn,
    sync::{Arc, Mutex},
    task::{Poll, Waker},
    time::Duration,
};

use arbitrary::Unstructured;
use libfuzzer_sys::fuzz_target;
use quorate_rpc::{ClientTransport, TransportLimits, server::serve_connection};
use tokio::{runtime::Builder, task::JoinHandle, time::sleep};

use self::{
    frame::*,
    heard::Heard,
    said::Said,
    script::{Script, Step},
    service::{Behaviour, LATE, Mirror},
    socket::Socket,
};

/// A conversation ends after this much traffic. It exceeds the server's window for a connection.
const TRAFFIC_BYTES_MAX: usize = 6 << 20;
/// Or after this many calls, which exceed those that the server polls in a turn.
const STREAMS_MAX: u32 = 400;
/// A server that is polled this often without becoming idle spins.
const POLLS_MAX: usize = 20_000;
/// The heap that need not be charged: a thread's two spare buffers, and a connection's fixed part.
const UNCHARGED_BYTES_MAX: i64 = (2 << 20) + (128 << 10);
/// The server's interval between pings.
const KEEPALIVE: Duration = Duration::from_secs(2 * 3600);
/// A window that no conversation uses up.
const WIDE: u32 = 1 << 30;

fuzz_target!(|data: &[u8]| {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime without sockets").block_on(converse(data));
});

async fn converse(data: &[u8]) {
    let mut input = Unstructured::new(data);
    let mut client = Client::connect(input.arbitrary().unwrap_or(0));
    let mut script = Script::new(input);
    while client.said.bytes + client.heard.bytes + script.unsent.len() < TRAFFIC_BYTES_MAX
        && script.streams < STREAMS_MAX
        && !client.is_closed()
        && let Some(step) = script.next()
    {
        match step {
            Step::Queued => {}
            Step::Send { bytes, times } => {
                for _ in 0..times {
                    client.send(&script.unsent.split_to(bytes.min(script.unsent.len()))).await;
                }
            }
            Step::Read { bytes, times } => {
                for _ in 0..times {
                    client.read(bytes).await;
                }
            }
            Step::Wait(time) => client.wait(time).await,
            Step::HangUp => return client.hang_up().await,
        }
    }
    client.send(&script.unsent).await;
    client.finish().await;
    client.hang_up().await;
}

/// What the polls of the server's task have added up to.
#[derive(Default)]
struct Meter {
    polls: usize,
    heap_bytes: i64,
    waker: Option<Waker>,
}

struct Client {
    socket: Socket,
    said: Said,
    heard: Heard,
    transport: Arc<ClientTransport>,
    limits: TransportLimits,
    serving: JoinHandle<()>,
    meter: Arc<Mutex<Meter>>,
}

impl Client {
    /// Each bit of `options` departs from the usual server or socket.
    fn connect(options: u8) -> Self {
        let has = |bits: u8| options & bits == bits;
        let usual = TransportLimits::default();
        let limits = TransportLimits {
            concurrent_streams_max: if has(0x03) { 3 } else { usual.concurrent_streams_max },
            resets_max: if has(0x0c) { 3 } else { usual.resets_max },
            client_bytes_max: if has(0x31) { 256 << 10 } else { usual.client_bytes_max },
            ..usual
        };
        let transport = ClientTransport::new(limits, Default::default(), Default::default());
        let transport = Arc::new(transport);
        let socket = Socket::new(if has(0x40) { 4099 } else { usize::MAX }, has(0x80));
        let server = serve_connection(&transport, vec![Arc::new(Mirror)], Box::new(socket.clone()));
        let mut server = server.expect("one service");
        let meter = Arc::new(Mutex::new(Meter::default()));
        let metered = Arc::clone(&meter);
        let budget = Arc::clone(&transport);
        let serving = tokio::spawn(poll_fn(move |cx| {
            let mut polled = Poll::Pending;
            let heap = allocation_counter::measure(|| polled = server.as_mut().poll(cx));
            let mut meter = metered.lock().unwrap();
            meter.waker = Some(cx.waker().clone());
            meter.polls += 1;
            assert!(meter.polls < POLLS_MAX, "the server spins");
            meter.heap_bytes += heap.bytes_current;
            // A growing buffer may have twice the room that it uses.
            let held = meter.heap_bytes;
            let charged = budget.memory_load().used.cast_signed();
            assert!(held <= UNCHARGED_BYTES_MAX + 2 * charged, "{held} held, {charged} charged");
            polled
        }));
        socket.send(PREFACE);
        let mut said = Said::new(&limits);
        said.may_be_cut_off = has(0x31);
        Self { socket, said, heard: Heard::default(), transport, limits, serving, meter }
    }

    /// The server may still read and discard.
    fn is_closed(&self) -> bool {
        self.socket.is_shut_down() || self.serving.is_finished()
    }

    async fn send(&mut self, bytes: &[u8]) {
        self.said.take(bytes);
        self.socket.send(bytes);
        self.pass(Duration::from_millis(1)).await;
    }

    /// Lets the server write `bytes` and no more.
    async fn read(&mut self, bytes: usize) {
        self.socket.set_room(bytes);
        self.pass(Duration::from_millis(1)).await;
    }

    async fn wait(&mut self, time: Duration) {
        self.said.may_be_cut_off |= time >= KEEPALIVE;
        self.pass(time).await;
    }

    /// The paused clock moves only while the server is idle.
    async fn pass(&mut self, time: Duration) {
        self.meter.lock().unwrap().polls = 0;
        sleep(time).await;
        self.said.pass(time);
        self.said.may_be_cut_off |= self.said.owed_for >= self.limits.header_wait;
        self.heard.take(&self.socket.receive(), &mut self.said);
    }

    /// Makes everything possible that the server still has to do, and checks that it does.
    async fn finish(&mut self) {
        self.read(usize::MAX).await;
        self.wait(LATE).await;
        self.assert_no_wakeup_was_lost().await;
        while let Some(rest) = self.said.completion() {
            self.send(&rest).await;
        }
        let mut last = frame(SETTINGS, 0, 0, &setting(INITIAL_WINDOW_SIZE, WIDE));
        if let Ok(increment @ 1..) = u32::try_from(i64::from(WIDE) - self.said.window) {
            last.extend(frame(WINDOW_UPDATE, 0, 0, &increment.to_be_bytes()));
        }
        for (&id, call) in self.said.calls.iter().filter(|(_, it)| !it.is_over()) {
            if call.head.as_ref().is_ok_and(|it| it.behaviour == Behaviour::Never) {
                last.extend(frame(RST_STREAM, 0, id, &[0; 4]));
            } else if !call.has_ended {
                last.extend(frame(DATA, END_STREAM, id, &[]));
            }
        }
        self.send(&last).await;
        self.wait(2 * LATE).await;
        if self.said.violation.is_some() {
            assert!(self.is_closed(), "{:?} was accepted", self.said.violation);
        } else if !self.is_closed() {
            self.heard.assert_nothing_is_owed(&self.said);
        } else if !self.said.may_be_cut_off && !self.said.may_exceed_limit() {
            self.heard.assert_graceful_end(&self.said);
        }
    }

    /// An idle server that is polled without cause must find nothing to do.
    async fn assert_no_wakeup_was_lost(&mut self) {
        self.run_without_time().await;
        let traffic = self.socket.traffic();
        self.meter.lock().unwrap().waker.take().into_iter().for_each(Waker::wake);
        self.run_without_time().await;
        assert_eq!(self.socket.traffic(), traffic, "the server slept though it had work");
    }

    /// Lets the server run until it is idle, while no further timer becomes due.
    async fn run_without_time(&self) {
        let polls = || self.meter.lock().unwrap().polls;
        let mut before = usize::MAX;
        while before != polls() {
            before = polls();
            for _ in 0..3 {
                tokio::task::yield_now().await;
            }
        }
    }

    async fn hang_up(mut self) {
        self.socket.close();
        self.pass(2 * LATE).await;
        assert!(self.serving.is_finished(), "the connection outlives its client");
        assert_eq!(self.transport.memory_load().used, 0, "a charge outlives its connection");
        assert_eq!(self.transport.partial_bytes().load().used, 0, "so does a permit");
    }
}
