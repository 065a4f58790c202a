//! What keeps a member from serving though its process is well, told where an operator looks: in the log, in `Status.errors` (the
//! column ERRORS of `ctl endpoint status`) and as the reason in `/health`.
//!
//! Three kinds. Peers send what this member can't take in: above all a leader whose log differs from what is committed here, which
//! it will send again for ever. There is no leader. And the disk hangs, whatever this member is to the others. Each may last for
//! days, so a line comes at first and then now and then, with how often it happened meanwhile, never with each message.

use std::{fmt, time::Duration};

use quorate_host::{LinePace, nanoseconds};
use quorate_proto::etcdserverpb::Member;
use quorate_raft::{Mono, NodeId};

use crate::config::ServerConfig;
use crate::members;
use crate::shared::Shared;

/// This many election timeouts without a leader are worth a line; a usual election takes two at most.
const ELECTIONS_MAX: u32 = 3;

/// Watches whether the disk answers.
#[derive(Debug, Default)]
pub(crate) struct DiskMonitor {
    pace: LinePace,
    /// There was a line, and nothing has said since that it is over.
    told: bool,
}

impl DiskMonitor {
    /// Looks once, and logs what is to be told. What the log side does now has taken `busy_for`.
    pub(crate) fn tick(&mut self, shared: &Shared, busy_for: Option<Duration>) {
        match stall(&shared.config, busy_for) {
            Some(lasted) if self.pace.is_due(shared.host.clock.now()) => {
                self.told = true;
                let (seconds, data_dir) = (lasted.as_secs(), shared.config.data_dir.display());
                tracing::warn!(seconds, %data_dir, "the disk hangs: a write or a read of the log has not ended");
            }
            Some(_) => {}
            // The pace stays: a disk may hang again and again.
            None if std::mem::take(&mut self.told) => tracing::info!("the disk answers again"),
            None => {}
        }
    }
}

/// How long the disk has hung in what the log side does, if it hangs: for an election's time, after which a leader gives up.
fn stall(config: &ServerConfig, busy_for: Option<Duration>) -> Option<Duration> {
    busy_for.filter(|busy| *busy >= config.election_timeout)
}

/// The same as an error of this member, for people.
pub(crate) fn disk_error(shared: &Shared) -> Option<String> {
    let seconds = stall(&shared.config, shared.host.log_busy_for())?.as_secs();
    Some(format!("the disk hangs: a write or a read of the log has not ended for {seconds} s"))
}

/// A file that is known to be damaged, as an error of this member, for people.
pub(crate) fn damage_error(shared: &Shared) -> Option<String> {
    let damage = shared.config.known_damage.as_ref()?;
    Some(format!(
        "a file is damaged, and nobody could replace this member when it started: {damage}"
    ))
}

/// Watches whether there is a leader.
#[derive(Debug, Default)]
pub(crate) struct LeaderMonitor {
    pace: LinePace,
    /// There was a line, and nothing has said since that it is over.
    told: bool,
}

/// What is worth a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum News {
    /// No leader, for so many nanoseconds by now.
    Leaderless(u64),
    /// A leader again, after that was told.
    Over,
}

impl LeaderMonitor {
    /// Looks once, and logs what is to be told.
    pub(crate) fn tick(&mut self, shared: &Shared) {
        let since = shared.replica.status.leaderless_since();
        match self.news(shared.host.clock.now(), since, shared.config.election_timeout) {
            None => {}
            Some(News::Over) => tracing::info!("there is a leader again"),
            Some(News::Leaderless(lasted_ns)) => {
                let seconds = Duration::from_nanos(lasted_ns).as_secs();
                let members = members::list(shared);
                let others = members.iter().filter(|one| one.id != shared.host.identity.me.0);
                let is_reached = |one: &&Member| shared.metrics.peer(one.id).active.get() > 0;
                let (connected, unreachable): (Vec<_>, Vec<_>) = others.partition(is_reached);
                let is_outvoted = !unreachable.is_empty()
                    && connected.iter().any(|one| NodeId(one.id).is_witness());
                let (connected, unreachable) = (Names(connected), Names(unreachable));
                tracing::warn!(
                    seconds,
                    term = shared.replica.status.term().0,
                    %unreachable,
                    %connected,
                    "no leader: nothing is written, and only serializable reads are answered"
                );
                if is_outvoted {
                    tracing::warn!(%unreachable, "a witness may know of writes that this member lacks: start who is unreachable");
                }
            }
        }
    }

    fn news(&mut self, now: Mono, since: Option<Mono>, election: Duration) -> Option<News> {
        let Some(since) = since else {
            let told = std::mem::take(self).told;
            return told.then_some(News::Over);
        };
        let lasted_ns = now.since(since);
        let long = lasted_ns >= nanoseconds(election * ELECTIONS_MAX);
        if !long || !self.pace.is_due(now) {
            return None;
        }
        self.told = true;
        Some(News::Leaderless(lasted_ns))
    }
}

/// Members as `name (URLs)`.
struct Names<'a>(Vec<&'a Member>);

impl fmt::Display for Names<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (nth, member) in self.0.iter().enumerate() {
            let comma = if nth == 0 { "" } else { ", " };
            let name = if member.name.is_empty() { "not started" } else { &member.name };
            write!(f, "{comma}{name} ({})", member.peer_ur_ls.join(" "))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, atomic::AtomicU64};

    use bytes::Bytes;
    use quorate_etcd::backend::Backend;
    use quorate_node::{Entry, PeerMessage};
    use quorate_raft::{EntryId, EntryKind, EntryMeta, Index, Message, Term};
    use quorate_storage::vfs::MemoryVfs;

    use super::*;
    use crate::config::ServerConfig;
    use crate::{SYSTEM_GROUP, testing};

    const SECOND: u64 = 1_000_000_000;

    fn at(seconds: u64) -> Mono {
        Mono(seconds * SECOND)
    }

    /// An append of empty entries of these terms behind `prev`, all of them committed.
    fn append(prev: (u64, u64), terms: &[u64]) -> PeerMessage {
        let entry = |&term: &u64| Entry {
            meta: EntryMeta { term: Term(term), kind: EntryKind::Noop, bytes: 0 },
            payload: Bytes::new(),
        };
        let commit = Index(prev.1 + terms.len() as u64);
        let message = Message::AppendEntries {
            term: Term(5),
            prev: EntryId { term: Term(prev.0), index: Index(prev.1) },
            entries: terms.iter().map(entry).collect(),
            commit,
            round: 0,
        };
        PeerMessage::Raft { group: SYSTEM_GROUP, message }
    }

    #[test]
    fn a_log_that_conflicts_below_its_commit_is_told_in_the_status() {
        let (vfs, now) = (Arc::new(MemoryVfs::new()), Arc::new(AtomicU64::new(0)));
        let url = |port| vec![format!("http://localhost:{port}")];
        let initial_cluster =
            [("default", 2380), ("other", 2480)].map(|(name, port)| (name.into(), url(port)));
        let config =
            ServerConfig { initial_cluster: initial_cluster.into(), ..ServerConfig::default() };
        let mut server = testing::started(&vfs, &now, config);
        let members = server.handle.membership();
        let leader = members.members.keys().copied().find(|id| *id != members.me).unwrap();
        let mut hear = |message| {
            server.handle.take_peer_message(leader, message);
            for _ in 0..3 {
                server.turn().unwrap();
            }
            server.handle.status().errors
        };
        assert!(hear(append((0, 0), &[1, 1, 3])).is_empty());
        assert!(hear(append((3, 3), &[5])).is_empty());
        let errors = hear(append((2, 2), &[5]));
        let expected = "entry 2 is committed here with term 1, and the leader has one of term 2";
        assert!(errors.len() == 1 && errors[0].contains(expected), "{errors:?}");
    }

    /// A follower on a disk that hung was silent, and so was everybody else.
    #[test]
    fn a_disk_that_hangs_is_told_until_it_answers() {
        let (vfs, now) = (Arc::new(MemoryVfs::new()), Arc::new(AtomicU64::new(1)));
        let server = testing::started(&vfs, &now, ServerConfig::default());
        let shared = &server.handle.0;
        let mut watch = DiskMonitor::default();
        let mut told = |lasted_ns: Option<u64>| {
            watch.tick(shared, lasted_ns.map(Duration::from_nanos));
            watch.told
        };
        assert!(!told(Some(SECOND - 1)), "a slow write is none");
        assert!(told(Some(SECOND)));
        assert!(!told(None));
        assert!(
            !told(Some(SECOND)),
            "a disk that hangs again and again once wrote two lines each time"
        );
        let stall = |lasted_ns| stall(&shared.config, Some(Duration::from_nanos(lasted_ns)));
        assert_eq!((stall(SECOND - 1), stall(SECOND)), (None, Some(Duration::from_secs(1))));
    }

    #[test]
    fn a_missing_leader_is_told_now_and_then_and_its_return_once() {
        let mut watch = LeaderMonitor::default();
        let told: Vec<u64> = (0..=30)
            .filter(|&second| watch.news(at(second), Some(at(1)), Duration::from_secs(1)).is_some())
            .collect();
        assert_eq!(told, [4, 14, 24], "not in a usual election");
        let mut over = || watch.news(at(31), None, Duration::from_secs(1));
        assert_eq!((over(), over()), (Some(News::Over), None));
        let again = watch.news(at(34), Some(at(31)), Duration::from_secs(1));
        assert_eq!(again, Some(News::Leaderless(3 * SECOND)));
    }
}
