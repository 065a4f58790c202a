//! Scripts that the model checker has saved. The files `walk-*.txt` are its random walks, which
//! break nothing and use the rarer commands.

use std::fs;

use serde_json::Value;

use super::path;
use crate::{
    counterexample::{COMMANDS_MAX, EXAMPLE, replay},
    respond,
};

fn open(file: &[u8]) -> Result<Value, String> {
    let response = respond("POST", "/counterexample", file);
    serde_json::from_str(&response.body).map_err(|_| response.body)
}

/// Replays the scripts of a folder, and compares each node with the status that they record.
fn check_folder(folder: &str) {
    for file in fs::read_dir(path(folder)).unwrap() {
        let script = fs::read_to_string(file.unwrap().path()).unwrap();
        let (world, _) = replay(&script).unwrap_or_else(|reason| panic!("{reason}\n{script}"));
        for view in world.nodes.iter().map(|node| node.view().unwrap()) {
            let start = format!("{} {:?} term={} ", view.id, view.role, view.term);
            let log =
                format!(" commit={} last={} durable={}", view.commit, view.last, view.durable);
            let is_shown = |line: &str| line.starts_with(&start) && line.contains(&log);
            assert!(script.lines().any(is_shown), "{start}{log}\n{script}");
        }
    }
}

#[test]
fn counterexamples_end_as_in_the_model_checker() {
    check_folder("testdata");
    #[cfg(feature = "mutants")]
    check_folder("../../../quorate-raft/testdata/mutants");
}

#[test]
fn counterexample_opens_as_editors_save_it() {
    let plain = open(EXAMPLE.as_bytes()).unwrap();
    assert_eq!(plain["violation"]["property"], "Linearizable reads");
    let windows = format!("\u{feff}{}", EXAMPLE.replace('\n', " \r\n"));
    let wide: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(open(windows.as_bytes()).unwrap(), plain);
    assert_eq!(open(&wide).unwrap(), plain);
}

#[test]
fn bad_or_long_counterexample_is_refused() {
    let long = "(sync 1 count=1)\n".repeat(COMMANDS_MAX + 1);
    for (old, new, reason) in [
        ("(cluster", "(", "this is no counterexample"),
        ("--bound E", "--bound G", "has a witness"),
        ("read-locally", "core-999", "unknown bug `core-999`"),
        ("due 1", "due 4", "line 5: a node must be a number from 1 to 3"),
        ("due 1 election", "sing", "line 5: unknown command `sing`"),
        ("PreVote t1", "PreVote t2", "line 6: no message `PreVote t2"),
        ("(due 1 election)", &long, "at most 500 commands"),
    ] {
        let error = open(EXAMPLE.replace(old, new).as_bytes()).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}
