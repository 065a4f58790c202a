//! Applies entries: the library's own commands at once, and a program's in batches.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use quorate_raft::GroupId;

use super::{Answers, Records, sessions::Admitted, shared::Position, versions};
use crate::{Error, StateMachine, command::Command, fatal::MachineCall, process::Group};

/// The context in which the entries of one run are applied.
pub(super) struct Applying<'a, M: StateMachine> {
    pub(super) id: GroupId,
    /// `None` for the tail of a backup, whose commands concern only the state and the sessions.
    pub(super) group: Option<&'a Arc<Group>>,
    pub(super) machine: &'a mut M,
    pub(super) position: &'a mut Position,
    pub(super) answers: &'a mut Answers<M::Answer>,
    pub(super) batch: Batch<'a, M::Answer>,
}

/// The commands that wait for the next call of the state machine.
pub(super) struct Batch<'a, A> {
    commands: Vec<(u64, &'a [u8])>,
    origins: Vec<Origin>,
    answers: Vec<A>,
    /// The records as this run has changed them. They are copied once for all its changes.
    pub(super) records: Option<Records>,
}

/// The recipients of a command's answer.
#[derive(Clone, Copy)]
struct Origin {
    /// The proposal's sequence number, if this member made it.
    own: Option<u64>,
    session: Option<u64>,
}

impl<A> Batch<'_, A> {
    pub(super) fn new() -> Self {
        Self { commands: Vec::new(), origins: Vec::new(), answers: Vec::new(), records: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Whether `command` can be decided before this batch is applied. A retry needs the answer of
    /// its first attempt.
    fn admits(&self, command: &Command<'_>) -> bool {
        if let Command::Once(request, _) = command {
            return self.origins.iter().all(|origin| origin.session != Some(request.session));
        }
        matches!(command, Command::Plain(_))
    }
}

impl<'a, M: StateMachine> Applying<'a, M> {
    /// `own` is the proposal's sequence number, if this member made it.
    pub(super) fn apply(
        &mut self,
        index: u64,
        own: Option<u64>,
        command: Command<'a>,
    ) -> anyhow::Result<()> {
        if !self.batch.admits(&command) {
            self.flush()?;
        }
        let sessions = &mut self.position.sessions;
        let outcome = match command {
            Command::Plain(command) => {
                return self.give(index, command, Origin { own, session: None });
            }
            Command::Once(request, command) => {
                let session = Some(request.session);
                let answer = match sessions.admit(index, request, command) {
                    Ok(Admitted::New) => return self.give(index, command, Origin { own, session }),
                    Ok(Admitted::Repeated(_)) if own.is_none() => return Ok(()),
                    Ok(Admitted::Repeated(answer)) => {
                        M::decode_answer(answer).ok().ok_or(Error::AnswerLost)
                    }
                    // The first attempt may have the encoding of another release of the library.
                    Err(error @ Error::AlreadyApplied) if own.is_some() => {
                        let encodings = M::encodings_of(command);
                        let kept = encodings.iter().find_map(|it| sessions.answer_to(request, it));
                        kept.and_then(|answer| M::decode_answer(answer).ok()).ok_or(error)
                    }
                    Err(error) => Err(error),
                };
                self.answers.once.extend(own.map(|own| (own, answer)));
                return Ok(());
            }
            Command::OpenSession { id, ticks } => {
                if let Some(group) = self.group {
                    group.shortest_session.fetch_min(ticks, Relaxed);
                }
                Ok(sessions.open(index, id, ticks))
            }
            Command::CloseSession(id) => {
                sessions.close(id);
                Ok(index)
            }
            Command::Tick => {
                sessions.tick();
                Ok(index)
            }
            Command::Ticks { count, after } => {
                sessions.advance(count, after);
                if let Some(group) = self.group {
                    group.shortest_session.store(sessions.shortest(), Relaxed);
                }
                Ok(index)
            }
            Command::Raise(version) => {
                versions::check(self.machine, self.id, version)?;
                sessions.version = sessions.version.max(version);
                if let Some(group) = self.group {
                    group.versions.publish(version);
                }
                Ok(index)
            }
            Command::Hash => {
                self.hash(index);
                Ok(index)
            }
            Command::Change(seed, change) => {
                let published =
                    || self.group.map_or_default(|it| Records::clone(&it.records.load()));
                let outcome = self.batch.records.get_or_insert_with(published).apply(*seed, change);
                self.answers.is_news = true;
                outcome.map(|()| index)
            }
        };
        self.answers.control.extend(own.map(|own| (own, outcome)));
        Ok(())
    }

    /// Adds a command to the batch, unless the state on disk has had it since before this start.
    fn give(&mut self, index: u64, command: &'a [u8], origin: Origin) -> anyhow::Result<()> {
        self.position.given = index;
        if index <= self.position.on_disk {
            return Ok(());
        }
        self.batch.commands.push((index, command));
        self.batch.origins.push(origin);
        if self.batch.commands.len() >= self.machine.batch_commands_max() {
            self.flush()?;
        }
        Ok(())
    }

    /// Applies the batch.
    pub(super) fn flush(&mut self) -> anyhow::Result<()> {
        let Batch { commands, origins, answers, .. } = &mut self.batch;
        let (action, index) = match commands.as_slice() {
            [] => return Ok(()),
            [(index, _)] => ("apply the command at", *index),
            [(index, _), ..] => ("apply the batch from", *index),
        };
        MachineCall { action, group: self.id, index }.run(|| {
            self.machine.enter_version(self.position.sessions.version);
            let timed = self.group.map(|group| (group, group.replica.host.clock.now()));
            let span = tracing::debug_span!("apply", index, commands = commands.len());
            span.in_scope(|| self.machine.try_apply_batch(commands, answers))?;
            if let Some((group, began)) = timed {
                group.apply_times.observe(group.replica.host.clock.now().since(began));
            }
            let found = answers.len();
            let wanted = commands.len();
            if found != wanted {
                return Err(format!("it gave {found} answers to {wanted} commands").into());
            }
            let answered = origins.drain(..).zip(answers.drain(..));
            for ((index, _), (Origin { own, session }, answer)) in commands.drain(..).zip(answered)
            {
                if session.is_none() {
                    self.answers.plain.extend(own.map(|own| (own, answer)));
                    continue;
                }
                if let Ok(encoded) = M::encode_answer(&answer) {
                    self.position.sessions.keep(index, encoded);
                }
                self.answers.once.extend(own.map(|own| (own, Ok(answer))));
            }
            Ok(())
        })
    }

    fn hash(&self, index: u64) {
        let Some(group) = self.group else { return };
        if index <= self.position.on_disk || !group.hashes.begin(index) {
            return;
        }
        let call = MachineCall::snapshot(group.replica.group, index);
        let state = call.run(|| self.machine.freeze_state()).ok();
        let behind = Arc::clone(group);
        let job = move || behind.hashes.end(index, state);
        if group.replica.host.jobs.run("hash", Box::new(job)).is_err() {
            group.hashes.end(index, None);
        }
    }
}
