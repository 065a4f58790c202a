//! Keepalive pings to a silent client.

use std::{pin::Pin, task::Context, time::Duration};

use tokio::time::{Instant, Sleep};

use super::{
    frame::{ConnectionError, PING},
    output::Output,
};

/// The interval between pings. Source: etcd's `--grpc-keepalive-interval` and
/// `--grpc-keepalive-timeout`.
const INTERVAL: Duration = Duration::from_hours(2);
/// The time that a client has to answer a ping, or to send anything else.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The keepalive state of one client.
pub(super) struct KeepAlive {
    timer: Pin<Box<Sleep>>,
    is_asked: bool,
    /// Whether anything was received since the last ping.
    pub(super) is_heard: bool,
}

impl KeepAlive {
    pub(super) fn new() -> Self {
        Self { timer: Box::pin(tokio::time::sleep(INTERVAL)), is_asked: false, is_heard: false }
    }

    /// Sends a ping when one is due, and fails when the client has not answered in time.
    pub(super) fn check(
        &mut self,
        cx: &mut Context<'_>,
        output: &mut Output,
    ) -> Result<(), ConnectionError> {
        while self.timer.as_mut().poll(cx).is_ready() {
            if self.is_asked && !self.is_heard {
                return Err(ConnectionError::Silent);
            }
            self.is_asked = !self.is_asked;
            if self.is_asked {
                self.is_heard = false;
                output.frame(PING, 0, 0, &[&[0; 8]]);
            }
            let wait = if self.is_asked { TIMEOUT } else { INTERVAL };
            self.timer.as_mut().reset(Instant::now() + wait);
        }
        Ok(())
    }
}
