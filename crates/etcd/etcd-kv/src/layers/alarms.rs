//! The layer of [alarms](crate::cluster::alarm).

use std::marker::PhantomData;

use quorate_engine::View;
use quorate_etcd_proto::etcdserverpb::{self as pb, AlarmType};

use super::{Applier, Applying};
use crate::{Command, Error, ReadError, Reader, Reply, RequestError, cluster::alarm};

/// Raises and clears alarms, and refuses the commands that they block.
pub(crate) struct Alarms<Next>(PhantomData<Next>);

impl<Next: Applier> Applier for Alarms<Next> {
    fn apply(cx: &mut Applying<'_, '_>, command: Command) -> Result<Reply, ReadError> {
        let Command::Alarm(request) = command else {
            cx.layers.alarms.admit(&command)?;
            return Next::apply(cx, command);
        };
        let alarms = alarm::apply(&mut cx.run.staged, request)?;
        cx.layers.alarms = Raised::load(&cx.run.staged)?;
        Ok(Reply::Alarm(pb::AlarmResponse { header: Some(cx.run.header()), alarms }))
    }
}

/// The kinds of alarm that any member has raised.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Raised {
    pub nospace: bool,
    pub corrupt: bool,
}

impl Raised {
    pub(super) fn load(view: &dyn View) -> Result<Self, Error> {
        let alarms = alarm::all(view)?;
        let any = |kind: AlarmType| alarms.iter().any(|alarm| alarm.alarm == kind as i32);
        Ok(Self { nospace: any(AlarmType::Nospace), corrupt: any(AlarmType::Corrupt) })
    }

    pub(crate) fn admit(self, command: &Command) -> Result<(), RequestError> {
        if self.corrupt && command.changes_data() {
            return Err(RequestError::Corrupt);
        }
        if self.nospace && command.takes_space() {
            return Err(RequestError::NoSpace);
        }
        Ok(())
    }
}

impl Reader {
    /// Whether the space alarm is raised by any member.
    pub fn is_out_of_space(&self) -> bool {
        self.layers.alarms.nospace
    }

    /// Whether the corruption alarm is raised by any member.
    pub fn is_corrupt(&self) -> bool {
        self.layers.alarms.corrupt
    }

    /// The raised alarms, by kind and member.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn alarms(&self) -> Result<Vec<pb::AlarmMember>, ReadError> {
        Ok(alarm::all(&**self.view())?)
    }
}
