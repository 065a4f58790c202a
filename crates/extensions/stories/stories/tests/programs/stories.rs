//! What `quorate demo --show` refuses, and how it stops. `.ci/run` plays the stories.

use rustix::process::Signal;

use crate::process::{Program, free_ports, lines_until, quorate, text, wait_closed};

#[test]
fn story_and_its_slow_member_take_no_existing_data() {
    let home = tempfile::tempdir().unwrap();
    let kept = home.path().join("node3/kept");
    std::fs::create_dir(kept.parent().unwrap()).unwrap();
    std::fs::write(&kept, "data").unwrap();
    let port = free_ports().to_string();
    for story in ["replace-member", "slow-disk"] {
        let mut command = quorate();
        command.args(["demo", "--show", story, "--port", &port, "--data-dir", text(home.path())]);
        let ran = command.env("QUORATE_STOP_WITH_PARENT", "1").output().unwrap();
        let error = String::from_utf8_lossy(&ran.stderr);
        assert!(!ran.status.success() && error.contains("a story damages its members"), "{error}");
        assert!(kept.exists());
    }
}

#[test]
fn interrupted_story_stops_its_members() {
    let port = free_ports();
    let mut story = Program::start(&["demo", "--show", "slow-disk", "--port", &port.to_string()]);
    lines_until(&mut story.stdout, "Watch it at");
    assert!(story.end(Signal::INT).success());
    for step in [0, 100, 200] {
        wait_closed(port + step);
    }
}

#[test]
fn story_whose_reader_has_left_keeps_no_data() {
    let home = tempfile::tempdir().unwrap();
    let mut command = quorate();
    command.args(["demo", "--show", "leader-dies", "--port", &free_ports().to_string()]);
    let mut story = command.env("TMPDIR", home.path()).spawn().unwrap();
    drop(story.stdout.take());
    assert!(story.wait().unwrap().success());
    assert_eq!(std::fs::read_dir(home.path()).unwrap().count(), 0);
}
