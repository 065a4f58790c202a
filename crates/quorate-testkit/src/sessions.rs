//! Clients with sessions. Each retries a command until it is answered, and sometimes again after
//! that, as if the answer had been lost.

use std::collections::BTreeMap;

use quorate::{Error, RequestId, simulation};

use crate::{
    AnswerOf, Test,
    clients::{Question, Reply},
    failure::{Breach, Promise},
    recorder::{Told, seal},
    story::in_group,
    world::World,
};

/// The share of answers that are treated as lost, in percent.
const LOST_ANSWERS: u64 = 25;

/// A client's sessions.
#[derive(Debug, Default)]
pub(crate) struct ClientSession {
    /// The id of its current or next command, in each group where it has a session.
    pub(crate) requests: BTreeMap<u64, RequestId>,
    /// The current command, with the request as it was first sent.
    pub(crate) unanswered: Option<(Question, Vec<u8>)>,
}

impl<T: Test> World<'_, T> {
    /// Sends a client's unanswered command, after opening a session if it has none.
    pub(crate) fn ask_once(&mut self, number: usize) -> Result<(), Breach> {
        let Some(client) = self.clients.get_mut(number) else { return Ok(()) };
        let Some(ClientSession { requests, unanswered: Some((question, command)) }) =
            &client.session
        else {
            return Ok(());
        };
        let at = client.member;
        let asked = question.number;
        let group = question.group;
        let request = requests.get(&group).copied();
        let shown = self.test.show(command);
        let sealed = seal(asked, command);
        client.question = Some(question.clone());
        let what = request.map_or("to open a session".into(), |it| format!("as {it}: {shown}"));
        let who = format!("client {} asks member {}{}", number + 1, at + 1, in_group(group));
        self.story.tell(self.now, format!("{who} {what}"));
        self.call(at, group, asked, async move |member| match request {
            Some(_) => simulation::propose(&member, request, sealed).await.map(Reply::Once),
            None => member.open_session().await.map(Reply::Opened),
        });
        self.after_event(at)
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
            Err(Error::AnswerLost) if !self.judges.first.is_on_disk() => {
                let evidence = "a retry in a session gets no answer: does the `Codec` fail?";
                return Err(Breach::new(Promise::RoundTrip, evidence));
            }
            Err(error) => Err(error),
        };
        let is_over = match outcome {
            Ok(_) => !self.random.percent(LOST_ANSWERS),
            Err(_) if self.operator.gives_up(question.group) => true,
            Err(Error::VersionNotRaised(_)) => true,
            Err(error) => matches!(error, Error::AnswerLost | Error::SessionExpired),
        };
        let session = self.clients.get_mut(number).and_then(|client| client.session.as_mut());
        if let Some(session) = session.filter(|_| is_over) {
            let request = session.requests.remove(&question.group);
            let request = request.filter(|_| outcome != Err(Error::SessionExpired));
            session.requests.extend(request.map(|request| (question.group, request.next())));
            session.unanswered = None;
        }
        Ok(outcome)
    }
}
