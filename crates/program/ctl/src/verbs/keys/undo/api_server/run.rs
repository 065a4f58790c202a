//! Carries out the tasks of a [`Schedule`] on a plan, and reports each object's fate.

use std::collections::BTreeMap;

use quorate_cli_common::{
    CliError,
    progress::{ProgressReporter, ProgressUnit},
};
use quorate_undo::schedule::{Mode, Schedule, State, Task};

use super::{
    manifests::Manifests,
    report::{Fate, Report},
    writer::{Writer, Written, joined},
};
use crate::{args::coded, verbs::keys::undo::plan::Plan};

pub(super) struct Run<'a> {
    writer: Writer,
    mode: Mode,
    plan: &'a mut Plan,
    report: &'a mut Report,
    schedule: Schedule,
    /// Each step's place in the plan.
    offsets: Vec<u64>,
    /// The fate and the note of each write that is refused, or not linked yet.
    unfinished: BTreeMap<usize, (Fate, String)>,
    /// Why each refused link was.
    unlinked: BTreeMap<usize, String>,
}

impl<'a> Run<'a> {
    pub(super) async fn of(
        mut writer: Writer,
        mode: Mode,
        plan: &'a mut Plan,
        report: &'a mut Report,
    ) -> Result<Self, CliError> {
        let mut schedule = Schedule::new(mode);
        let mut offsets = Vec::new();
        plan.rewind()?;
        for _ in 0..plan.steps {
            let entry = plan.next()?;
            schedule.add(writer.item(&entry).await?).map_err(|why| coded(1, why))?;
            offsets.push(entry.offset);
        }
        let unfinished = BTreeMap::new();
        Ok(Self {
            writer,
            mode,
            plan,
            report,
            schedule,
            offsets,
            unfinished,
            unlinked: <_>::default(),
        })
    }

    /// Returns whether a refusal holds objects back, or in a preview would.
    pub(super) async fn send(mut self, manifests: Option<&Manifests>) -> Result<bool, CliError> {
        let open = self.schedule.states().filter(|it| *it == State::Open).count();
        let progress =
            ProgressReporter::begin("send", ProgressUnit::Items("objects"), Some(open as u64));
        let mut sent = Ok(());
        while sent.is_ok()
            && let Some(task) = self.schedule.next_task()
        {
            let is_new = matches!(task, Task::Write(it) if !self.unfinished.contains_key(&it));
            progress.add(is_new.into());
            sent = self.carry_out(task, manifests).await;
        }
        progress.finish();
        self.report_rest(sent.is_ok())?;
        sent.map(|()| self.schedule.is_holding() && self.mode != Mode::DespiteRefusals)
    }

    async fn carry_out(
        &mut self,
        task: Task,
        manifests: Option<&Manifests>,
    ) -> Result<(), CliError> {
        let (Task::Write(index) | Task::Link(index)) = task;
        let entry = self.plan.at(self.offsets.get(index).copied().unwrap_or_default())?;
        let Written { mut fate, mut state, mut note, objects } = match self.unfinished.get(&index) {
            Some((fate, first)) if task == Task::Link(index) => {
                let mut linked = self.writer.link(&entry.step, *fate).await?;
                if linked.state == State::Done {
                    linked.note = joined([first.clone(), linked.note]);
                }
                linked
            }
            Some(_) | None => self.writer.write(&entry.step).await?,
        };
        // A repeated run must not succeed without it, and remove its old value with the plan.
        if state == State::Done && fate != Fate::Altered {
            self.plan.mark_done(&entry)?;
        }
        if let Some(manifests) = manifests {
            if fate == Fate::Unchecked && objects.is_empty() {
                fate = Fate::Refused;
                state = State::Refused;
                note.push_str("; without a dry run there is no manifest");
            }
            objects.iter().try_for_each(|it| manifests.add(it, self.schedule.is_holding()))?;
        }
        // A dry run leaves nothing to link.
        if self.mode == Mode::Preview && state == State::Written {
            state = State::Done;
        }
        self.schedule.record(task, state);
        if state == State::Done {
            self.unfinished.remove(&index);
            self.report.add(&entry.step.key, fate, &note);
        } else if state == State::Unlinked {
            self.unlinked.insert(index, note);
        } else {
            self.unfinished.insert(index, (fate, note));
        }
        Ok(())
    }

    /// Reports the steps that stay in the plan. After a failure, only the refusals are known.
    fn report_rest(&mut self, has_ended: bool) -> anyhow::Result<()> {
        for (index, (state, offset)) in self.schedule.states().zip(&self.offsets).enumerate() {
            let (fate, note) = match state {
                State::Refused | State::Dispensable => {
                    (Fate::Refused, self.unfinished.get(&index).map_or("", |(_, note)| note))
                }
                State::Unlinked => {
                    (Fate::Refused, self.unlinked.get(&index).map_or("", String::as_str))
                }
                State::Open if has_ended => (Fate::Held, "it may need an object that is refused"),
                State::Written if has_ended => (Fate::Held, "it exists, and waits for its owner"),
                State::Open | State::Written | State::Done => continue,
            };
            self.report.add(&self.plan.at(*offset)?.step.key, fate, note);
        }
        Ok(())
    }
}
