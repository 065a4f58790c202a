//! The buckets of etcd's database that describe the cluster. Those with its data are
//! [`quorate_etcd_kv::transfer`]'s.
//!
//! Source: etcd `server/storage/schema/bucket.go`, `server/etcdserver/api/membership/member.go`.

use quorate_etcd_proto::etcdserverpb::Member;
use serde::{Deserialize, Serialize};

pub(crate) const CLUSTER: &str = "cluster";
pub(crate) const MEMBERS: &str = "members";
pub(crate) const META: &str = "meta";
pub(crate) const CLUSTER_BUCKETS: [&str; 4] = [CLUSTER, MEMBERS, "members_removed", META];

pub(crate) const CLUSTER_FACTS: &[u8] = b"quorate/cluster";
pub(crate) const CLUSTER_VERSION: &[u8] = b"clusterVersion";
pub(crate) const CONF_STATE: &[u8] = b"confState";
pub(crate) const CONSISTENT_INDEX: &[u8] = b"consistent_index";
pub(crate) const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";
pub(crate) const MEMBER_LOCATIONS: &[u8] = b"quorate/homes";
pub(crate) const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
pub(crate) const TIMELINE: &[u8] = b"quorate/timeline";
pub(crate) const STORAGE_VERSION: &[u8] = b"storageVersion";
pub(crate) const TERM: &[u8] = b"term";

/// The first version of etcd whose database records its version.
pub(crate) const VERSIONED_SINCE: (u32, u32) = (3, 6);
/// The newest version whose database is known.
pub(crate) const VERSION_NEWEST: (u32, u32) = (3, 7);

/// A value of [`MEMBERS`], as JSON.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct MemberRow {
    pub(crate) id: u64,
    #[serde(rename = "peerURLs", deserialize_with = "or_default")]
    pub(crate) peer_urls: Vec<String>,
    #[serde(rename = "isLearner")]
    pub(crate) is_learner: bool,
    pub(crate) name: String,
    #[serde(rename = "clientURLs", deserialize_with = "or_default")]
    pub(crate) client_urls: Vec<String>,
}

/// Go writes `null` for an empty list, as in the promotion of a learner.
fn or_default<'de, D: serde::Deserializer<'de>>(json: D) -> Result<Vec<String>, D::Error> {
    Ok(Option::deserialize(json)?.unwrap_or_default())
}

impl MemberRow {
    /// Refuses a name or URL with a control character, which etcd allows in names.
    pub(crate) fn check_printable(&self) -> anyhow::Result<()> {
        let mut words = [&self.name].into_iter().chain(&self.peer_urls).chain(&self.client_urls);
        match words.find(|word| word.contains(char::is_control)) {
            Some(word) => anyhow::bail!(
                "{word:?} of member {:x} holds a control character: correct it in etcd first, or restore a snapshot",
                self.id
            ),
            None => Ok(()),
        }
    }
}

impl From<MemberRow> for Member {
    fn from(MemberRow { id, peer_urls, is_learner, name, client_urls }: MemberRow) -> Self {
        Self { id, name, peer_ur_ls: peer_urls, client_ur_ls: client_urls, is_learner }
    }
}

/// Major and minor of a version.
pub(crate) fn minor_version(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_in_a_member_are_refused() {
        let check = |json: &str| serde_json::from_str::<MemberRow>(json).unwrap().check_printable();
        check(r#"{"name": "a b", "peerURLs": ["http://a:1"]}"#).unwrap();
        for json in
            [r#"{"name": "a\r"}"#, r#"{"peerURLs": ["\n"]}"#, r#"{"clientURLs": ["\u001b"]}"#]
        {
            assert!(check(json).unwrap_err().to_string().contains("control character"), "{json}");
        }
    }
}
