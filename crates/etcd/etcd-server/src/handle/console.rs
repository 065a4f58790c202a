//! The console's questions to members, sent over the peer connections. Questions and answers are
//! opaque bytes here.

use std::{sync::Weak, time::Duration};

use bytes::Bytes;
use quorate_etcd_member::Respondent;
use quorate_host::{SYSTEM_GROUP, Waiter};
use quorate_raft::NodeId;

use super::Handle;
use crate::messages::{Answer, Call};
use crate::peer_calls::call_once;

impl Handle {
    /// Sets the handler of questions. Only the first call has an effect.
    pub fn set_respondent(&self, respondent: Weak<dyn Respondent>) {
        self.0.respondent.get_or_init(|| respondent);
    }

    /// Asks the respondent of a member, which may be this one. `None`: it has none, or did not
    /// answer in time.
    pub async fn question(
        &self,
        member: NodeId,
        question: Bytes,
        timeout: Duration,
    ) -> Option<Bytes> {
        let answer = call_once(&self.0, member, Call::Question(question), timeout).await?;
        if let Answer::Inspected(answer) = answer { Some(answer) } else { None }
    }

    /// Hands the flight recording to `done`, which must not block. `None`: the recorder is off, or
    /// the Raft side takes no request.
    pub fn recording(&self, done: impl FnOnce(Option<Vec<u8>>) + Send + 'static) {
        let then = |taken: Result<Option<_>, _>| done(taken.ok().flatten());
        self.0.host.recording(SYSTEM_GROUP, Waiter::Call(Box::new(then)));
    }
}
