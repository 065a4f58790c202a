//! The end of a server that was told to stop, also when its disk is not there for it.

use std::{
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use anyhow::{Context, bail};

/// Runs `stop` on a thread of its own. It says before each of its steps what that is to do; one that takes longer than `patience` is not
/// waited for.
///
/// # Errors
/// What was not done.
pub(super) fn within(
    patience: Duration,
    stop: impl FnOnce(&dyn Fn(&'static str)) + Send + 'static,
) -> anyhow::Result<()> {
    let (begins, steps) = mpsc::channel();
    let work = move || {
        stop(&|step| {
            // Nobody listens any more: the process ends.
            let _ = begins.send(step);
        });
    };
    thread::Builder::new().name("stop".into()).spawn(work).context("start a thread")?;
    let mut current = "begin to stop";
    loop {
        match steps.recv_timeout(patience) {
            Ok(step) => current = step,
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
            Err(RecvTimeoutError::Timeout) => bail!(
                "not stopped in order: it took more than {patience:?} to {current}; does the disk answer? Nothing acknowledged depends on it"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It once waited for ever.
    #[test]
    fn a_step_that_hangs_is_named_and_not_waited_for() {
        let (_held, hangs) = mpsc::channel::<()>();
        let error = within(Duration::from_millis(50), move |step| {
            step("answer");
            step("write the log");
            let _ = hangs.recv();
        });
        let error = error.unwrap_err().to_string();
        assert!(error.contains("to write the log; does the disk answer?"), "{error}");
    }

    #[test]
    fn a_stop_that_ends_is_waited_for() {
        let (done, ended) = mpsc::channel();
        within(Duration::from_mins(1), move |_| done.send(()).unwrap()).unwrap();
        assert_eq!(ended.try_recv(), Ok(()));
    }
}
