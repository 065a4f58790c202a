//! Classifies errors. The texts by which a client recognizes an error stand in this file, and
//! callers decide by its results.
//!
//! The status code is not enough, since errors share codes. Three kinds of texts are read here:
//!
//! - **etcd's, gRPC's and the TLS library's.** etcd's own client also identifies errors by their
//!   exact texts, so those are part of the protocol. [`EtcdError`] is their table.
//! - **Those of Quorate 0.4.0 and earlier.** A later server names the cause in a [`CauseTag`],
//!   which is read first. The text is the fallback for an earlier server, and for a proxy that
//!   drops the tag. A client of those releases reads only the text, so a server must keep these
//!   words for as long as it supports such clients.
//! - **Quorate's texts in formats that have no field for a cause.** They are part of those formats.
//!
//! The texts here record what was released: do not change one along with a server's message.

use quorate_etcd_common::{cause_tag::CauseTag, errors::EtcdError};
use tonic::{Code, Status};

/// The prefix of etcd's error texts.
const PREFIX: &str = "etcdserver: ";

/// The errors that etcd's lock and election services pass on with another code and prefix.
const REWRAPPED: [EtcdError; 4] = [
    EtcdError::InvalidAuthToken,
    EtcdError::AuthOldRevision,
    EtcdError::UserEmpty,
    EtcdError::NotSupportedForLearner,
];

/// The reason why a call failed, as far as any caller depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// One of etcd's named errors.
    Etcd(EtcdError),
    /// The call's deadline passed.
    Deadline,
    /// The member is a witness, a learner or catching up. Another member may serve the call.
    WrongMember,
    /// This member has approved a membership change, and too few others have.
    AwaitsApprovals,
    /// The process returned no health report, and may be release 0.1.4.
    NoHealthReport,
    /// TLS failed because the client's or the server's certificate has expired.
    CertificateExpired,
    /// The server does not have the method.
    Unimplemented,
    /// Anything else.
    Other,
}

impl Cause {
    /// Classifies `status`.
    pub fn of(status: &Status) -> Self {
        let named = match CauseTag::from_metadata(status) {
            Some(tag) => Self::of_tag(&tag),
            None => Self::of_text(status.message()),
        };
        match named {
            Some(named) => named,
            None if matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled) => {
                Self::Deadline
            }
            None if status.code() == Code::Unimplemented => Self::Unimplemented,
            None => Self::Other,
        }
    }

    /// Classifies a server's message that came without metadata; `None` if it names no cause.
    pub fn of_text(message: &str) -> Option<Self> {
        let is_rewrapped = |it: &EtcdError| message.ends_with(it.text().trim_start_matches(PREFIX));
        match EtcdError::from_text(message).or_else(|| REWRAPPED.into_iter().find(is_rewrapped)) {
            Some(EtcdError::NotSupportedForLearner) => Some(Self::WrongMember),
            Some(EtcdError::DeadlineExceeded) => Some(Self::Deadline),
            Some(named) => Some(Self::Etcd(named)),
            None => Self::of_tag(&tag_of_earlier_release(message)?),
        }
    }

    /// `None` for the tags that only the caller of one method reads, with [`tag`].
    fn of_tag(tag: &CauseTag) -> Option<Self> {
        match tag {
            CauseTag::Witness | CauseTag::CatchingUp => Some(Self::WrongMember),
            CauseTag::AwaitsApprovals => Some(Self::AwaitsApprovals),
            CauseTag::NoHealthReport => Some(Self::NoHealthReport),
            CauseTag::StandbyLoading
            | CauseTag::TimeCompacted { .. }
            | CauseTag::TimeUnknown
            | CauseTag::Namespace(_)
            | CauseTag::LimitReached => None,
        }
    }

    /// Classifies a failed connection. The HTTP/2 library passes on only the text of a TLS error.
    pub fn of_transport(error: &str) -> Self {
        let error = error.to_lowercase();
        if error.contains("certificate") && error.contains("expired") {
            Self::CertificateExpired
        } else {
            Self::Other
        }
    }

    /// Whether a new token may help. A call has no user if authentication was enabled meanwhile.
    pub fn needs_new_token(self) -> bool {
        use EtcdError::{AuthOldRevision, InvalidAuthToken, UserEmpty};
        matches!(self, Self::Etcd(InvalidAuthToken | AuthOldRevision | UserEmpty))
    }

    /// Whether the user or its permissions were rejected, as every other member would do too.
    pub fn is_access_denied(self) -> bool {
        use EtcdError::{AuthFailed, InvalidAuthToken, PermissionDenied, UserEmpty};
        matches!(self, Self::Etcd(AuthFailed | InvalidAuthToken | PermissionDenied | UserEmpty))
    }
}

/// The tag of one of Quorate's own errors: from the metadata, or else from the text.
pub fn tag(status: &Status) -> Option<CauseTag> {
    CauseTag::from_metadata(status).or_else(|| tag_of_earlier_release(status.message()))
}

/// Recognizes the texts of Quorate 0.4.0 and earlier.
fn tag_of_earlier_release(message: &str) -> Option<CauseTag> {
    /// Parts of the errors that release 0.1.4 returns for a health call, which it does not know.
    const UNKNOWN_HEALTH_CALL: [&str; 3] =
        ["not a call to the adviser", "--advice off", "has no adviser"];

    let bare = message.strip_prefix(PREFIX).unwrap_or(message);
    // The namespace comes first, since its prefix may contain any of the other texts.
    if message.contains("--namespace") {
        let prefix = message.split_once("its keys below ").map_or("unnamed", |it| it.1);
        Some(CauseTag::Namespace(prefix.to_owned()))
    } else if bare == "member is a witness and has no data" {
        Some(CauseTag::Witness)
    } else if bare.starts_with("member is catching up: ") {
        Some(CauseTag::CatchingUp)
    } else if bare.starts_with("the change awaits approvals") {
        Some(CauseTag::AwaitsApprovals)
    } else if message == "it hangs, or is an older release"
        || UNKNOWN_HEALTH_CALL.iter().any(|part| message.contains(part))
    {
        Some(CauseTag::NoHealthReport)
    } else if message.ends_with(
        "this standby has not loaded its source's data yet: see `quorate ctl standby status`",
    ) {
        Some(CauseTag::StandbyLoading)
    } else if message.contains("is not known, since it was restored") {
        Some(CauseTag::TimeUnknown)
    } else {
        let (_, rest) = message.split_once("that time is compacted: the history begins")?;
        Some(CauseTag::TimeCompacted { seconds: rest.split_whitespace().next()?.parse().ok()? })
    }
}

/// Whether the message begins as etcd's do. etcdctl prints such a message without its code.
pub fn has_etcd_prefix(status: &Status) -> bool {
    status.message().starts_with("etcdserver")
}

/// Whether `status` is exactly this error of etcd, and not one that another service passed on.
pub fn is_etcd_error(status: &Status, error: EtcdError) -> bool {
    status.message() == error.text()
}

/// Whether one of the `errors` of etcd's status response is the alarm for a full quota.
pub fn is_no_space_alarm(error: &str) -> bool {
    error.contains("alarm:NOSPACE")
}

/// Whether the server lacks one of Quorate's services. The text is that of Go's gRPC library.
pub fn is_unknown_quorate_service(status: &Status) -> bool {
    status.message().starts_with("unknown service quorate.")
}

/// Whether a message has exceeded a size limit. The text is that of Go's gRPC library.
pub fn is_message_too_large(status: &Status) -> bool {
    status.code() == Code::ResourceExhausted && status.message().contains("larger than max")
}

/// Whether the `body` of an HTTP status 404 is that of Go's HTTP server for an unknown route.
pub fn is_unknown_route(body: &str) -> bool {
    body.starts_with("404")
}

/// Whether `text` is how PD's routes refuse a query parameter that their release lacks.
pub fn is_unknown_parameter(text: &str) -> bool {
    text.starts_with("the parameter ") && text.contains(" is not supported")
}

/// Whether a connection failed because the peer sent a TLS alert. The text is that of rustls.
pub fn is_tls_alert(error: &str) -> bool {
    error.contains("fatal alert")
}

/// Whether Quorate's proxy has canceled a watch for the size of a response. A watch response
/// carries its `cancel_reason` only as text.
pub fn is_oversized_watch(cancel_reason: &str) -> bool {
    cancel_reason.starts_with("a watch response exceeds the proxy's --max-recv-bytes")
}

/// Whether Quorate's adviser has refused a call because its tuning run is gone. The protocol
/// between members carries an adviser's `refusal` only as text.
pub fn is_tuning_reverted(refusal: &str) -> bool {
    refusal.ends_with("the run is reverted: it was reset, or the leader has changed")
}

/// Whether a Quorate standby has left etcd after etcd promoted it. The standby's stored record
/// distinguishes this from other removals only by its `fault_text`.
pub fn is_promoted_standby(fault_text: &str) -> bool {
    fault_text.starts_with("etcd promoted the standby, which is no full member")
}

/// The size of the cluster that a member is founding, if it has refused a call for that reason. Its
/// tag says only that it is catching up.
pub fn founding_members(message: &str) -> Option<usize> {
    let (_, rest) = message.split_once("member is catching up: it is founding a cluster of ")?;
    rest.split_once(" members")?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each tag with its cause, and the message that is sent without the tag.
    fn refusals() -> [(CauseTag, Cause, &'static str); 8] {
        [
            (
                CauseTag::Witness,
                Cause::WrongMember,
                "etcdserver: member is a witness and has no data",
            ),
            (
                CauseTag::CatchingUp,
                Cause::WrongMember,
                "etcdserver: member is catching up: it lags",
            ),
            (
                CauseTag::AwaitsApprovals,
                Cause::AwaitsApprovals,
                "etcdserver: the change awaits approvals: this member has given its own",
            ),
            (CauseTag::NoHealthReport, Cause::NoHealthReport, "it hangs, or is an older release"),
            (
                CauseTag::StandbyLoading,
                Cause::Other,
                "etcdserver: this standby has not loaded its source's data yet: see `quorate ctl \
                 standby status`",
            ),
            (
                CauseTag::TimeCompacted { seconds: 17 },
                Cause::Other,
                "etcdserver: that time is compacted: the history begins 17 s after it. Use a later \
                 time, or a backup",
            ),
            (
                CauseTag::TimeUnknown,
                Cause::Other,
                "etcdserver: the time of revision 2 is not known, since it was restored, copied",
            ),
            (
                CauseTag::Namespace("\"ns/\"".into()),
                Cause::Other,
                "a proxy with --namespace does not serve /quorate.Clients/List: connect to the \
                 member, which has its keys below \"ns/\"",
            ),
        ]
    }

    #[test]
    fn tag_names_the_cause_whatever_the_message() {
        for (sent, cause, _) in refusals() {
            for message in ["reworded", EtcdError::NoLeader.text(), "--namespace"] {
                let status = sent.attach(Status::failed_precondition(message));
                assert_eq!(tag(&status).as_ref(), Some(&sent));
                assert_eq!(Cause::of(&status), cause, "{sent:?}");
            }
        }
    }

    #[test]
    fn text_of_an_earlier_release_names_the_cause() {
        for (expected, cause, message) in refusals() {
            let status = Status::failed_precondition(message);
            assert_eq!(tag(&status), Some(expected));
            assert_eq!(Cause::of(&status), cause, "{message}");
        }
        assert_eq!(tag(&Status::failed_precondition("reworded")), None);
    }

    #[test]
    fn founding_member_names_the_size_of_its_cluster() {
        let members = |why| founding_members(&format!("etcdserver: member is catching up: {why}"));
        assert_eq!(
            members("it is founding a cluster of 13 members, and knows no leader"),
            Some(13)
        );
        assert_eq!(members("it knows no leader"), None);
    }

    #[test]
    fn code_decides_where_no_text_names_a_cause() {
        assert_eq!(Cause::of(&Status::cancelled("")), Cause::Deadline);
        assert_eq!(Cause::of(&Status::unimplemented("")), Cause::Unimplemented);
        assert_eq!(Cause::of(&Status::internal("")), Cause::Other);
    }

    #[test]
    fn only_some_denials_call_for_a_new_token() {
        let decisions = |cause: Cause| (cause.needs_new_token(), cause.is_access_denied());
        assert_eq!(decisions(Cause::Etcd(EtcdError::AuthOldRevision)), (true, false));
        assert_eq!(decisions(Cause::Etcd(EtcdError::PermissionDenied)), (false, true));
    }

    #[test]
    fn statuses_of_etcd_and_grpc_are_told_apart() {
        let no_leader = Status::unavailable(EtcdError::NoLeader.text());
        let unknown = Status::unimplemented("unknown service quorate.Health");
        assert!(has_etcd_prefix(&no_leader) && !has_etcd_prefix(&unknown));
        assert!(is_etcd_error(&no_leader, EtcdError::NoLeader));
        assert!(!is_etcd_error(&no_leader, EtcdError::AuthFailed));
        assert!(is_unknown_quorate_service(&unknown) && !is_unknown_quorate_service(&no_leader));
        let too_large = "grpc: received message larger than max (5 vs. 4)";
        assert!(is_message_too_large(&Status::resource_exhausted(too_large)));
        assert!(!is_message_too_large(&Status::resource_exhausted("too many requests")));
        assert!(!is_message_too_large(&Status::internal(too_large)));
    }

    #[test]
    fn each_text_is_recognized_by_its_own_predicate_alone() {
        let predicates = [
            is_no_space_alarm,
            is_unknown_route,
            is_tls_alert,
            is_oversized_watch,
            is_tuning_reverted,
            is_promoted_standby,
            |text: &str| Cause::of_transport(text) == Cause::CertificateExpired,
        ];
        let texts = [
            "memberID:1 alarm:NOSPACE ",
            "404 page not found",
            "received fatal alert: BadCertificate",
            "a watch response exceeds the proxy's --max-recv-bytes",
            "the run is reverted: it was reset, or the leader has changed",
            "etcd promoted the standby, which is no full member",
            "invalid peer certificate: Expired",
        ];
        for (predicate, own) in predicates.into_iter().zip(texts) {
            assert_eq!(texts.map(predicate), texts.map(|text| text == own), "{own}");
        }
    }
}
