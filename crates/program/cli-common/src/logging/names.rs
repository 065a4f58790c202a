//! The names of members, beside their ids in the log.
//!
//! The layers that write most lines know only ids, so the names are added here: `peer-name` beside
//! an id field `peer`, and one field `names` for the ids within the message and other texts. Texts
//! stay unchanged, since programs match etcd's and operators copy commands from them.

use std::collections::{BTreeSet, VecDeque};

use parking_lot::RwLock;
use quorate_etcd_proto::etcdserverpb::Member;
use quorate_host::Identity;
use serde_json::{Map, Value};

/// The most names that are kept. Lines mention a member after its removal, so the oldest name is
/// evicted only to make room.
const LOG_NAMES_MAX: usize = 256;
/// A shorter word within a text is treated as a count or a port. One id in 2^32 is that short.
const ID_DIGITS_MIN: usize = 9;

static NAMES: RwLock<Names> = RwLock::new(Names(VecDeque::new()));

/// Ids with their names, the most recently seen last.
#[derive(Debug, Default)]
struct Names(VecDeque<(u64, String)>);

/// Records the members that a member knew at its first start.
pub fn learn_first(identity: &Identity) {
    let mut names = NAMES.write();
    identity.members.values().for_each(|one| names.learn(one.id.0, &one.name, &one.peer_urls));
}

/// Records those, and this member under `name`: a member that joined is not among them.
pub fn learn_own(identity: &Identity, name: &str) {
    NAMES.write().learn(identity.me.0, name, &[]);
    learn_first(identity);
}

/// Records the current members.
pub fn learn(members: &[Member]) {
    let mut names = NAMES.write();
    for one in members {
        names.learn(one.id, &one.name, &one.peer_ur_ls);
    }
}

/// Adds the names of the members that a line mentions.
pub(super) fn add(message: &str, fields: &mut Map<String, Value>) {
    NAMES.read().add(message, fields);
}

impl Names {
    /// A member has no name before its first start; until then its first peer URLs stand in.
    fn learn(&mut self, id: u64, name: &str, peer_urls: &[String]) {
        let place = self.0.iter().position(|(known, _)| *known == id);
        let before = place.and_then(|place| self.0.remove(place)).map(|(_, name)| name);
        let names = [name.to_owned(), before.unwrap_or_default(), peer_urls.join(",")];
        let Some(name) = names.into_iter().find(|name| !name.is_empty()) else { return };
        if self.0.len() == LOG_NAMES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((id, name));
    }

    fn add(&self, message: &str, fields: &mut Map<String, Value>) {
        let mut added = Map::new();
        let mut within = self.within(message).collect::<BTreeSet<_>>();
        for (key, text) in fields.iter().filter_map(|(key, value)| Some((key, value.as_str()?))) {
            if let Some(name) = self.of(text, 16) {
                added.insert(format!("{}-name", key.trim_end_matches("-id")), name.into());
            } else {
                within.extend(self.within(text));
            }
        }
        if !within.is_empty() {
            added.insert("names".into(), Vec::from_iter(within).join(",").into());
        }
        fields.extend(added);
    }

    /// `ID=NAME` for each id in a text. The Raft library writes its own in decimal.
    fn within(&self, text: &str) -> impl Iterator<Item = String> {
        let words = text.split(|letter: char| !letter.is_ascii_alphanumeric());
        words.filter(|word| word.len() >= ID_DIGITS_MIN).filter_map(|word| {
            let name = self.of(word, 16).or_else(|| self.of(word, 10))?;
            Some(format!("{word}={name}"))
        })
    }

    fn of(&self, word: &str, radix: u32) -> Option<&str> {
        let id = u64::from_str_radix(word, radix).ok()?;
        self.0.iter().find(|(known, _)| *known == id).map(|(_, name)| name.as_str())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ids_are_named_in_fields_and_within_texts() {
        let mut names = Names::default();
        names.learn(0x8e9e_05c5_2164_694d, "n1", &[]);
        names.learn(12_345_678_901, "", &["http://n2:2380".to_owned()]);
        names.learn(0x2380, "short", &[]);
        let why = "node 12345678901 at n2:2380 is no member";
        let mut line = json!({ "remote-id": "2dfdc1c35", "why": why });
        names.add("member 8e9e05c52164694d was removed", line.as_object_mut().unwrap());
        let expected = json!({
            "remote-id": "2dfdc1c35",
            "remote-name": "http://n2:2380",
            "why": why,
            "names": "12345678901=http://n2:2380,8e9e05c52164694d=n1",
        });
        assert_eq!(line, expected);
    }

    #[test]
    fn the_name_that_was_not_heard_of_for_longest_makes_room() {
        let mut names = Names::default();
        for id in 2..1000 {
            names.learn(1, "stays", &[]);
            names.learn(id, "passes", &[]);
        }
        assert_eq!(names.0.len(), LOG_NAMES_MAX);
        let known = ["1", "2", "998"].map(|id| names.of(id, 10));
        assert_eq!(known, [Some("stays"), None, Some("passes")]);
    }
}
