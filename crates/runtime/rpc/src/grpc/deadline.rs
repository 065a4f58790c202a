//! `grpc-timeout`: a call ends at its deadline, also when its client is paused and resets nothing.
//!
//! The handler is dropped, as for a client that cancels. The deadline is checked before the handler
//! is polled, so a handler that is woken late does no further work: a lock is not granted. A timer
//! is set only once a call has to wait.
//!
//! Source: gRPC's protocol over HTTP/2; grpc-go `internal/transport/http2_server.go`.

use std::{
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, Response};
use hyper::body::{Body, Frame};
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::Status;

use super::{metadata::metadata_value, reply};
use crate::{ReplyBody, StreamBody};

/// The name of the header.
pub const TIMEOUT: &str = "grpc-timeout";
/// The protocol's limit on the number of digits.
const DIGITS_MAX: usize = 8;

/// The time at which a call ends, if its client has set a timeout.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Deadline(pub(super) Option<Instant>);

impl Deadline {
    /// The deadline of a call that begins now. `timeout` is its header, if that was read already.
    ///
    /// # Errors
    /// The header is malformed.
    pub(crate) fn of(headers: &HeaderMap, timeout: Option<Duration>) -> Result<Self, Status> {
        let in_headers = || {
            let text = metadata_value(headers, TIMEOUT)?.as_bytes();
            let malformed = || format!("malformed grpc-timeout: \"{}\"", text.escape_ascii());
            Some(parse_header(text).ok_or_else(|| Status::internal(malformed())))
        };
        let timeout = timeout.map(Ok).or_else(in_headers).transpose()?;
        Ok(Self(timeout.and_then(|timeout| Instant::now().checked_add(timeout))))
    }

    pub(crate) fn timer(self) -> Timer {
        Timer { deadline: self, sleep: None }
    }

    /// The response with `body`. A streamed one ends at the deadline, and has it among its
    /// extensions for the transport, which does not poll a body while the client's window is
    /// closed.
    pub(crate) fn response(self, body: ReplyBody) -> Response<ReplyBody> {
        match body {
            ReplyBody::Stream(body) if self.0.is_some() => {
                let limited = LimitedBody { body: Some(body), timer: self.timer() };
                let mut response = reply::response(ReplyBody::Stream(Box::pin(limited)));
                response.extensions_mut().insert(self);
                response
            }
            body @ (ReplyBody::Stream(_)
            | ReplyBody::Empty
            | ReplyBody::Message(_)
            | ReplyBody::Success
            | ReplyBody::Plain(_)) => reply::response(body),
        }
    }
}

/// Reads the value of the header.
pub(crate) fn parse_header(text: &[u8]) -> Option<Duration> {
    parse(text).filter(|_| text.len() <= DIGITS_MAX + 1)
}

/// Reads digits and a unit, such as `250m`.
pub fn parse(text: &[u8]) -> Option<Duration> {
    let (unit, digits) = text.split_last()?;
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let count: u64 = str::from_utf8(digits).ok()?.parse().ok()?;
    Some(match unit {
        b'H' => Duration::from_secs(count.saturating_mul(3600)),
        b'M' => Duration::from_secs(count.saturating_mul(60)),
        b'S' => Duration::from_secs(count),
        b'm' => Duration::from_millis(count),
        b'u' => Duration::from_micros(count),
        b'n' => Duration::from_nanos(count),
        _ => return None,
    })
}

/// Writes a timeout in the finest unit that fits the protocol's digits, rounded up.
pub fn format(timeout: Duration) -> String {
    const COUNT_MAX: u128 = 99_999_999;
    let units = [(1, 'u'), (1_000, 'm'), (1_000_000, 'S'), (60_000_000, 'M'), (3_600_000_000, 'H')];
    let mut counts =
        units.iter().map(|(micros, unit)| (timeout.as_nanos().div_ceil(micros * 1000), *unit));
    let (count, unit) = counts.find(|(count, _)| *count <= COUNT_MAX).unwrap_or((COUNT_MAX, 'H'));
    format!("{count}{unit}")
}

/// Ends work at a deadline.
#[derive(Debug)]
pub(crate) struct Timer {
    deadline: Deadline,
    sleep: Option<Pin<Box<Sleep>>>,
}

impl Timer {
    /// Polls `work`, unless the deadline has passed.
    pub(crate) fn poll<T>(
        &mut self,
        cx: &mut Context<'_>,
        work: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<Result<T, Status>> {
        let Some(deadline) = self.deadline.0 else { return work(cx).map(Ok) };
        if Instant::now() < deadline {
            if let Poll::Ready(done) = work(cx) {
                return Poll::Ready(Ok(done));
            }
            let sleep = self.sleep.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
            std::task::ready!(sleep.as_mut().poll(cx));
        }
        Poll::Ready(Err(Status::deadline_exceeded("context deadline exceeded")))
    }
}

/// A streamed body that ends with `DeadlineExceeded`.
struct LimitedBody {
    /// `None` once the trailers are sent.
    body: Option<StreamBody>,
    timer: Timer,
}

impl Body for LimitedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Self { body: Some(body), timer } = &mut *self else { return Poll::Ready(None) };
        let polled = std::task::ready!(timer.poll(cx, |cx| body.as_mut().poll_frame(cx)));
        let frame =
            polled.unwrap_or_else(|status| Some(Ok(Frame::trailers(reply::failure(&status)))));
        if !matches!(&frame, Some(Ok(frame)) if frame.is_data()) {
            self.body = None;
        }
        Poll::Ready(frame)
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, task::Waker};

    use tonic::Code;

    use super::*;

    fn deadline(text: &'static str) -> Result<Deadline, Status> {
        Deadline::of(
            &HeaderMap::from_iter([(TIMEOUT.parse().unwrap(), text.parse().unwrap())]),
            None,
        )
    }

    #[test]
    fn every_unit_is_read_and_malformed_timeouts_are_refused() {
        for text in ["1H", "60M", "3600S", "3600000m", "3600000000u", "3600000000000n"] {
            assert_eq!(parse(text.as_bytes()).map(format).as_deref(), Some("3600000m"), "{text}");
        }
        for text in ["", "S", "1", "1s", "-1S", "+1S", "1.5S", "1 S", "123456789S"] {
            assert_eq!(deadline(text).unwrap_err().code(), Code::Internal, "{text}");
        }
        assert_eq!([Duration::from_nanos(1), Duration::MAX].map(format), ["1u", "99999999H"]);
    }

    /// Setting a timer outside a runtime would panic.
    #[test]
    fn call_that_does_not_wait_sets_no_timer() {
        let mut timer = deadline("99999999H").unwrap().timer();
        let polled = timer.poll(&mut Context::from_waker(Waker::noop()), |_| Poll::Ready(7));
        assert!(matches!(polled, Poll::Ready(Ok(7))));
    }

    #[tokio::test(start_paused = true)]
    async fn work_that_is_ready_only_at_the_deadline_does_not_run() {
        let mut timer = deadline("2S").unwrap().timer();
        tokio::time::advance(Duration::from_secs(2)).await;
        let ended = poll_fn(|cx| timer.poll(cx, |_| Poll::Ready(()))).await;
        assert_eq!(ended.unwrap_err().code(), Code::DeadlineExceeded);
    }
}
