//! The calls of PD's API that a store is working on, charged to their principals.

use std::sync::Arc;

use futures_util::{Stream, StreamExt, stream::BoxStream};
use parking_lot::Mutex;
use quorate_rpc::{ClientConnection, Status, admission::Permit};

use crate::StoreShares;

/// The unanswered calls in a cluster with quotas or rates. An idle stream does not count.
const PLACEMENT_CALLS_MAX: u64 = 8_192;

#[derive(Clone, Debug)]
pub(super) struct CallsInFlight(StoreShares);

impl CallsInFlight {
    pub(super) fn new() -> Self {
        Self(StoreShares::new(PLACEMENT_CALLS_MAX))
    }

    pub(super) fn admit(&self, connection: &ClientConnection) -> Result<Option<Permit>, Status> {
        self.0.take(StoreShares::claimant(connection), 1).map_err(Status::unavailable)
    }

    /// Counts a stream as one call from a request until the next response.
    pub(super) fn admit_stream<Q: 'static, A: Stream>(
        self,
        connection: Arc<ClientConnection>,
        requests: impl Stream<Item = Result<Q, Status>> + Send + 'static,
        answer: impl FnOnce(BoxStream<'static, Result<Q, Status>>) -> A,
    ) -> impl Stream<Item = A::Item> {
        let held = Arc::new(Mutex::new(None));
        let answered = Arc::clone(&held);
        let admit = move |request| {
            let mut held = held.lock();
            if held.is_none() {
                *held = self.admit(&connection)?;
            }
            request
        };
        answer(requests.map(admit).boxed()).inspect(move |_| *answered.lock() = None)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, stream};
    use quorate_rpc::{ClientInfo, ClientTransport, Code};

    use super::*;

    #[test]
    fn user_with_its_share_of_placements_calls_keeps_no_other_out() {
        let transport = Arc::new(ClientTransport::default());
        let connect = |user: &str| {
            transport.connect(ClientInfo { common_name: Some(user.into()), ..<_>::default() })
        };
        let calls = CallsInFlight::new();
        assert!(calls.admit(&connect("red")).unwrap().is_none(), "nothing is counted yet");
        transport.division().set(true);
        let fill = || -> Vec<_> {
            (0..PLACEMENT_CALLS_MAX).filter_map(|_| calls.admit(&connect("red")).ok()).collect()
        };
        let open = |user, is_answered: bool| {
            let answer = move |requests: BoxStream<'static, _>| {
                requests.filter(move |it: &Result<u8, _>| {
                    std::future::ready(is_answered || it.is_err())
                })
            };
            let requests = stream::iter([Ok(1), Ok(2)]).chain(stream::pending());
            let mut responses = calls.clone().admit_stream(connect(user), requests, answer).boxed();
            let first = responses.next().now_or_never().flatten();
            (first.map(|it| it.map_err(|status| status.code())), responses)
        };
        let _idle = open("red", true);
        let _waiting = open("red", false);
        let held = fill();
        assert_eq!(held.len(), 4_095);
        assert_eq!(open("red", true).0, Some(Err(Code::Unavailable)));
        assert_eq!(open("blue", true).0, Some(Ok(1)));
        assert!(calls.admit(&connect("root")).is_ok());
    }
}
