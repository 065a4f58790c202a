//! After a deletion, a compaction and `defrag`, no file of a real member holds the value.

use std::{fs, path::Path};

use rustix::process::Signal;

use crate::process::{Program, ctl, ctl_at_last, free_ports, local_url, quorate};

/// It has no repetition, so a compressed block would hold it as it is.
const SECRET: &str = "Zq7vKx2mWp9LbT4yHs8dNf3gRc6J";

fn holds_secret(path: &Path) -> bool {
    if path.is_dir() {
        return fs::read_dir(path).unwrap().any(|entry| holds_secret(&entry.unwrap().path()));
    }
    // A running member may have just removed the file.
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).contains(SECRET)
}

#[test]
fn defrag_erases_a_deleted_value_of_a_running_and_of_a_stopped_member() {
    let home = tempfile::tempdir().unwrap();
    let data_dir = home.path().join("m");
    let port = free_ports();
    let endpoint = local_url(port);
    let member = Program::server(home.path(), "m", port, "--data-dir=m");
    let store_and_forget = |deleted_at: &str| {
        ctl(&endpoint, &["put", "secret", SECRET]).unwrap();
        ctl(&endpoint, &["del", "secret"]).unwrap();
        ctl(&endpoint, &["compaction", deleted_at]).unwrap();
        assert!(holds_secret(&data_dir));
    };
    ctl_at_last(&endpoint, &["get", "secret"]);
    store_and_forget("3");
    ctl(&endpoint, &["defrag", "--command-timeout=1m"]).unwrap();
    assert!(!holds_secret(&data_dir));

    store_and_forget("5");
    assert!(member.end(Signal::TERM).success());
    let offline = quorate().arg("defrag").arg("--data-dir").arg(&data_dir).output().unwrap();
    assert!(offline.status.success(), "{offline:?}");
    assert!(offline.stdout.is_empty());
    assert!(String::from_utf8_lossy(&offline.stderr).contains("up to revision 5."), "{offline:?}");
    assert!(!holds_secret(&data_dir));
    let _member = Program::server(home.path(), "m", port, "--data-dir=m");
    ctl_at_last(&endpoint, &["put", "later", "1"]);
}
