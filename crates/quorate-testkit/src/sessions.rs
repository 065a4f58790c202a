//! Clients with sessions. Each retries a command until it is answered, and sometimes again after
//! that, as if the answer had been lost.

#![allow(deprecated, reason = "the commands of a test are bytes")]

use quorate::{Error, RequestId};

use crate::{
    AnswerOf, Test,
    clients::{Question, Reply},
    failure::{Breach, Promise},
    witness::{Told, seal},
    world::World,
};

/// The share of answers that are treated as lost, in percent.
const LOST_ANSWERS: u64 = 25;

/// A client's session.
#[derive(Debug, Default)]
pub(crate) struct ClientSession {
    /// The id of its current command, once the session is open.
    pub(crate) request: Option<RequestId>,
    /// The current command, with the request as it was first sent.
    pub(crate) unanswered: Option<(Question, Vec<u8>)>,
}

impl<T: Test> World<'_, T> {
    /// Sends a client's unanswered command, after opening a session if it has none.
    pub(crate) fn ask_once(&mut self, number: usize) -> Result<(), Breach> {
        let Some(client) = self.clients.get_mut(number) else { return Ok(()) };
        let Some(ClientSession { request, unanswered: Some((question, command)) }) =
            &client.session
        else {
            return Ok(());
        };
        let (at, asked, request) = (client.member, question.number, *request);
        let (shown, sealed) = (self.test.show(command), seal(asked, command));
        client.question = Some(question.clone());
        let what = request.map_or("to open a session".into(), |it| format!("as {it}: {shown}"));
        self.story.tell(self.now, format!("client {} asks member {} {what}", number + 1, at + 1));
        self.call(at, asked, async move |member| match request {
            Some(request) => Reply::Once(member.propose_once(request, sealed).await),
            None => Reply::Opened(member.open_session().await),
        });
        self.settle(at)
    }

    /// Handles the reply to a command in a session, and returns the outcome that the client sees.
    pub(crate) fn heard_once(
        &mut self,
        number: usize,
        question: &Question,
        reply: Result<Told<AnswerOf<T>>, Error>,
    ) -> Result<Result<String, Error>, Breach> {
        let outcome = match reply {
            Ok(told) => Ok(self.answered(question, &told)?),
            Err(Error::AnswerLost) if !self.judge.is_on_disk() => {
                let evidence = "a retry in a session gets no answer: does the `AnswerCodec` fail?";
                return Err(Breach::new(Promise::RoundTrip, evidence));
            }
            Err(error) => Err(error),
        };
        let is_over = match outcome {
            Ok(_) => !self.random.percent(LOST_ANSWERS),
            Err(error) => matches!(error, Error::AnswerLost | Error::SessionExpired),
        };
        let session = self.clients.get_mut(number).and_then(|client| client.session.as_mut());
        if let Some(session) = session.filter(|_| is_over) {
            let request = session.request.filter(|_| outcome != Err(Error::SessionExpired));
            *session = ClientSession { request: request.map(RequestId::next), unanswered: None };
        }
        Ok(outcome)
    }
}
