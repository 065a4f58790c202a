//! The messages of the RPC by which an operator reaches a standby.

use prost::Message;

use super::StandbyRecord;

/// The RPC's path.
pub const STANDBY_PATH: &str = "/quorate.Standby/Call";

/// A [`StandbyCall`] as a message.
#[derive(Clone, PartialEq, Message)]
pub struct StandbyRequest {
    /// The call.
    #[prost(oneof = "StandbyCall", tags = "1, 2, 15")]
    pub call: Option<StandbyCall>,
}

/// A call, which any member answers with the [`StandbyStatus`] after it.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum StandbyCall {
    /// Changes nothing but the recorded comparison.
    #[prost(message, tag = "1")]
    Status(StatusCall),
    /// Changes nothing, and tries the connections that a learner of etcd needs.
    #[prost(message, tag = "2")]
    Probe(ProbeCall),
    /// Advances a take-over.
    #[prost(message, tag = "15")]
    Advance(super::Advance),
}

/// Asks for the status.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct StatusCall {
    /// Compares hashes with the source's members first.
    #[prost(bool, tag = "1")]
    pub compare: bool,
}

/// Asks a member to reach etcd's peer ports and the standby's own, as a peer of etcd.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ProbeCall {
    /// The [`StandbyStatus::learner_url`] of every member.
    #[prost(string, repeated, tag = "1")]
    pub learner_urls: Vec<String>,
}

/// A linearizable view of a standby.
#[derive(Clone, PartialEq, Message)]
pub struct StandbyStatus {
    /// `None`: the cluster never was a standby.
    #[prost(message, optional, tag = "1")]
    pub record: Option<StandbyRecord>,
    /// The cluster's revision.
    #[prost(int64, tag = "2")]
    pub revision: i64,
    /// Its compacted revision.
    #[prost(int64, tag = "3")]
    pub compact_revision: i64,
    /// The member's wall clock, in milliseconds since 1970.
    #[prost(uint64, tag = "4")]
    pub now_ms: u64,
    /// The member's `--listen-takeover-urls`.
    #[prost(string, repeated, tag = "15")]
    pub takeover_urls: Vec<String>,
    /// The member's terms for clients. Release 0.2.0 sends none.
    #[prost(message, optional, tag = "16")]
    pub terms: Option<ClientTerms>,
    /// The reasons why it could not listen at `takeover_urls`, even if they were free.
    #[prost(string, repeated, tag = "17")]
    pub obstacles: Vec<String>,
    /// The member's peer URL for etcd, if it follows as a client and joins only for a take-over.
    #[prost(string, tag = "18")]
    pub learner_url: String,
}

/// The settings of one member that decide which clients and requests it admits.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ClientTerms {
    /// A client at an `https` URL needs a certificate.
    #[prost(bool, tag = "1")]
    pub requires_certificate: bool,
    /// A certificate's common name is a user (`--client-cert-auth`).
    #[prost(bool, tag = "2")]
    pub certificate_names_user: bool,
    /// The quota of the state.
    #[prost(uint64, tag = "3")]
    pub quota_bytes: u64,
    /// The value of `--max-request-bytes`.
    #[prost(uint64, tag = "4")]
    pub request_bytes_max: u64,
    /// The value of `--max-txn-ops`.
    #[prost(uint64, tag = "5")]
    pub txn_ops_max: u64,
    /// It compacts history automatically.
    #[prost(bool, tag = "6")]
    pub compacts: bool,
}
