//! The leak check: once all faults are healed and all clients have left, no member may hold any
//! resource for them.

use std::sync::{Arc, Weak};

use quorate_engine::View;
use quorate_etcd_server::{held_by_apply, held_by_raft};

use super::{
    member::{Member, Running},
    world::World,
};

/// The views that a member has published. Only the newest may be alive at the end.
#[derive(Debug, Default)]
pub(super) struct Views(Vec<Weak<dyn View>>);

impl Views {
    /// Notes the view that is published now.
    pub(super) fn note(&mut self, view: &Arc<dyn View>) {
        let newest = Arc::downgrade(view);
        if self.0.last().is_some_and(|known| known.ptr_eq(&newest)) {
            return;
        }
        self.0.retain(|known| known.strong_count() > 0);
        self.0.push(newest);
    }

    /// The number of live views other than the newest.
    fn pinned(&self) -> usize {
        let alive = self.0.iter().filter(|known| known.strong_count() > 0);
        alive.count().saturating_sub(1)
    }
}

impl World {
    /// Disconnects every client without notifying its member.
    pub(super) fn dismiss_clients(&mut self) {
        let revision = self.members.iter().filter_map(|one| Some(one.reader()?.revision())).max();
        let now = self.now;
        self.sessions.iter_mut().for_each(|session| session.disconnect(now, &mut self.history));
        for watcher in &mut self.watchers {
            watcher.end(revision.unwrap_or(1), &mut self.history.watches);
        }
        self.sessions.clear();
        self.watchers.clear();
        self.slow_readers.clear();
    }

    /// Describes a resource that is still held, if any.
    pub(super) fn held(&self) -> Option<String> {
        let ghosts = self.lost.iter().filter(|host| host.strong_count() > 0).count();
        if ghosts > 0 {
            return Some(format!("{ghosts} processes that ended are still in memory"));
        }
        self.members.iter().find_map(|member| {
            let what = held_by(member)?;
            Some(format!("member {} still holds {what}", member.number))
        })
    }
}

impl Running {
    /// Whether an old state is kept for one client, and for nothing else.
    pub(super) fn keeps_one_state(&self) -> bool {
        let held = self.handle.held();
        let count = |of: &str| held.iter().find(|(what, _)| *what == of).map_or(0, |held| held.1);
        let others = self.backlog.len() + count("snapshots being sent");
        count("old states shown to clients") == 1 && others == 0 && self.views.pinned() > 0
    }
}

fn held_by(member: &Member) -> Option<String> {
    let running = member.running.as_ref()?;
    let Running { handle, raft, views, .. } = running;
    let beside = [("views of old states", views.pinned()), ("jobs", running.backlog.len())];
    let all = [handle.held(), held_by_raft(raft), held_by_apply(&running.apply()), beside.to_vec()]
        .concat();
    let kept = all.into_iter().find(|(_, count)| *count > 0);
    let kept = kept.map(|(what, count)| format!("{count} {what}"));
    kept.or_else(|| {
        let files = member.disk.files();
        let names = files.iter().map(|(path, _)| path.display().to_string());
        let left = names.into_iter().find(|name| LEFTOVERS.iter().any(|end| name.ends_with(end)));
        left.map(|name| format!("the file {name}"))
    })
}

/// The suffixes of temporary files, which exist only during an operation.
const LEFTOVERS: [&str; 3] = [".incoming", ".new", ".tmp"];
