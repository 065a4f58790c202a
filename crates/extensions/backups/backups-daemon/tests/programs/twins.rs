//! Two clusters with the same ids: a clone on copied blocks, and a restore that was repeated.

use std::{collections::BTreeSet, fs, path::Path, process::Command};

use quorate_test_support::{wait_for, wait_until};
use rustix::process::Signal;

use crate::{
    process::{Program, ctl, ctl_at_last, quorate, text},
    timelines::{Host, places, run},
};

/// Copies the files of the member in `from` over those in `to`, whose folders keep their times of
/// creation, as under a copy of the block device.
fn overwrite(home: &Path, from: &str, to: &str) {
    let script = format!("mkdir -p {to}; find {to} -type f -delete; cp -a {from}/. {to}");
    let status = Command::new("sh").current_dir(home).args(["-ec", &script]).status();
    assert!(status.is_ok_and(|status| status.success()), "{script}");
}

#[test]
fn clone_on_copied_blocks_is_noticed_when_the_original_returns() {
    for is_scheduled in [true, false] {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        let place = if is_scheduled { &places(home)[2] } else { "" };
        let [own, last] = ["own", "last"].map(|name| Host::new(home, name, "prod", place));
        let live = |value| {
            let member = own.start();
            ctl_at_last(&own.endpoint, &["put", "key", value]);
            if !is_scheduled {
                run(home, &format!("backup save saved --endpoints {}", own.endpoint)).unwrap();
            }
            member
        };
        let starts = || {
            let found =
                Command::new("find").current_dir(home).args(["-path", "*/starts/*/*"]).output();
            found.unwrap().stdout
        };
        // A restart is no clone.
        for value in ["first", "second", "astray"] {
            if value == "astray" {
                overwrite(home, "own", "original");
            }
            let before = starts();
            let member = live(value);
            if is_scheduled {
                own.save(value);
            }
            wait_until("the start is recorded", || starts() != before);
            member.end(Signal::TERM);
            last.restore("saved --to-latest --dry-run").unwrap();
        }
        overwrite(home, "original", "own");
        let member = live("third");
        if !is_scheduled {
            assert!(last.restore("saved --to-latest").unwrap_err().contains("the same disks"));
            let claim = ctl(&own.endpoint, &["archive", "claim", text(&home.join("saved"))]);
            assert!(claim.unwrap_err().contains("a new repository"));
            continue;
        }
        own.await_rival(true);
        assert!(last.restore("saved --to-latest").unwrap_err().contains("may be production"));
        ctl(&own.endpoint, &["archive", "claim"]).unwrap();
        own.await_rival(false);
        wait_for(|| last.restore("saved --to-latest"));
        drop(member);
        let _last = last.start();
        assert_ne!(last.value(), "astray");
    }
}

/// Two continuations of one process then collide, as two starts do.
#[test]
fn each_backup_of_one_run_has_a_start_of_its_own() {
    for place in [None, Some(1), Some(2)] {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        let place = place.map_or_else(String::new, |it: usize| places(home)[it].clone());
        let [own, last] = ["own", "last"].map(|name| Host::new(home, name, "prod", &place));
        let member = own.start();
        ctl_at_last(&own.endpoint, &["put", "key", "value"]);
        let mut starts = BTreeSet::new();
        wait_until("four starts are recorded", || {
            if place.is_empty() {
                run(home, &format!("backup save saved --endpoints {}", own.endpoint)).unwrap();
            }
            let filter = ["-path", "*/starts/*/*", "!", "-name", ".*"];
            let found = Command::new("find").current_dir(home).args(filter).output().unwrap();
            starts.extend(String::from_utf8(found.stdout).unwrap().lines().map(str::to_owned));
            starts.len() >= 4
        });
        member.end(Signal::TERM);
        last.restore("saved --to-latest --dry-run").unwrap();
    }
}

#[test]
fn members_of_two_restores_to_one_point_ignore_each_other() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let seed = Host::new(home, "seed", "prod", "");
    let member = seed.start();
    ctl(&seed.endpoint, &["snapshot", "save", text(&home.join("file.db"))]).unwrap();
    drop(member);
    let hosts = ["a", "b", "c"].map(|name| Host::new(home, name, "prod", ""));
    let path = |host: &Host<'_>| home.join(format!("{}.yaml", host.name));
    let files = hosts.each_ref().map(|host| fs::read_to_string(path(host)).unwrap());
    let peers = hosts
        .iter()
        .zip(&files)
        .map(|(host, file)| format!("{}={}", host.name, file.split_once("m=").unwrap().1.trim()));
    let peers = peers.collect::<Vec<_>>().join(",");
    for (host, file) in hosts.iter().zip(&files) {
        let (own, _) = file.split_once("initial-cluster: ").unwrap();
        let own = own.replace("name: m", &format!("name: {}", host.name));
        fs::write(path(host), format!("{own}initial-cluster: {peers}\n")).unwrap();
        host.restore("file.db").unwrap();
    }
    let start = |host: &Host<'_>| {
        Program::start_in(home, &format!("server --config-file {}.yaml", host.name))
    };
    let [a, b, c] = &hosts;
    for (host, value) in [(a, "first"), (c, "second")] {
        let members = [host, b].map(start);
        ctl_at_last(&host.endpoint, &["put", "key", value]);
        wait_until("the log has the directories", || {
            run(home, &format!("log print {}", host.name))
                .is_ok_and(|it| it.to_lowercase().contains("director"))
        });
        ctl_at_last(&host.endpoint, &["put", "key", value]);
        for member in members {
            member.end(Signal::TERM);
        }
        fs::remove_dir_all(home.join("b")).unwrap();
        b.restore("file.db").unwrap();
    }
    let _members = [a, c].map(start);
    for host in [a, c] {
        wait_until("the doctor reports the other log", || {
            let doctor = quorate().args(["ctl", "--endpoints", &host.endpoint, "doctor"]).output();
            String::from_utf8(doctor.unwrap().stdout).unwrap().contains("[log-conflict")
        });
    }
    assert!(ctl(&a.endpoint, &["put", "key", "mixed", "--command-timeout=3s"]).is_err());
}
