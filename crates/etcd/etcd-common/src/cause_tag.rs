//! The gRPC metadata that names the cause of an error that etcd does not have.
//!
//! The code and the message of such an error are for people and for etcd's clients. Quorate's own
//! code decides by the tag. etcd's errors carry none: their texts are part of its protocol, and
//! stand in [`crate::errors`].

use tonic::{Status, metadata::AsciiMetadataValue};

/// The key of the metadata. Its value is the tag's name, then a space and the argument, if any.
pub const CAUSE_METADATA: &str = "quorate-cause";

/// The cause of one of Quorate's own errors. The names on the wire must never change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CauseTag {
    /// The member is a witness.
    Witness,
    /// The member has not caught up since its start.
    CatchingUp,
    /// The standby lacks its source's data.
    StandbyLoading,
    /// The member has approved a membership change, and too few others have.
    AwaitsApprovals,
    /// A peer returned no health report.
    NoHealthReport,
    /// The requested time is older than the compacted revision.
    TimeCompacted {
        /// The seconds from that time to the start of the history, rounded up.
        seconds: u64,
    },
    /// The search for the requested time met a revision without a time.
    TimeUnknown,
    /// A proxy with a namespace does not serve the method. The argument is the prefix in double
    /// quotes, escaped to printable ASCII.
    Namespace(String),
    /// The cluster has reached its limit of leases, of alarms, or of its auth store.
    LimitReached,
}

impl CauseTag {
    /// Adds this tag to `status`, whose code and message stay as they are.
    pub fn attach(&self, mut status: Status) -> Status {
        let value = match self {
            Self::Witness => "witness",
            Self::CatchingUp => "catching-up",
            Self::StandbyLoading => "standby-loading",
            Self::AwaitsApprovals => "awaits-approvals",
            Self::NoHealthReport => "no-health-report",
            Self::TimeCompacted { seconds } => &format!("time-compacted {seconds}"),
            Self::TimeUnknown => "time-unknown",
            Self::Namespace(prefix) => &format!("namespace {prefix}"),
            Self::LimitReached => "limit-reached",
        };
        if let Ok(value) = AsciiMetadataValue::try_from(value) {
            status.metadata_mut().insert(CAUSE_METADATA, value);
        }
        status
    }

    /// The tag in the metadata of `status`; `None` also for a tag of a later release. A client
    /// calls `quorate_etcd_client::cause::tag` instead, which also knows servers that send none.
    pub fn from_metadata(status: &Status) -> Option<Self> {
        let value = status.metadata().get(CAUSE_METADATA)?.to_str().ok()?;
        let (name, argument) = value.split_once(' ').unwrap_or((value, ""));
        Some(match name {
            "witness" => Self::Witness,
            "catching-up" => Self::CatchingUp,
            "standby-loading" => Self::StandbyLoading,
            "awaits-approvals" => Self::AwaitsApprovals,
            "no-health-report" => Self::NoHealthReport,
            "time-compacted" => Self::TimeCompacted { seconds: argument.parse().ok()? },
            "time-unknown" => Self::TimeUnknown,
            "namespace" => Self::Namespace(argument.to_owned()),
            "limit-reached" => Self::LimitReached,
            _ => return None,
        })
    }
}

/// The status that a proxy passes on: the code, the message and the tag, even one of a later
/// release. The other metadata holds the headers of the member's response, and is dropped.
pub fn forwarded(status: &Status) -> Status {
    let mut forwarded = Status::new(status.code(), status.message());
    if let Some(tag) = status.metadata().get(CAUSE_METADATA) {
        forwarded.metadata_mut().insert(CAUSE_METADATA, tag.clone());
    }
    forwarded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_keep_their_wire_values() {
        for (tag, value) in [
            (CauseTag::Witness, "witness"),
            (CauseTag::CatchingUp, "catching-up"),
            (CauseTag::StandbyLoading, "standby-loading"),
            (CauseTag::AwaitsApprovals, "awaits-approvals"),
            (CauseTag::NoHealthReport, "no-health-report"),
            (CauseTag::TimeCompacted { seconds: 17 }, "time-compacted 17"),
            (CauseTag::TimeUnknown, "time-unknown"),
            (CauseTag::Namespace(r#""a b\xff""#.into()), r#"namespace "a b\xff""#),
            (CauseTag::LimitReached, "limit-reached"),
        ] {
            let status = tag.attach(Status::aborted("text"));
            assert_eq!(status.metadata().get("quorate-cause").unwrap(), value);
            assert_eq!((status.code(), status.message()), (tonic::Code::Aborted, "text"));
            assert_eq!(CauseTag::from_metadata(&status), Some(tag));
        }
    }

    #[test]
    fn unknown_tag_is_ignored_but_forwarded() {
        let mut status = Status::aborted("text");
        status.metadata_mut().insert(CAUSE_METADATA, "later 1".parse().unwrap());
        status.metadata_mut().insert("date", "today".parse().unwrap());
        assert_eq!(CauseTag::from_metadata(&status), None);
        let forwarded = forwarded(&status);
        assert_eq!(forwarded.metadata().get(CAUSE_METADATA).unwrap(), "later 1");
        assert_eq!(forwarded.metadata().len(), 1);
    }
}
