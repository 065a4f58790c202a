//! The output of `endpoint health`, `status` and `hashkv`.

use std::time::Duration;

use quorate_cli_common::{go, output};
use quorate_etcd_proto::etcdserverpb::{HashKvResponse, StatusResponse};
use serde::Serialize;

use crate::print::{Answer, Lines, Table, json};

/// Whether an endpoint is healthy.
#[derive(Debug)]
pub(super) struct Health {
    pub(super) endpoint: String,
    pub(super) took: Duration,
    /// `None` if it is healthy.
    pub(super) error: Option<String>,
}

/// The health of all endpoints.
#[derive(Debug)]
pub(super) struct Healths(pub(super) Vec<Health>);

/// An endpoint's response.
#[derive(Debug)]
pub(super) struct EndpointResponse<T> {
    pub(super) endpoint: String,
    pub(super) answer: T,
}

/// The status of all endpoints.
#[derive(Debug)]
pub(super) struct Statuses(pub(super) Vec<EndpointResponse<StatusResponse>>);

/// The hashes of all endpoints.
#[derive(Debug)]
pub(super) struct Hashes(pub(super) Vec<EndpointResponse<HashKvResponse>>);

impl Answer for Healths {
    fn simple(&self, out: &mut Lines) {
        for health in &self.0 {
            let endpoint = &health.endpoint;
            match &health.error {
                None => out.line(format_args!(
                    "{endpoint} is healthy: successfully committed proposal: took = {}",
                    health.took()
                )),
                Some(error) => output::complain(format_args!(
                    "{endpoint} is unhealthy: failed to commit proposal: {error}"
                )),
            }
        }
    }

    fn fields(&self, out: &mut Lines) {
        for health in &self.0 {
            out.quoted("Endpoint", health.endpoint.as_bytes());
            out.field("Health", health.error.is_none());
            out.field("Took", health.took());
            out.field("Error", health.error.as_deref().unwrap_or_default());
            out.line("");
        }
    }

    fn json(&self) -> impl Serialize {
        let health = |health: &Health| HealthJson {
            endpoint: health.endpoint.clone(),
            health: health.error.is_none(),
            took: health.took(),
            error: health.error.clone(),
        };
        self.0.iter().map(health).collect::<Vec<_>>()
    }

    fn table(&self) -> Option<Table> {
        let row = |health: &Health| {
            vec![
                health.endpoint.clone(),
                health.error.is_none().to_string(),
                health.took(),
                health.error.clone().unwrap_or_default(),
            ]
        };
        Some(Table::new(&["ENDPOINT", "HEALTH", "TOOK", "ERROR"], self.0.iter().map(row)))
    }
}

#[derive(Serialize)]
struct HealthJson {
    endpoint: String,
    health: bool,
    took: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl EndpointResponse<StatusResponse> {
    fn row(&self) -> Vec<String> {
        let status = &self.answer;
        let member = status.header.as_ref().map_or(0, |header| header.member_id);
        let downgrade = status.downgrade_info.clone().unwrap_or_default();
        vec![
            self.endpoint.clone(),
            format!("{member:x}"),
            status.version.clone(),
            status.storage_version.clone(),
            size(status.db_size),
            size(status.db_size_in_use),
            self.percent_free(),
            size(status.db_size_quota),
            (status.leader == member).to_string(),
            status.is_learner.to_string(),
            status.raft_term.to_string(),
            status.raft_index.to_string(),
            status.raft_applied_index.to_string(),
            status.errors.join(", "),
            downgrade.target_version,
            downgrade.enabled.to_string(),
        ]
    }

    /// The share of the database size that is not in use.
    fn percent_free(&self) -> String {
        let size = self.answer.db_size;
        let used = self.answer.db_size_in_use;
        let percent = used.saturating_mul(100).checked_div(size).map_or(0, |used| 100 - used);
        format!("{percent}%")
    }
}

/// Go serializes a slice that was never appended to as null.
fn none_is_null<T>(list: Vec<T>) -> Option<Vec<T>> {
    (!list.is_empty()).then_some(list)
}

fn size(bytes: i64) -> String {
    go::size(u64::try_from(bytes).unwrap_or_default())
}

impl Answer for Statuses {
    fn simple(&self, out: &mut Lines) {
        self.0.iter().for_each(|asked| out.line(asked.row().join(", ")));
    }

    fn fields(&self, out: &mut Lines) {
        for EndpointResponse { endpoint, answer } in &self.0 {
            let downgrade = answer.downgrade_info.clone().unwrap_or_default();
            out.header(answer.header.as_ref());
            out.quoted("Version", answer.version.as_bytes());
            out.quoted("StorageVersion", answer.storage_version.as_bytes());
            out.field("DBSize", answer.db_size);
            out.field("DBSizeInUse", answer.db_size_in_use);
            out.field("DBSizeQuota", answer.db_size_quota);
            out.field("Leader", answer.leader);
            out.field("IsLearner", answer.is_learner);
            out.field("RaftIndex", answer.raft_index);
            out.field("RaftTerm", answer.raft_term);
            out.field("RaftAppliedIndex", answer.raft_applied_index);
            out.field("Errors", format_args!("[{}]", answer.errors.join(" ")));
            out.quoted("Endpoint", endpoint.as_bytes());
            out.quoted("DowngradeTargetVersion", downgrade.target_version.as_bytes());
            out.field("DowngradeEnabled", downgrade.enabled);
            out.line("");
        }
    }

    fn json(&self) -> impl Serialize {
        let status = |asked: &EndpointResponse<StatusResponse>| StatusJson {
            endpoint: asked.endpoint.clone(),
            status: json::message("etcdserverpb.StatusResponse", &asked.answer),
        };
        none_is_null(self.0.iter().map(status).collect())
    }

    fn table(&self) -> Option<Table> {
        let head = [
            "ENDPOINT",
            "ID",
            "VERSION",
            "STORAGE VERSION",
            "DB SIZE",
            "IN USE",
            "PERCENTAGE NOT IN USE",
            "QUOTA",
            "IS LEADER",
            "IS LEARNER",
            "RAFT TERM",
            "RAFT INDEX",
            "RAFT APPLIED INDEX",
            "ERRORS",
            "DOWNGRADE TARGET VERSION",
            "DOWNGRADE ENABLED",
        ];
        Some(Table::new(&head, self.0.iter().map(EndpointResponse::<StatusResponse>::row)))
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct StatusJson {
    endpoint: String,
    status: json::MessageJson,
}

impl Answer for Hashes {
    fn simple(&self, out: &mut Lines) {
        self.0.iter().for_each(|asked| out.line(asked.row().join(", ")));
    }

    fn fields(&self, out: &mut Lines) {
        for EndpointResponse { endpoint, answer } in &self.0 {
            out.header(answer.header.as_ref());
            out.quoted("Endpoint", endpoint.as_bytes());
            out.field("Hash", answer.hash);
            out.field("HashRevision", answer.hash_revision);
            out.line("");
        }
    }

    fn json(&self) -> impl Serialize {
        let hash = |asked: &EndpointResponse<HashKvResponse>| HashJson {
            endpoint: asked.endpoint.clone(),
            hash_kv: json::message("etcdserverpb.HashKVResponse", &asked.answer),
        };
        none_is_null(self.0.iter().map(hash).collect())
    }

    fn table(&self) -> Option<Table> {
        let rows = self.0.iter().map(EndpointResponse::<HashKvResponse>::row);
        Some(Table::new(&["ENDPOINT", "HASH", "HASH REVISION"], rows))
    }
}

impl EndpointResponse<HashKvResponse> {
    fn row(&self) -> Vec<String> {
        let HashKvResponse { hash, hash_revision, .. } = &self.answer;
        vec![self.endpoint.clone(), hash.to_string(), hash_revision.to_string()]
    }
}

#[derive(Serialize)]
struct HashJson {
    #[serde(rename = "Endpoint")]
    endpoint: String,
    #[serde(rename = "HashKV")]
    hash_kv: json::MessageJson,
}

#[cfg(test)]
mod tests {
    use quorate_etcd_proto::etcdserverpb::DowngradeInfo;

    use super::*;

    fn from_a<T>(answer: T) -> Vec<EndpointResponse<T>> {
        vec![EndpointResponse { endpoint: "a:1".to_owned(), answer }]
    }

    #[test]
    fn status_json_has_etcdctls_names_and_numbers() {
        let statuses = Statuses(from_a(StatusResponse {
            db_size: 20_480,
            leader: u64::MAX,
            errors: vec!["a".to_owned(), String::new()],
            downgrade_info: Some(DowngradeInfo::default()),
            ..StatusResponse::default()
        }));
        assert_eq!(
            serde_json::to_string(&statuses.json()).unwrap(),
            r#"[{"Endpoint":"a:1","Status":{"dbSize":20480,"leader":18446744073709551615,"errors":["a",""],"downgradeInfo":{}}}]"#
        );
    }

    #[test]
    fn hash_json_keeps_signs() {
        let answer =
            HashKvResponse { hash: u32::MAX, compact_revision: -1, ..HashKvResponse::default() };
        assert_eq!(
            serde_json::to_string(&Hashes(from_a(answer)).json()).unwrap(),
            r#"[{"Endpoint":"a:1","HashKV":{"hash":4294967295,"compact_revision":-1}}]"#
        );
    }
}
