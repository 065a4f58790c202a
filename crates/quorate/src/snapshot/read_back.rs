//! Writes a state to a file. A typed state is read back from it, before anything relies on it.

use std::{
    io::{self, Read, Write},
    sync::{
        Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use anyhow::{Context, anyhow, ensure};

use super::{Draft, Head, SnapshotFile, SnapshotStore, draft::Temporary, write_frozen};
use crate::{
    FrozenState,
    command::DEPLOYS_VERSION,
    fatal::{MachineCall, catch},
    machine::{Form, TypedState},
};

impl SnapshotStore {
    /// Writes a complete file. Each form that is tried gets a new `draft`.
    pub(super) fn write_file(
        &self,
        draft: impl Fn() -> anyhow::Result<Draft>,
        head: Head,
        state: Option<FrozenState>,
    ) -> anyhow::Result<(SnapshotFile, Temporary)> {
        let Some(state) = state else { return draft()?.finish(head, false) };
        let Some(typed) = state.typed() else {
            return draft()?.fill(self.group, head, |to| write_frozen(state, to));
        };
        let replica = self.replica.get().and_then(Weak::upgrade);
        // No peer gets an initial state, and a later release of the program may have to read it.
        let host = replica.as_ref().map(|it| &it.host).filter(|_| head.applied.index.0 > 0);
        let may_be_older = host.is_some_and(|host| host.command_version() < DEPLOYS_VERSION);
        let forms = if may_be_older { Form::COMPACT } else { Form::ALL };
        Form::first_readable(forms, |form| {
            let write =
                |to: &mut dyn Write| catch(|| typed.write(form, to).map_err(|it| anyhow!(it)));
            let (file, name) = draft()?.fill(self.group, head.clone(), write)?;
            self.read_back(&file, typed, form)?;
            Ok((file, name))
        })
    }

    fn read_back(
        &self,
        file: &SnapshotFile,
        state: &dyn TypedState,
        form: Form,
    ) -> anyhow::Result<()> {
        file.read_state(|from| {
            let outcome =
                state.read_back(form, &mut UntilClosed { from, is_closed: &self.is_closed });
            ensure!(!self.is_closed(), "the member has ended");
            outcome.context(MachineCall::snapshot(self.group, file.head.applied.index.0))
        })
    }
}

/// Ends a read-back early, since a member that stops waits for it.
struct UntilClosed<'a> {
    from: &'a mut dyn Read,
    is_closed: &'a AtomicBool,
}

impl Read for UntilClosed<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if self.is_closed.load(Relaxed) { Ok(0) } else { self.from.read(to) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_ends_once_the_store_is_closed() {
        let is_closed = AtomicBool::new(false);
        let mut from = UntilClosed { from: &mut io::repeat(1), is_closed: &is_closed };
        assert_eq!(from.read(&mut [0; 2]).unwrap(), 2);
        is_closed.store(true, Relaxed);
        assert_eq!(from.read(&mut [0; 2]).unwrap(), 0);
    }
}
