//! Graceful shutdown, with a timeout in case the disk hangs.

use std::{
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use anyhow::{Context, bail};

/// Runs `stop` on its own thread. It announces each step before it begins; a step that takes longer
/// than `timeout` is abandoned.
///
/// # Errors
/// A step timed out; the message names it.
pub fn within(
    timeout: Duration,
    stop: impl FnOnce(&dyn Fn(&'static str)) + Send + 'static,
) -> anyhow::Result<()> {
    let (begins, steps) = mpsc::channel();
    let work = move || {
        stop(&|step| {
            // The receiver is gone only if the process is exiting.
            let _ = begins.send(step);
        });
    };
    thread::Builder::new().name("stop".into()).spawn(work).context("start a thread")?;
    let mut current = "begin to stop";
    loop {
        match steps.recv_timeout(timeout) {
            Ok(step) => current = step,
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
            Err(RecvTimeoutError::Timeout) => bail!(
                "unclean shutdown: it took more than {timeout:?} to {current}; does the disk answer? Nothing acknowledged depends on it"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
