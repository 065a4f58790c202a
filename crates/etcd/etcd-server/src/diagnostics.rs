//! Reports why a running member cannot serve: in the log, in `Status.errors` (the column ERRORS of
//! `ctl endpoint status`) and as the reason in `/health`.
//!
//! There are three causes. Peers send messages that this member rejects, above all a leader whose
//! log conflicts with what is committed here, and that resends for ever. There is no leader. Or the
//! disk hangs, whatever the member's role. Each may last for days, so it is logged at first and
//! then at intervals with a count, never for each message.

use std::{fmt, time::Duration};

use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::Member;
use quorate_host::{WarningThrottle, nanoseconds};
use quorate_raft::{Mono, NodeId};

use crate::members;
use crate::shared::Shared;

/// The election timeouts without a leader before a warning. A normal election takes at most two.
const ELECTIONS_MAX: u32 = 3;

/// Logs when the disk hangs and when it recovers.
#[derive(Debug, Default)]
pub(crate) struct DiskMonitor {
    pace: WarningThrottle,
    /// A warning was logged, and the recovery not yet.
    told: bool,
}

impl DiskMonitor {
    /// Checks the disk. The log side's current operation has taken `busy_for`.
    pub(crate) fn tick(&mut self, shared: &Shared, busy_for: Option<Duration>) {
        match stall(&shared.config, busy_for) {
            Some(lasted) if self.pace.is_due(shared.host.clock.now()) => {
                self.told = true;
                let seconds = lasted.as_secs();
                let data_dir = shared.config.data_dir.display();
                tracing::warn!(seconds, %data_dir, "the disk hangs: a write or a read of the log has not ended");
            }
            Some(_) => {}
            // Keep the rate limit: a disk may hang repeatedly.
            None if std::mem::take(&mut self.told) => tracing::info!("the disk answers again"),
            None => {}
        }
    }
}

/// How long the log side's operation has hung, once that exceeds an election timeout, after which a
/// leader steps down.
fn stall(config: &ServerConfig, busy_for: Option<Duration>) -> Option<Duration> {
    busy_for.filter(|busy| *busy >= config.election_timeout)
}

/// The status error for a hanging disk.
pub(crate) fn disk_error(shared: &Shared) -> Option<String> {
    let seconds = stall(&shared.config, shared.host.log_busy_for())?.as_secs();
    Some(format!("the disk hangs: a write or a read of the log has not ended for {seconds} s"))
}

/// The status error for a file that is known to be damaged.
pub(crate) fn damage_error(shared: &Shared) -> Option<String> {
    let damage = shared.config.known_damage.as_ref()?;
    Some(format!(
        "a file is damaged, and this member could not be replaced when it started: {damage}"
    ))
}

/// Logs when there is no leader and when there is one again.
#[derive(Debug, Default)]
pub(crate) struct LeaderMonitor {
    pace: WarningThrottle,
    /// A warning was logged, and the recovery not yet.
    told: bool,
}

/// An event to log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum News {
    /// There has been no leader for this many nanoseconds.
    Leaderless(u64),
    /// There is a leader again, after a warning.
    Over,
}

impl LeaderMonitor {
    /// Checks for a leader.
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
                let connected = Names(connected);
                let unreachable = Names(unreachable);
                tracing::warn!(
                    seconds,
                    term = shared.replica.status.term().0,
                    %unreachable,
                    %connected,
                    "no leader: nothing is written, and only serializable reads are answered"
                );
                if is_outvoted {
                    tracing::warn!(%unreachable, "a witness may know of writes that this member lacks: start the unreachable members");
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
    use quorate_etcd_api::backend::Backend;
    use quorate_node::{Entry, PeerMessage};
    use quorate_raft::{EntryId, EntryKind, EntryMeta, Index, Message, Term};
    use quorate_vfs::MemoryVfs;

    use super::*;
    use crate::{SYSTEM_GROUP, testing};
    use quorate_etcd_member::ServerConfig;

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
    fn conflict_below_the_commit_index_shows_in_the_status() {
        let vfs = Arc::new(MemoryVfs::new());
        let now = Arc::new(AtomicU64::new(0));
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
        assert!(errors[0].contains("may hold the only copy"));
    }

    /// A follower must report its hanging disk itself, since no other member notices it.
    #[test]
    fn hanging_disk_is_reported_until_it_recovers() {
        let vfs = Arc::new(MemoryVfs::new());
        let now = Arc::new(AtomicU64::new(1));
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
    fn missing_leader_is_logged_at_intervals_and_its_return_once() {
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
