//! Joining: a process without a usable directory learns its identity from the other members.

use std::{
    collections::BTreeSet,
    fs,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, anyhow, bail, ensure};
use quorate_host::{Identity, RecoveredIdentity};
use quorate_net::Damaged;
use quorate_vfs::{RealVfs, Vfs, write_durably};

use super::LocalFile;
use crate::{
    Config,
    error::REPLACE_ADVICE,
    process::{Roster, successor},
    replicated::Record,
    transport::Link,
};

/// The pause before the others are asked again.
const PAUSE: Duration = Duration::from_millis(100);
/// The file whose modification time is when a damaged member was last replaced here.
const REPLACED_FILE: &str = "replaced";
/// A member whose disk is damaged again within this time is not replaced automatically.
const KEEPS_AT_LEAST: Duration = Duration::from_hours(24);

/// The identity that the cluster gives a process with an empty directory.
#[derive(Clone, Debug)]
pub(crate) struct Admitted {
    pub(super) identity: Identity,
    pub(super) hints: Vec<Record>,
}

impl Admitted {
    fn new(roster: &Roster, own: &Record) -> Self {
        let hints = roster.known.iter().filter(|record| record.is_live()).cloned().collect();
        Self { identity: roster.identity_of(own.node), hints }
    }
}

/// Asks all addresses at once. Also returns why some gave no roster.
fn ask(
    link: &dyn Link,
    addresses: &BTreeSet<String>,
    damaged: Option<Damaged>,
) -> (Vec<Roster>, String) {
    let mut rosters = Vec::new();
    let mut silent = Vec::new();
    thread::scope(|scope| {
        let begin = |address| {
            let ask = move || {
                let roster = Roster::decode(&link.inquire(address, damaged)?);
                roster
                    .with_context(|| format!("{address} is not a member with a compatible release"))
            };
            thread::Builder::new().name("inquire".into()).spawn_scoped(scope, ask)
        };
        for asking in addresses.iter().map(String::as_str).map(begin).collect::<Vec<_>>() {
            let asked = asking.context("start a thread");
            match asked.and_then(|it| it.join().unwrap_or_else(|_| Err(anyhow!("a panic")))) {
                Ok(roster) => rosters.push(roster),
                Err(error) => silent.push(format!("{error:#}")),
            }
        }
    });
    (rosters, silent.into_iter().flat_map(|why| ["; ".to_owned(), why]).collect())
}

/// The addresses of other members in the configuration.
fn configured_others(config: &Config) -> BTreeSet<String> {
    let all = config.members.values().chain(config.seeds.iter().flatten());
    all.filter(|address| **address != config.address()).cloned().collect()
}

/// Finds the identity of a process with an empty directory; `None` for an initial member. An
/// initial member that may bootstrap asks once, in case it was replaced or has lost its directory.
/// Any other retries until its request timeout, since the others may learn of it a little later.
pub(crate) fn admission(config: &Config, link: &dyn Link) -> anyhow::Result<Option<Admitted>> {
    let mut addresses = configured_others(config);
    let began = Instant::now();
    if let Some(seed) = addresses.iter().find(|address| !config.is_address(address)) {
        bail!("the seed {seed:?} is not host:port");
    }
    let may_bootstrap = config.seeds.is_none() && config.founds_implicitly;
    loop {
        let (rosters, silent) = ask(link, &addresses, None);
        let outcome = admit(config, &rosters);
        let is_initial_member = may_bootstrap && matches!(outcome, Ok(None));
        if is_initial_member || matches!(outcome, Ok(Some(_))) {
            return outcome;
        }
        if began.elapsed() >= config.start_timeout() || addresses.is_empty() {
            outcome?;
            let me = config.me;
            let address = config.address();
            ensure!(
                config.seeds.is_some(),
                "{} holds no member, and no running cluster awaits a new member {me}{silent}. If \
                 it has never run, open it once with `Start::Found`. If its disk is lost, \
                 {REPLACE_ADVICE}; use `Config::join` if no other initial member runs",
                config.data_dir.display()
            );
            ensure!(
                !rosters.is_empty(),
                "member {me} cannot join: no other member answers{silent}"
            );
            bail!(
                "member {me} cannot join: no cluster of this name lists it at {address}. Call \
                 `Member::add_voter` or `Member::add_learner` on a member first"
            );
        }
        let listed = rosters.iter().filter(|it| it.name_hash == config.name_hash());
        let listed =
            listed.flat_map(|it| &it.known).filter(|it| it.is_live() && it.id != config.me);
        addresses.extend(listed.map(|record| record.address.clone()));
        thread::sleep(PAUSE);
    }
}

/// Derives the identity of a process with an empty directory from these rosters; `None` if they do
/// not list it, or list it as an initial member that has never started.
pub(crate) fn admit(config: &Config, rosters: &[Roster]) -> anyhow::Result<Option<Admitted>> {
    let me = config.me;
    let address = config.address();
    let bootstrapped = config.identity()?.cluster_id;
    let is_ours = |roster: &&Roster| {
        let lists_us = roster.known.iter().any(|it| it.id == me && it.address == address);
        roster.cluster_id == bootstrapped || (roster.name_hash == config.name_hash() && lists_us)
    };
    let ours = || rosters.iter().filter(is_ours);
    let Some(newest) = ours().max_by_key(|roster| roster.applied) else {
        // After a forced new cluster, emptied initial members would begin a second one with no
        // data.
        let named = rosters.iter().filter(|roster| roster.name_hash == config.name_hash());
        let fellow = named
            .flat_map(|roster| &roster.known)
            .find(|it| it.id != me && config.members.get(&it.id) == Some(&it.address));
        let Some(Record { id, .. }) = fellow else { return Ok(None) };
        bail!(
            "member {me} cannot bootstrap its cluster: member {id} belongs to one that was forced, \
             restored or has other initial members. Call `Member::add_voter` on that member first"
        );
    };
    let own = newest.known.iter().find(|record| record.id == me && record.is_live());
    let own = own.with_context(|| {
        format!(
            "member {me} was removed from its cluster: call `Member::add_voter` on a member first"
        )
    })?;
    ensure!(
        !ours().any(|roster| roster.started.contains(&own.node)),
        "member {me} has run before, but {} is empty. Put its directory back as it was when the \
         member last ran, or {REPLACE_ADVICE}",
        config.data_dir.display()
    );
    let is_initial_member = newest.cluster_id == bootstrapped && own.node.0 == me;
    ensure!(
        own.follows_config || own.address == address,
        "the cluster expects member {me} at {}, and it is configured for {address}",
        own.address
    );
    Ok((!is_initial_member).then(|| Admitted::new(newest, own)))
}

/// Has the others replace this member, and gives the directory to its successor.
pub(crate) fn replace_damaged(config: &Config, link: &dyn Link) -> anyhow::Result<Admitted> {
    let vfs: Arc<dyn Vfs> = Arc::new(RealVfs);
    let dir = &config.data_dir;
    let remains = RecoveredIdentity::find(&vfs, dir).context("the files' owner is unknown")?;
    let note = dir.join(REPLACED_FILE);
    let replaced_at = fs::metadata(&note).and_then(|found| found.modified());
    ensure!(
        !replaced_at.is_ok_and(|at| at.elapsed().unwrap_or_default() < KEEPS_AT_LEAST),
        "it was replaced less than a day ago, so the disk can't be trusted; remove {} to have it \
         replaced once more",
        note.display()
    );
    let local = LocalFile::read(&*vfs, dir)?.context("the directory has no file `library`")?;
    let RecoveredIdentity { identity: Identity { cluster_id, me, members }, directory } = &remains;
    let mut addresses = configured_others(config);
    addresses.extend(members.values().flat_map(|member| member.peer_urls.clone()));
    addresses.extend(local.hints.iter().map(|hint| hint.address.clone()));
    addresses.remove(&config.address());
    ensure!(!addresses.is_empty(), "no other member is known");
    let damaged = Damaged { cluster_id: *cluster_id, member: *me, directory: *directory };
    let new = successor(*me, *directory);
    let began = Instant::now();
    let admitted = loop {
        let (mut rosters, silent) = ask(link, &addresses, Some(damaged));
        rosters.retain(|roster| roster.cluster_id == *cluster_id);
        ensure!(
            !rosters.iter().any(|roster| roster.started.contains(&new)),
            "its replacement runs already, from another directory"
        );
        let mut admitted = rosters.iter().filter_map(|roster| {
            let own = roster.known.iter().find(|record| record.node == new && record.is_live())?;
            Some(Admitted::new(roster, own))
        });
        if let Some(admitted) = admitted.next() {
            break admitted;
        }
        ensure!(
            began.elapsed() < config.start_timeout(),
            "no majority of the members confirmed the replacement, or a group needs its files{silent}"
        );
        thread::sleep(PAUSE);
    };
    LocalFile { is_successor: true, hints: admitted.hints.clone(), ..local }.write(&*vfs, dir)?;
    remains.leave_to(admitted.identity.clone(), &vfs, dir)?;
    write_durably(&*vfs, &note, &[]).with_context(|| format!("write {}", note.display()))?;
    Ok(admitted)
}
