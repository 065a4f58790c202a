//! Who waits for an answer.

use std::{fmt, sync::Arc};

use crate::{
    Error,
    oneshot::{Slot, WakeBatch},
};

/// What is done with an answer on the thread that has it. Short: that thread serves everybody.
type Callback<T> = Box<dyn FnOnce(Result<T, Error>) + Send>;

/// Who waits for an answer.
pub enum Waiter<T> {
    /// A client's task.
    Task(Arc<Slot<Result<T, Error>>>),
    /// Something short to do.
    Call(Callback<T>),
}

impl<T> Waiter<T> {
    /// Whether the task that waited has gone.
    pub fn is_abandoned(&self) -> bool {
        matches!(self, Self::Task(slot) if Arc::strong_count(slot) == 1)
    }

    /// Gives the answer.
    pub fn give(self, outcome: Result<T, Error>, batch: &mut WakeBatch) {
        match self {
            Self::Task(slot) => slot.fill(outcome, batch),
            Self::Call(call) => call(outcome),
        }
    }
}

impl<T> fmt::Debug for Waiter<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Task(_) => "Task",
            Self::Call(_) => "Call",
        })
    }
}
