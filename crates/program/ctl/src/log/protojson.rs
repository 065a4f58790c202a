//! Renders commands as the protobuf JSON of etcd's `InternalRaftRequest`: lower camel case names,
//! 64-bit numbers as strings, bytes in base64, enums by name, and unset fields omitted.
//!
//! Source: protobuf's JSON mapping; etcd `api/etcdserverpb/raft_internal.proto`.

use prost::Message;
use quorate_etcd_common::json::{self, JsonDialect};
use quorate_etcd_kv::{Command, MemberAttributes, MemberDirectory, MemberInfo};
use quorate_etcd_proto::schema;
use serde_json::{Map, Value};

use crate::slot::Slot;

/// The flag that stands for the commands of sites in a refusal.
const SITES_FLAG: &str = "--site-parent";

pub(crate) static SITE_COMMANDS: Slot<DescribeCommand> = Slot::new();

/// Describes the encoded content of a command that the core does not decode.
pub type DescribeCommand = fn(&[u8]) -> Option<String>;

/// Whether etcd's schema has the field that [`request`] sets.
pub(super) fn is_etcds(command: &Command) -> bool {
    match command {
        Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Txn(_)
        | Command::Compaction(_)
        | Command::LeaseGrant(_)
        | Command::LeaseRevoke(_)
        | Command::LeaseCheckpoint(_)
        | Command::Alarm(_) => true,
        Command::MemberDirectories(_)
        | Command::Accountable(_)
        | Command::MemberInfo(_)
        | Command::RaiseLevel(_)
        | Command::Stores(_)
        | Command::Setting(_)
        | Command::Sites(_)
        | Command::Standby(_)
        | Command::Auth(_) => false,
        Command::By(_, inner) => is_etcds(inner),
    }
}

/// Renders a command as an object with one field.
pub fn request(command: &Command) -> Value {
    let (name, content) = match command {
        Command::Put(request) => ("put", of_api("PutRequest", request)),
        Command::DeleteRange(request) => ("deleteRange", of_api("DeleteRangeRequest", request)),
        Command::Txn(request) => ("txn", of_api("TxnRequest", request)),
        Command::Compaction(request) => ("compaction", of_api("CompactionRequest", request)),
        Command::LeaseGrant(request) => ("leaseGrant", of_api("LeaseGrantRequest", request)),
        Command::LeaseRevoke(request) => ("leaseRevoke", of_api("LeaseRevokeRequest", request)),
        Command::LeaseCheckpoint(request) => {
            ("leaseCheckpoint", of_api("LeaseCheckpointRequest", request))
        }
        Command::Alarm(request) => ("alarm", of_api("AlarmRequest", request)),
        Command::MemberDirectories(known) => {
            ("memberDirectories", Fields::default().list("members", &known.members, directory))
        }
        Command::Accountable(change) => {
            ("accountable", Fields::default().set("bytes", change.len(), false))
        }
        Command::MemberInfo(said) => ("memberInfo", member_info(said)),
        Command::RaiseLevel(level) => ("raiseLevel", Fields::default().set("level", *level, false)),
        Command::Stores(command) => {
            let words = command.change.as_ref().map(|change| format!("{change:?}"));
            ("stores", Fields::default().set("change", words, false))
        }
        Command::Setting(change) => {
            let fields = Fields::default().set("name", change.name.clone(), false);
            let fields = fields.set("version", change.version.to_string(), change.version == 0);
            ("setting", fields.set("bytes", change.value.len(), false))
        }
        Command::Sites(content) => {
            let words = match SITE_COMMANDS.require(SITES_FLAG) {
                Ok(describe) => describe(content),
                Err(absent) => Some(absent.to_string()),
            };
            ("sites", Fields::default().set("change", words, false))
        }
        Command::Standby(command) => {
            let name = command.change.as_ref().map(|change| change.name().to_owned());
            ("standby", Fields::default().set("change", name, false))
        }
        Command::Auth(command) => {
            let words = command.change.as_ref().map(|change| format!("{change:?}"));
            ("auth", Fields::default().set("change", words, false))
        }
        Command::By(caller, inner) => {
            let mut whole = request(inner);
            if let Some(fields) = whole.as_object_mut() {
                fields.insert("header".to_owned(), serde_json::json!({ "username": caller.user }));
            }
            return whole;
        }
    };
    Fields::default().message(name, content).0.into()
}

/// An object under construction.
#[derive(Default)]
struct Fields(Map<String, Value>);

impl Fields {
    fn set(mut self, name: &str, value: impl Into<Value>, is_default: bool) -> Self {
        if !is_default {
            self.0.insert(name.to_owned(), value.into());
        }
        self
    }

    fn flag(self, name: &str, flag: bool) -> Self {
        self.set(name, flag, !flag)
    }

    fn message(self, name: &str, content: Self) -> Self {
        self.set(name, content.0, false)
    }

    fn texts(self, name: &str, texts: &[String]) -> Self {
        self.set(name, texts, texts.is_empty())
    }

    fn list<T>(self, name: &str, items: &[T], one: impl Fn(&T) -> Self) -> Self {
        let values: Vec<Value> = items.iter().map(|item| one(item).0.into()).collect();
        self.set(name, values, items.is_empty())
    }
}

/// Renders a message of etcd's API, given its type name.
fn of_api(name: &str, request: &impl Message) -> Fields {
    let printed = || {
        let message = schema::message(&format!("etcdserverpb.{name}"))?;
        let text = json::print(message, &request.encode_to_vec(), JsonDialect::CamelCase).ok()?;
        serde_json::from_str(&text).ok()
    };
    printed().map_or_else(|| Fields::default().set("unprintable", name, false), Fields)
}

fn directory(known: &MemberDirectory) -> Fields {
    Fields::default().set("memberID", known.member.to_string(), known.member == 0).set(
        "directory",
        known.directory.to_string(),
        known.directory == 0,
    )
}

fn member_info(said: &MemberInfo) -> Fields {
    let id = Fields::default().set("ID", said.id.to_string(), said.id == 0);
    let found = id.texts("peerURLs", &said.peer_urls).flag("votesWhenReady", said.votes_when_ready);
    let found = found.flag("gone", said.is_gone);
    match &said.attributes {
        None => found,
        Some(MemberAttributes { name, client_urls }) => {
            let own = Fields::default().set("name", name.as_str(), name.is_empty());
            found.message("attributes", own.texts("clientURLs", client_urls))
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_etcd_proto::etcdserverpb::{self as pb, compare, request_op::Request};

    use super::*;

    #[test]
    fn a_transaction_reads_as_etcds_would() {
        let compare = pb::Compare {
            target: compare::CompareTarget::Mod.into(),
            key: "k".into(),
            target_union: Some(compare::TargetUnion::ModRevision(0)),
            ..pb::Compare::default()
        };
        let put = pb::PutRequest {
            key: "k".into(),
            value: "v".into(),
            lease: 1 << 60,
            ..Default::default()
        };
        let success = vec![pb::RequestOp { request: Some(Request::RequestPut(put)) }];
        let txn = pb::TxnRequest { compare: vec![compare], success, failure: Vec::new() };
        let text = request(&Command::Txn(txn)).to_string();
        let expected = r#"{"txn":{"compare":[{"key":"aw==","modRevision":"0","target":"MOD"}],"success":[{"requestPut":{"key":"aw==","lease":"1152921504606846976","value":"dg=="}}]}}"#;
        assert_eq!(text, expected);
    }

    #[test]
    fn defaults_are_left_out_and_unknown_names_are_numbers() {
        let range =
            of_api("RangeRequest", &pb::RangeRequest { sort_order: 9, ..Default::default() });
        assert_eq!(Value::from(range.0).to_string(), r#"{"sortOrder":9}"#);
    }
}
