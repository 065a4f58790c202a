//! The layer of a [standby](crate::standby).

use std::marker::PhantomData;

use super::{Applier, Applying};
use crate::{
    Command, ReadError, Reader, Reply,
    standby::{StandbyRecord, StandbyRefusal},
};

/// Applies a standby's commands, refuses its clients' writes, and records the first one after a
/// take-over.
pub(crate) struct Standby<Next>(PhantomData<Next>);

impl<Next: Applier> Applier for Standby<Next> {
    fn apply(cx: &mut Applying<'_, '_>, command: Command) -> Result<Reply, ReadError> {
        if let Command::Standby(command) = command {
            command.change.map_or(Ok(()), |change| cx.standby(change))?;
            return Ok(Reply::Members);
        }
        let gate = cx.layers.standby;
        if !gate.has_record || !command.is_refused_by_standby() {
            return Next::apply(cx, command);
        }
        if let Some(refusal) = gate.refusal {
            return Err(refusal.into());
        }
        // These close the way back to the source only if they change a key.
        let may_be_idle = matches!(command, Command::Txn(_) | Command::LeaseCheckpoint(_));
        let revision = cx.run.state.revision;
        let reply = Next::apply(cx, command)?;
        if gate.is_unwritten && (!may_be_idle || cx.run.state.revision > revision) {
            cx.note_written()?;
        }
        Ok(reply)
    }
}

impl Reader {
    /// The reason why this state takes no writes of clients, if it is a standby's.
    pub fn standby_refusal(&self) -> Option<StandbyRefusal> {
        self.layers.standby.refusal
    }

    /// As [`Reader::standby_refusal`], for a member that was given a source. An unused key space is
    /// about to become a standby, and a used one never will.
    pub fn refusal_with_source(&self) -> Option<StandbyRefusal> {
        use StandbyRefusal::{Loading, NotEmpty};
        if self.layers.standby.has_record {
            return self.standby_refusal();
        }
        Some(if self.revision() == 1 && self.auth().revision() == 1 { Loading } else { NotEmpty })
    }

    /// The record of a cluster that is or was a standby.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn standby(&self) -> Result<Option<StandbyRecord>, ReadError> {
        Ok(crate::standby::read(&**self.view())?)
    }
}
