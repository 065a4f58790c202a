//! Keepalive pings to a silent client.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use h2::{Ping, PingPong};
use tokio::time::{Instant, Sleep};

use super::frames::ReadQuota;

/// The interval between pings. Source: etcd's `--grpc-keepalive-interval` and
/// `--grpc-keepalive-timeout`.
const INTERVAL: Duration = Duration::from_hours(2);
/// The time that a client has to answer a ping, or to send anything else.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The keepalive state of one client.
pub(super) struct KeepAlive {
    ping_pong: Option<PingPong>,
    turn: Arc<ReadQuota>,
    timer: Pin<Box<Sleep>>,
    /// The bytes received when the ping was sent; `None` when no ping is outstanding.
    asked_at: Option<u64>,
}

impl KeepAlive {
    /// Pings over `ping_pong`; `turn` shows whether anything was received.
    pub(super) fn new(ping_pong: Option<PingPong>, turn: Arc<ReadQuota>) -> Self {
        Self { ping_pong, turn, timer: Box::pin(tokio::time::sleep(INTERVAL)), asked_at: None }
    }

    /// Ready when the client has not answered in time.
    pub(super) fn poll_lost(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.timer.as_mut().poll(cx).is_ready() {
            let heard = self.turn.heard_bytes();
            let wait = match self.asked_at.take() {
                Some(asked_at) if asked_at == heard => return Poll::Ready(()),
                Some(_) => INTERVAL,
                None => {
                    self.ask();
                    self.asked_at = Some(heard);
                    TIMEOUT
                }
            };
            self.timer.as_mut().reset(Instant::now() + wait);
        }
        if let Some(ping_pong) = &mut self.ping_pong {
            // A pong counts as received bytes; it is consumed so that the next ping can be sent.
            let _ = ping_pong.poll_pong(cx);
        }
        Poll::Pending
    }

    fn ask(&mut self) {
        if let Some(ping_pong) = &mut self.ping_pong
            && let Err(error) = ping_pong.send_ping(Ping::opaque())
        {
            tracing::debug!(%error, "failed to send a keepalive ping");
        }
    }
}
