//! The facts about earlier descriptions that a backup from their time cannot know.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Access, Record};

/// The changes of rights that a directory has made, and that its last description does not show.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Past {
    /// The highest serial number that was superseded. Records with a lower one are its ancestors.
    pub(crate) superseded: u64,
    /// For each name that was retired and reused, the serial number at which its new user began.
    pub(crate) reused_names: BTreeMap<String, u64>,
    /// The last prefix of each user that became plain or was retired.
    pub(crate) last_prefixes: BTreeMap<String, LastPrefix>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastPrefix {
    pub(crate) prefix: String,
    /// The serial number of the first description without it.
    pub(crate) until: u64,
}

impl Past {
    /// Notes what `next` changes. The steps of `written` may never have run, so it counts only if
    /// the running `cluster` cannot be asked.
    pub fn note(&mut self, written: &Record, next: &Record, cluster: Option<&Access>) {
        let in_force = match cluster {
            // An unreadable record refuses the whole run.
            Some(access) => Record::all_in(access, &next.token).unwrap_or_default(),
            None => vec![written.clone()],
        };
        for name in next.users.keys().filter(|it| !written.users.contains_key(*it)) {
            let is_retired =
                in_force.iter().chain([written]).any(|it| it.retired_users.contains(name));
            if is_retired && cluster.is_none_or(|it| !it.users.contains_key(name)) {
                self.reused_names.insert(name.clone(), next.serial);
            }
        }
        // The newest record comes last, and wins.
        for (name, prefix) in in_force.iter().rev().flat_map(|it| &it.users) {
            if let Some(prefix) = prefix.clone().filter(|_| next.prefix_of(name).is_none()) {
                self.last_prefixes.insert(name.clone(), LastPrefix { prefix, until: next.serial });
            }
        }
    }

    /// Notes that the directory follows a lost one from this serial number on. The lost one's
    /// record is right as it is, whatever this copy has noted on its own way.
    pub fn supersede(&mut self, serial: u64) {
        self.superseded = self.superseded.max(serial);
        let ends = self.last_prefixes.values_mut().map(|it| &mut it.until);
        self.reused_names.values_mut().chain(ends).for_each(|it| *it = serial.min(*it));
    }

    /// The names whose users in an earlier backup lose rights that they had then.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        let others = self.last_prefixes.keys().filter(|it| !self.reused_names.contains_key(*it));
        self.reused_names.keys().chain(others)
    }
}
