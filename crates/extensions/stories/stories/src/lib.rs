//! `quorate demo --show NAME`: one fault or change on real members under load, with its result.
//!
//! A story prints what it has observed, and fails if a promise is broken. Its faults come from
//! outside the members: signals, and the proxies of `demo --topology`. Only `slow_member` runs
//! inside one.
//!
//! In a terminal a story waits for its `viewer`, narrates in the console, and leaves the cluster
//! running.

mod bank;
mod client;
mod cluster;
mod load;
mod slow_member;
mod story;
mod viewer;

use std::{io::ErrorKind, path::Path};

use anyhow::{Context, Result, ensure};
use quorate_assembly::Extension;
use quorate_daemon::{
    DaemonExtension,
    demo::{self, Signals, Story, StoryDemo},
};

use crate::{
    cluster::{Setup, Stopped},
    viewer::Title,
};

/// The extension `stories`.
#[derive(Debug)]
pub struct Stories;

impl Extension for Stories {
    fn name(&self) -> &'static str {
        "stories"
    }
}

impl DaemonExtension for Stories {
    fn story_demo(&self) -> Option<StoryDemo> {
        Some(run)
    }
}

fn run(story: Story, port: u16, home: &Path, signals: Signals) -> Result<()> {
    if story == Story::SlowDisk && demo::is_node() {
        return slow_member::run(port, home);
    }
    check_empty(home)?;
    let play = match story {
        Story::LeaderDies => story::raft::leader_dies,
        Story::Partition => story::raft::partition,
        Story::ReplaceMember => story::replace::replace_member,
        Story::FencedLock => story::lock::fenced_lock,
        Story::HotShard => story::shard::hot_shard,
        Story::SlowDisk => story::leader::slow_disk,
        Story::SiteCutOff => story::site::site_cut_off,
        Story::FarLeader => story::leader::far_leader,
        Story::LeaderLies => return story::leader::leader_lies(),
    };
    let (name, summary) = story.described();
    let watched = viewer::is_present().then_some(Title { name, summary });
    match play(Setup { port, home: home.to_owned(), signals, watched }) {
        Err(error) if error.is::<Stopped>() || is_unread(&error) => Ok(()),
        outcome => outcome,
    }
}

/// Whether the output's reader has left, as `head` does. That is no failure whose logs are needed.
fn is_unread(error: &anyhow::Error) -> bool {
    error.downcast_ref::<std::io::Error>().is_some_and(|it| it.kind() == ErrorKind::BrokenPipe)
}

/// A story kills members and deletes their data, so it takes none that it has not made.
fn check_empty(directory: &Path) -> Result<()> {
    let name = directory.display();
    let is_empty = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => true,
        listed => listed.with_context(|| format!("read the directory {name}"))?.next().is_none(),
    };
    ensure!(
        is_empty,
        "{name} is not empty, and a story damages its members: give --data-dir a new directory, or leave it out"
    );
    Ok(())
}
