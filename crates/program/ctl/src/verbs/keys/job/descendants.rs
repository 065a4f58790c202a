//! All processes that descend from this one.
//!
//! A process group would miss every child that makes a group or a session of its own, and would
//! take the terminal from the command. So this process adopts the orphans among its descendants.
//! Each living one is then below one of its children, and a child stays listed until it is reaped.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::process::ExitStatusExt,
    path::Path,
    process::ExitStatus,
    time::Duration,
};

use anyhow::{Context, ensure};
use rustix::{
    io::Errno,
    process::{Pid, RawPid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, wait},
};
use tokio::signal::unix::{self, SignalKind};

/// The pause between two rounds of `SIGKILL`. A process may fork during a round.
const KILL_PAUSE: Duration = Duration::from_millis(10);

/// The processes that this one starts from now on, and all that those start.
#[derive(Debug)]
pub(in crate::verbs::keys) struct Descendants {
    /// The children that a shell left to this process when it replaced itself by it.
    inherited: BTreeSet<RawPid>,
    child_ended: unix::Signal,
}

impl Descendants {
    /// Makes this process the parent of its descendants' orphans.
    pub(in crate::verbs::keys) fn adopt() -> anyhow::Result<Self> {
        let me = getpid();
        ensure!(
            fs::read_link("/proc/self").is_ok_and(|it| it == Path::new(&me.to_string())),
            "the command's processes could not be found, and might outlive the lock: mount /proc \
             for this process's PID namespace"
        );
        set_child_subreaper(Some(me)).context("adopt the command's orphans")?;
        let inherited = children_by_parent()?.remove(&me.as_raw_pid()).unwrap_or_default();
        let child_ended = unix::signal(SignalKind::child())?;
        Ok(Self { inherited: inherited.into_iter().collect(), child_ended })
    }

    /// This process's own children among them.
    pub(super) fn children(&self) -> io::Result<Vec<RawPid>> {
        Ok(self.own(&mut children_by_parent()?))
    }

    fn own(&self, tree: &mut BTreeMap<RawPid, Vec<RawPid>>) -> Vec<RawPid> {
        let mut children = tree.remove(&getpid().as_raw_pid()).unwrap_or_default();
        children.retain(|child| !self.inherited.contains(child));
        children
    }

    /// Sends `signal` to all of them, parents first, and returns them.
    pub(super) fn signal(&self, signal: Signal) -> io::Result<Vec<RawPid>> {
        let mut tree = children_by_parent()?;
        let mut all = self.own(&mut tree);
        let mut next = 0;
        while let Some(&process) = all.get(next) {
            send(process, signal);
            all.extend(tree.remove(&process).unwrap_or_default());
            next += 1;
        }
        Ok(all)
    }

    /// Waits for the end of a child, and reaps it; `None` if no child is left. It can be cancelled.
    pub(super) async fn next_end(&mut self) -> io::Result<Option<(Pid, ExitStatus)>> {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((child, status))) => {
                    self.inherited.remove(&child.as_raw_pid());
                    return Ok(Some((child, ExitStatus::from_raw(status.as_raw()))));
                }
                Ok(None) => _ = self.child_ended.recv().await,
                Err(Errno::CHILD) => return Ok(None),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Kills all of them, and waits until none is left.
    pub(in crate::verbs::keys) async fn kill(&mut self) -> io::Result<()> {
        while !self.signal(Signal::KILL)?.is_empty() {
            tokio::time::sleep(KILL_PAUSE).await;
            while let Ok(Some((child, _))) = wait(WaitOptions::NOHANG) {
                self.inherited.remove(&child.as_raw_pid());
            }
        }
        Ok(())
    }
}

/// Signals a process. One that has ended needs no signal, and one of another user is waited for.
pub(super) fn send(process: RawPid, signal: Signal) {
    if let Some(process) = Pid::from_raw(process) {
        let _ = kill_process(process, signal);
    }
}

fn children_by_parent() -> io::Result<BTreeMap<RawPid, Vec<RawPid>>> {
    let mut tree = BTreeMap::<_, Vec<_>>::new();
    for entry in fs::read_dir("/proc")? {
        let entry = entry?;
        let Some(process) = entry.file_name().to_str().and_then(|it| it.parse().ok()) else {
            continue;
        };
        // A process that has ended meanwhile has no file.
        if let Some(parent) = fs::read(entry.path().join("stat")).ok().and_then(|it| parent(&it)) {
            tree.entry(parent).or_default().push(process);
        }
    }
    Ok(tree)
}

/// The parent in a line `PID (NAME) STATE PARENT ...`, whose name can hold any bytes.
fn parent(stat: &[u8]) -> Option<RawPid> {
    let fields = stat.rsplit(|byte| *byte == b')').next()?;
    str::from_utf8(fields).ok()?.split_whitespace().nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    #[test]
    fn name_of_a_process_does_not_hide_its_parent() {
        assert_eq!(super::parent(b"7 (a) S 1 \xff) R 42 7 7 0"), Some(42));
    }
}
