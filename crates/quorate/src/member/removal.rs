//! Records the removal of a group, once the members that run have copied their replicas.

use quorate_raft::{GroupId, NodeId};

use super::Member;
use crate::{
    Error, StateMachine,
    causes::with_cause,
    process::{Progress, Question},
    replicated::{Change, OBJECTED, OVERTAKEN, PollChange},
};

/// A removal waits for the first answer of a member for so many election timeouts. One that is
/// later keeps its replica until it has made its copy, and has answered.
const ANSWER_ELECTION_TIMEOUTS: u32 = 3;

impl<M: StateMachine> Member<M> {
    pub(super) async fn record_removal(&self, id: u64) -> Result<(), Error> {
        let process = self.process();
        process.first.barrier().await?;
        if !self.polls() {
            self.ask_for_copies(id).await?;
            return self.change(|| Ok(Change::RemoveGroup(id))).await;
        }
        loop {
            match self.remove_by_poll(id).await {
                Err(Error::GroupRemoved) => return Ok(()),
                // Another call has the group, and may be removing it.
                Err(error) if error == OVERTAKEN => {
                    let is_free = || !process.records_or_seed().holds.contains_key(&id);
                    process
                        .until(process.config.call_timeout(), || is_free().then_some(()))
                        .await?;
                }
                outcome => return outcome,
            }
        }
    }

    async fn remove_by_poll(&self, id: u64) -> Result<(), Error> {
        let process = self.process();
        process.records_or_seed().check_listed(id)?;
        let live = process.begin_call(process.draw()?);
        let call = live.number;
        let open = PollChange::Open { node: self.node(), call, removes: true };
        self.change(|| Ok(Change::Poll(id, open))).await?;
        loop {
            if let Err(error) = self.until_copied(id, call).await {
                self.release(id, call).await;
                return Err(error);
            }
            match self.change(|| Ok(Change::Poll(id, PollChange::Remove { call }))).await {
                Err(error) if error == OBJECTED => {}
                outcome => return outcome,
            }
        }
    }

    /// Waits for the copies of the members that answer the poll of `call`.
    async fn until_copied(&self, id: u64, call: u64) -> Result<(), Error> {
        let process = self.process();
        let began = process.host.clock.now();
        let patience = process.config.election_timeout.saturating_mul(ANSWER_ELECTION_TIMEOUTS);
        let look = || {
            let records = process.records_or_seed();
            let Some(poll) = records.poll(id, call) else { return Some(Err(OVERTAKEN)) };
            let is_early = process.host.clock.elapsed(began) < patience;
            let is_due = |node| {
                node == self.node()
                    || (poll.answers.contains_key(&node) && !poll.down.contains(&node))
                    || (is_early && poll.is_heard(node))
            };
            if records.members.iter().any(|it| poll.awaits(it.node) && is_due(it.node)) {
                return None;
            }
            Some(poll.failure().map_or(Ok(()), |(node, why)| Err(self.no_copy(id, node, why))))
        };
        loop {
            match process.until(process.config.call_timeout(), look).await {
                // A copy takes as long as it needs, but its answer needs a leader.
                Err(Error::Timeout) => process.first.barrier().await?,
                outcome => return outcome?,
            }
        }
    }

    fn no_copy(&self, id: u64, node: NodeId, error: &str) -> Error {
        let member = self.process().number_of(node).unwrap_or_default();
        tracing::error!(group = id, member, error, "a group stays");
        Error::Invalid(with_cause(
            "a member cannot set its replica aside. Mend the cause, or give the copy up with \
             `Config::keep_set_aside`",
            format_args!("member {member}: {error}"),
        ))
    }

    /// Has each member that answers copy its replica, while one of them runs a release without
    /// polls. Any other keeps its replica until it has made that copy.
    async fn ask_for_copies(&self, id: u64) -> Result<(), Error> {
        let process = self.process();
        if process.records_or_seed().check_listed(id).is_err() {
            return Ok(());
        }
        let question = Question::Removal(process.draw()?);
        for node in self.all_members() {
            while node == self.node() || !process.is_silent(node) {
                let reply = process.ask(node, GroupId(id), question).await;
                match reply.as_deref().and_then(Progress::decode) {
                    Some(Progress::Busy) => {}
                    Some(Progress::Failed(why)) => return Err(self.no_copy(id, node, &why)),
                    Some(Progress::Done | Progress::Behind(_)) | None => break,
                }
            }
        }
        Ok(())
    }
}
