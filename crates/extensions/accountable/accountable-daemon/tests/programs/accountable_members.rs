//! Accountable members that lose their directories or start on an earlier cluster's, and certified
//! commits through crashes and snapshots.

use std::{fs, path::PathBuf};

use quorate_test_support::Wait;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::process::{
    Program, cluster_flag, ctl, ctl_at_last, free_ports, quorate, signing_flags, text, wait_logged,
};

const NAMES: [&str; 3] = ["a", "b", "c"];

struct Members {
    running: [Option<Program>; 3],
    home: TempDir,
    port: u16,
}

impl Members {
    /// None of them runs yet.
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let init = ["pki", "init", "pki", "--members", "a,b,c"];
        assert!(quorate().current_dir(&home).args(init).output().unwrap().status.success());
        Self { running: [None, None, None], home, port: free_ports() }
    }

    fn url(&self, member: usize, more: usize) -> String {
        format!("http://127.0.0.1:{}", usize::from(self.port) + 100 * member + more)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn start(&mut self, members: &[usize]) {
        let ports = [0, 100, 200].map(|offset| self.port + offset);
        let all = cluster_flag(NAMES.into_iter().zip(ports));
        for &member in members {
            let name = NAMES[member];
            let flags = format!(
                "--data-dir {name} {all} --consensus accountable {} --snapshot-count 4 \
                 --snapshot-catchup-entries 1",
                signing_flags(name)
            );
            self.running[member] =
                Some(Program::server(self.home.path(), name, ports[member], &flags));
        }
    }

    fn end(&mut self, members: &[usize], signal: Signal) {
        for &member in members {
            self.running[member].take().unwrap().end(signal);
        }
    }

    /// Runs a command in the members' home. An error has its standard error.
    fn run(&self, line: &str) -> Result<(), String> {
        let output = quorate().current_dir(&self.home).args(line.split(' ')).output().unwrap();
        let problem = || String::from_utf8_lossy(&output.stderr).into_owned();
        output.status.success().then_some(()).ok_or_else(problem)
    }

    /// Replaces the directory of `member` by the restore of `backup`.
    fn restore(&self, member: usize, backup: &str) -> Result<(), String> {
        let all = cluster_flag(NAMES.into_iter().zip([0, 100, 200].map(|more| self.port + more)));
        let name = NAMES[member];
        let url = self.url(member, 1);
        _ = fs::remove_dir_all(self.path(name));
        self.run(&format!(
            "snapshot restore {backup} --name {name} --data-dir {name} {all} \
             --initial-advertise-peer-urls {url}"
        ))
    }

    #[track_caller]
    fn expect(&self, member: usize, line: &str, wanted: &str) {
        let words = line.split(' ').collect::<Vec<_>>();
        let wait = Wait::begin();
        loop {
            let printed = ctl_at_last(&self.url(member, 0), &words);
            if printed.contains(wanted) {
                return;
            }
            wait.pause(format_args!("{line}: no {wanted:?} in {printed}"));
        }
    }

    /// Bootstraps the cluster so that `b` and `c` never meet, and waits until each member has the
    /// directories that its peers signed.
    fn bootstrap_apart(&mut self) {
        self.start(&[0, 1]);
        self.expect(0, "audit status", "Signed directories: 2");
        self.end(&[1], Signal::KILL);
        self.start(&[2]);
        self.expect(2, "audit status", "Signed directories: 3");
        self.end(&[2], Signal::KILL);
        self.start(&[1]);
        self.expect(1, "audit status", "Signed directories: 3");
    }

    /// Waits until `b` has been refused by `c`, and asserts that the two have no quorum.
    fn assert_refused(&self) {
        wait_logged(&self.path("b.log"), "was removed or has lost its directory");
        let read = ctl(&self.url(2, 0), &["get", "acked", "--command-timeout=2s"]);
        assert!(read.is_err(), "{read:?}");
    }

    fn assert_no_misdeed(&self) {
        let root = self.path("pki/root.pub");
        self.expect(0, &format!("audit --trusted-root-file {}", text(&root)), "no misdeed found");
    }
}

#[test]
fn wiped_member_is_refused_by_one_that_never_met_it() {
    let mut members = Members::new();
    members.bootstrap_apart();
    members.expect(0, "put acked yes", "OK");
    members.end(&[0, 1], Signal::KILL);
    fs::remove_dir_all(members.path("b")).unwrap();
    members.start(&[1, 2]);
    members.assert_refused();
    members.start(&[0]);
    members.expect(2, "get acked", "yes");
}

#[test]
fn directory_of_an_earlier_cluster_costs_no_write() {
    let mut members = Members::new();
    members.bootstrap_apart();
    members.end(&[0, 1], Signal::TERM);
    fs::rename(members.path("b"), members.path("earlier")).unwrap();
    for name in ["a", "c"] {
        fs::remove_dir_all(members.path(name)).unwrap();
    }
    // The new `b` never runs, so the new `c` knows nothing of it.
    members.start(&[0, 2]);
    members.expect(2, "put acked yes", "OK");
    members.end(&[0], Signal::KILL);
    fs::rename(members.path("earlier"), members.path("b")).unwrap();
    members.start(&[1]);
    wait_logged(&members.path("c.log"), "was removed or has lost its directory");
    members.start(&[0]);
    for member in [0, 2] {
        members.expect(member, "get acked", "yes");
    }
}

#[test]
fn certified_commits_outlast_snapshots_and_crashes() {
    let mut members = Members::new();
    members.start(&[0, 1, 2]);
    members.expect(2, "audit certify-commits", "Certified commits: on");
    members.end(&[2], Signal::KILL);
    for value in 0..20 {
        members.expect(0, &format!("put early {value}"), "OK");
    }
    // A clean stop makes a checkpoint, behind which the log is cut.
    members.end(&[0, 1], Signal::TERM);
    members.start(&[0, 2]);
    // Each certificate now needs the signature of the member that gets the snapshot.
    members.expect(2, "get early", "19");
    wait_logged(&members.path("c.log"), "installed a snapshot");
    members.expect(2, "put late 1", "OK");
    members.end(&[0, 2], Signal::KILL);
    members.start(&[0, 1, 2]);
    for member in 0..3 {
        members.expect(member, "get late", "1");
        members.expect(member, "put late 1", "OK");
    }
    members.assert_no_misdeed();
}

#[test]
fn restore_refuses_a_revoked_key_and_a_level_without_certified_commits() {
    let mut members = Members::new();
    members.start(&[0, 1, 2]);
    members.expect(0, "audit certify-commits", "Certified commits: on");
    members.end(&[2], Signal::KILL);
    members.run("pki revoke pki --member c --serial 1").unwrap();
    let revocation = members.path("pki/members/c/revoked-1.pem");
    members.expect(0, &format!("audit revoke-key {}", text(&revocation)), "c, serial 1, revoked");
    members.run(&format!("ctl --endpoints {} snapshot save saved", members.url(0, 0))).unwrap();
    members.end(&[0, 1], Signal::KILL);
    let refusal = members.restore(2, "saved --feature-level 4").unwrap_err();
    assert!(refusal.contains("the backup has certified commits"), "{refusal}");
    members.restore(2, "saved").unwrap();
    members.start(&[2]);
    wait_logged(&members.path("c.log"), "this key was revoked or replaced");
}
