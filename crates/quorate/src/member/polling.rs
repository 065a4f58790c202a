//! Waits for the members' answers to a [poll](crate::replicated::Poll).

use std::{collections::BTreeMap, sync::Arc};

use anyhow::{bail, ensure};
use quorate_raft::GroupId;

use super::{Member, recovery::Standings};
use crate::{
    Error, StateMachine,
    command::DEPLOYS_VERSION,
    process::{Progress, Question},
    replicated::OVERTAKEN,
};

impl<M: StateMachine> Member<M> {
    /// Whether all members can answer a poll.
    pub(super) fn polls(&self) -> bool {
        self.process().host.command_version() >= DEPLOYS_VERSION
    }

    /// Waits until every member has made its copy for the recovery `call`, or is down. One that
    /// copies its replica, or catches up with group 0, gets all the time that it needs.
    pub(super) async fn until_answered(&self, id: u64, call: u64) -> anyhow::Result<Standings> {
        let process = self.process();
        // How far each member without an answer has applied group 0, and since when.
        let mut behind = BTreeMap::new();
        loop {
            let records = process.records_or_seed();
            let poll = records.poll(id, call).ok_or(OVERTAKEN)?;
            if let Some((node, why)) = poll.failure() {
                bail!(
                    "group {id} at member {}: {why}",
                    process.number_of(node).unwrap_or_default()
                );
            }
            let mut awaited: Vec<_> = records.members.iter().map(|it| it.node).collect();
            awaited.retain(|node| poll.awaits(*node));
            if awaited.is_empty() {
                let answers = poll.answers.iter();
                return Ok(answers
                    .filter_map(|(node, it)| Some((*node, it.standing()?)))
                    .collect());
            }
            let is_news = || (!Arc::ptr_eq(&records, &process.records_or_seed())).then_some(());
            match process.until(process.config.election_timeout, is_news).await {
                Ok(()) => continue,
                Err(error) => ensure!(error == Error::Timeout, error),
            }
            // A member that the leader does not hear cannot record the end of its copy either.
            awaited.retain(|node| !poll.answers.contains_key(node) || poll.down.contains(node));
            for node in awaited {
                let now = process.host.clock.now();
                let known = behind.entry(node).or_insert((None, now));
                if !process.is_silent(node)
                    && let Some(reply) =
                        process.ask(node, GroupId(id), Question::Recovery(call)).await
                    && let Some(Progress::Behind(applied)) = Progress::decode(&reply)
                    && known.0 != Some(applied)
                {
                    *known = (Some(applied), now);
                }
                if process.host.clock.elapsed(known.1) >= self.patience() {
                    return Err(self.no_answer(id, node));
                }
            }
            // Without a leader nobody can be found down, and the call would wait for ever.
            process.first.barrier().await?;
        }
    }
}
