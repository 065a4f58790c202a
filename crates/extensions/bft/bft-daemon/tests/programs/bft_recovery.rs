//! The ways out of trouble with `--consensus bft`, on real processes.

use std::{fs, path::Path, process::Output};

use crate::process::{
    Program, cluster_flag, ctl, ctl_at_last, free_ports, port_flags, quorate, signing_flags,
    wait_logged,
};

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// The directory and the ports of four initial members and a later member.
struct Site<'a> {
    home: &'a Path,
    ports: [u16; 5],
}

impl Site<'_> {
    fn run(&self, line: &str) -> Result<String, String> {
        let run = quorate().current_dir(self.home).args(line.split_whitespace()).output();
        let Output { status, stdout, stderr } = run.unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if status.success() { Ok(text(stdout)) } else { Err(text(stderr)) }
    }

    fn endpoints(&self, members: &[usize]) -> String {
        let urls = members.iter().map(|at| format!("http://127.0.0.1:{}", self.ports[*at]));
        urls.collect::<Vec<_>>().join(",")
    }

    fn peer(&self, at: usize) -> String {
        format!("http://127.0.0.1:{}", self.ports[at] + 1)
    }

    /// Starts a member on the directory `{kind}-{name}`.
    fn start(&self, at: usize, kind: &str, flags: &str) -> Program {
        let name = NAMES[at];
        let all = cluster_flag(NAMES.into_iter().zip(self.ports).take(at.max(3) + 1));
        let files = format!("--data-dir={kind}-{name} --log-outputs={kind}-{name}.log");
        let urls = port_flags(self.ports[at]);
        let keys = signing_flags(name);
        let line =
            format!("server --name={name} {files} {urls} {all} --consensus=bft {keys} {flags}");
        Program::start_in(self.home, &line)
    }
}

#[test]
fn survivors_give_a_backup_that_bootstraps_a_cluster_whose_members_can_change() {
    let home = tempfile::tempdir().unwrap();
    let site = Site { home: home.path(), ports: NAMES.map(|_| free_ports()) };
    site.run("pki init pki --members=a,b,c,d,e").unwrap();
    let old = [0, 1, 2, 3].map(|at| site.start(at, "old", "--backup-dir=scheduled"));
    ctl_at_last(&site.endpoints(&[0]), &["put", "precious", "data"]);
    let trust =
        format!("ctl --endpoints={} --trusted-root-file=pki/root.pub", site.endpoints(&[0]));
    assert!(site.run(&format!("{trust} get k")).unwrap_err().contains("needs --signing-key-file"));
    site.run("pki issue pki --user=app").unwrap();
    site.run(&format!("{trust} --signing-key-file=pki/users/app/signing.key snapshot save s.db"))
        .unwrap();
    assert!(site.run("export --data-dir=old-a running.db").unwrap_err().contains("in use"));
    drop(old);

    assert!(site.run("export --data-dir=old-a a.db").unwrap().starts_with("Exported height"));
    site.run("backup save saved --data-dir=old-b,old-c").unwrap();
    fs::remove_dir_all(home.path().join("old-d/bft/wal")).unwrap();
    let refusal = site.run("backup save state --data-dir=old-d").unwrap_err();
    assert!(refusal.contains("those of the last checkpoint"), "{refusal}");
    site.run("backup save state --data-dir=old-d --allow-incomplete").unwrap();
    for name in &NAMES[..4] {
        site.run(&format!("backup restore saved --consensus=bft --data-dir=new-{name}")).unwrap();
    }
    for flags in ["--consensus=bft --data-dir=old-a", "--data-dir=new-a"] {
        let refusal = site.run(&format!("backup restore saved {flags}")).unwrap_err();
        assert!(refusal.contains("not empty"), "{refusal}");
    }
    let [_a, _b, _c, d] = [0, 1, 2, 3].map(|at| site.start(at, "new", "--backup-dir=again"));
    assert_eq!(ctl_at_last(&site.endpoints(&[3]), &["get", "precious"]), "precious\ndata\n");
    wait_logged(&home.path().join("new-d.log"), "saved and verified a backup");
    assert!(fs::read_dir(home.path().join("again")).unwrap().next().is_some());

    // The new member gets the restored data by a snapshot. The old one misses its removal.
    drop(d);
    let _e = site.start(4, "new", "--initial-cluster-state=existing");
    ctl_at_last(&site.endpoints(&[0, 1, 2]), &["member", "add", "e", "--peer-urls", &site.peer(4)]);
    assert_eq!(ctl_at_last(&site.endpoints(&[4]), &["get", "precious"]), "precious\ndata\n");
    ctl_at_last(&site.endpoints(&[0, 1, 2, 4]), &["member", "remove", "d"]);
    assert!(site.start(3, "new", "").ended().0.success());
    wait_logged(&home.path().join("new-d.log"), "removed");

    site.run("pki revoke pki --member=e --serial=1").unwrap();
    let file = home.path().join("pki/members/e/revoked-1.pem");
    let said = ctl(&site.endpoints(&[0]), &["audit", "revoke-key", file.to_str().unwrap()]);
    assert!(said.unwrap().contains("e, serial 1, revoked"));
    let found = ctl(&site.endpoints(&[0]), &["doctor"]);
    assert!(found.is_err(), "{found:?}");
    wait_logged(&home.path().join("new-b.log"), "The key of e is revoked");
}
