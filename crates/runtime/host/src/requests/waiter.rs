//! The receiver of one answer: a task or a callback.

use std::{fmt, sync::Arc};

use crate::{
    Error,
    oneshot::{Slot, WakeBatch},
};

/// Runs on the thread that has the answer. It must be quick, since that thread serves all requests.
type Callback<T> = Box<dyn FnOnce(Result<T, Error>) + Send>;

/// The receiver of one answer.
pub enum Waiter<T> {
    /// A client's task.
    Task(Arc<Slot<Result<T, Error>>>),
    /// A quick callback.
    Call(Callback<T>),
}

impl<T> Waiter<T> {
    /// Whether the waiting task was dropped.
    pub fn is_abandoned(&self) -> bool {
        matches!(self, Self::Task(slot) if Arc::strong_count(slot) == 1)
    }

    /// Delivers the answer.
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
