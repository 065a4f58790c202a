//! Maps the errors of a server to those of etcd, whose table is in `quorate-etcd-common`.
//!
//! A failure of the server itself is `Internal`, where etcd says `Unknown`: etcd's own Go client
//! resumes a watch after `Internal` or `Unavailable`, and abandons it after anything else.
//!
//! Source: etcd `server/etcdserver/api/v3rpc/util.go`.

use quorate_etcd_common::cause_tag::CauseTag;
pub use quorate_etcd_common::errors::EtcdError;
use quorate_etcd_kv::{RequestError, auth::AuthError, sites::SiteRefusal, standby::StandbyRefusal};
use quorate_rpc::activity::RefusalKind;
use tonic::{Code, Status};

use crate::backend::{MembersError, ServerError};

impl From<ServerError> for Status {
    fn from(error: ServerError) -> Self {
        status_of(&error)
    }
}

/// The status that a client gets for `error`.
pub fn status_of(error: &ServerError) -> Status {
    let status = untagged_status(error);
    match tag_of(error) {
        Some(tag) => tag.attach(status),
        None => status,
    }
}

/// The tag of an error that etcd does not have, if any code decides by that error.
#[expect(clippy::wildcard_enum_match_arm, reason = "most errors need no tag")]
fn tag_of(error: &ServerError) -> Option<CauseTag> {
    Some(match error {
        ServerError::Witness => CauseTag::Witness,
        ServerError::CatchingUp(_) | ServerError::RestoreUnfinished(_) => CauseTag::CatchingUp,
        ServerError::Request(RequestError::Standby(StandbyRefusal::Loading)) => {
            CauseTag::StandbyLoading
        }
        ServerError::AwaitsApprovals { .. } => CauseTag::AwaitsApprovals,
        ServerError::TimeCompacted(seconds) => CauseTag::TimeCompacted { seconds: *seconds },
        ServerError::TimeUnknown(_) => CauseTag::TimeUnknown,
        ServerError::TooManyLeases
        | ServerError::TooManyAlarms
        | ServerError::UsersBeyondMemory(_)
        | ServerError::Request(RequestError::Auth(AuthError::Full)) => CauseTag::LimitReached,
        _ => return None,
    })
}

fn untagged_status(error: &ServerError) -> Status {
    let unnamed =
        |text: &dyn std::fmt::Display| Status::new(Code::Internal, format!("etcdserver: {text}"));
    let named = match error {
        ServerError::Request(RequestError::Auth(error)) => return auth_refusal(*error),
        ServerError::Request(RequestError::Site(it)) => return site_status(*it),
        ServerError::Request(RequestError::Standby(it)) => return standby_status(*it),
        ServerError::Sites(code, text) => return Status::new(*code, format!("etcdserver: {text}")),
        ServerError::Request(request) => match named_request(*request) {
            Some(named) => named,
            None => return unnamed(request),
        },
        ServerError::NoLeader => EtcdError::NoLeader,
        ServerError::LeaderChanged => EtcdError::LeaderChanged,
        ServerError::Timeout => EtcdError::Timeout,
        ServerError::TimeoutDueToLeaderFail => EtcdError::TimeoutDueToLeaderFail,
        ServerError::TooManyRequests => EtcdError::TooManyRequests,
        ServerError::Stopped => EtcdError::Stopped,
        ServerError::RequestTooLarge => EtcdError::RequestTooLarge,
        ServerError::NotLeader => EtcdError::NotLeader,
        ServerError::BadLeaderTransferee => EtcdError::BadLeaderTransferee,
        // etcd has no gRPC error of its own for it either.
        ServerError::TransferTimeout => return unnamed(error),
        // etcd has no witnesses. After `Unavailable`, clients retry reads at another member, but
        // not writes.
        ServerError::Witness => {
            return Status::new(Code::Unavailable, format!("etcdserver: {error}"));
        }
        ServerError::LevelRefused(..)
        | ServerError::Refused(_)
        | ServerError::AwaitsApprovals { .. }
        | ServerError::TimeCompacted(_)
        | ServerError::TimeUnknown(_)
        | ServerError::StoreNeeded(..)
        | ServerError::Members(MembersError::TooManyWitnesses) => {
            return Status::new(Code::FailedPrecondition, format!("etcdserver: {error}"));
        }
        ServerError::NotSupportedForLearner => EtcdError::NotSupportedForLearner,
        ServerError::MemberNotFound => EtcdError::MemberNotFound,
        ServerError::Members(error) => members_refusal(*error),
        ServerError::TxnTooHeavy(_)
        | ServerError::ReadsTooMuch(_)
        | ServerError::ReadTooLarge(_)
        | ServerError::BeyondMemory(_)
        | ServerError::UsersBeyondMemory(_)
        | ServerError::MemoryTaken
        | ServerError::TooManyAlarms
        | ServerError::TooManyLeases => {
            return Status::new(Code::ResourceExhausted, format!("etcdserver: {error}"));
        }
        // Clients neither retry after `Unknown` nor take it for a refusal.
        ServerError::Applied(_) => return Status::unknown(format!("etcdserver: {error}")),
        // Clients of etcd retry after `Unavailable`.
        ServerError::ViewTakenBack
        | ServerError::Damaged(_)
        | ServerError::PermissionsChanged
        | ServerError::RestoreUnfinished(_)
        | ServerError::CatchingUp(_) => {
            return Status::new(Code::Unavailable, format!("etcdserver: {error}"));
        }
        // etcd's services for these are clients of its own, and have no codes.
        ServerError::SessionExpired
        | ServerError::NotElected
        | ServerError::NobodyElected
        | ServerError::NoLeaderKey => return Status::new(Code::Unknown, error.to_string()),
        ServerError::Unimplemented(what) => return Status::new(Code::Unimplemented, *what),
        ServerError::Internal(text) => return unnamed(text),
    };
    named.into()
}

/// The kind of refusal that `status` is; `None` for a mistake in a request, and for a failure of
/// the cluster. As for clients, etcd's errors are identified by their texts, and others by tags.
pub(crate) fn refusal_kind(status: &Status) -> Option<RefusalKind> {
    use EtcdError::{AuthFailed, NoSpace, RequestTooLarge, TooManyOps, TooManyRequests, UserEmpty};
    let named = EtcdError::from_text(status.message());
    let is = |errors: &[EtcdError]| named.is_some_and(|named| errors.contains(&named));
    let is_exhausted = status.code() == Code::ResourceExhausted;
    let is_denied = matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated);
    let is_full = || CauseTag::from_metadata(status) == Some(CauseTag::LimitReached);
    if is_denied || is(&[UserEmpty, AuthFailed]) {
        Some(RefusalKind::Denied)
    } else if is(&[NoSpace]) {
        Some(RefusalKind::OverQuota)
    } else if is(&[TooManyRequests]) || is_full() {
        Some(RefusalKind::TooMany)
    } else {
        (is_exhausted || is(&[RequestTooLarge, TooManyOps])).then_some(RefusalKind::TooLarge)
    }
}

fn auth_refusal(error: AuthError) -> Status {
    Status::from(match error {
        AuthError::RootUserMissing => EtcdError::RootUserNotExist,
        AuthError::RootRoleMissing => EtcdError::RootRoleNotExist,
        AuthError::UserExists => EtcdError::UserAlreadyExists,
        AuthError::RoleExists => EtcdError::RoleAlreadyExists,
        AuthError::Failed => EtcdError::AuthFailed,
        AuthError::NotEnabled => EtcdError::AuthNotEnabled,
        AuthError::InvalidToken => EtcdError::InvalidAuthToken,
        AuthError::InvalidManagement => EtcdError::InvalidAuthManagement,
        AuthError::UserEmpty => EtcdError::UserEmpty,
        AuthError::UserNotFound => EtcdError::UserNotFound,
        AuthError::RoleEmpty => EtcdError::RoleEmpty,
        AuthError::RoleNotFound => EtcdError::RoleNotFound,
        AuthError::RoleNotGranted => EtcdError::RoleNotGranted,
        AuthError::PermissionNotGiven => EtcdError::PermissionNotGiven,
        AuthError::PermissionNotGranted => EtcdError::PermissionNotGranted,
        AuthError::PermissionDenied => EtcdError::PermissionDenied,
        // etcd has no codes for these.
        AuthError::NoPasswordUser | AuthError::PasswordTooLong | AuthError::VerifyOnly => {
            return Status::unknown(error.to_string());
        }
        AuthError::PasswordTooShort(_) => return Status::invalid_argument(error.to_string()),
        AuthError::QuotaPrefix
        | AuthError::QuotaOverlaps
        | AuthError::TooManyQuotas
        | AuthError::QuotaNotFound
        | AuthError::RootHasNoRate => {
            return Status::failed_precondition(format!("etcdserver: {error}"));
        }
        AuthError::Full => return Status::resource_exhausted(format!("etcdserver: {error}")),
    })
}

fn members_refusal(error: MembersError) -> EtcdError {
    match error {
        MembersError::Unhealthy => EtcdError::Unhealthy,
        MembersError::NotFound => EtcdError::MemberNotFound,
        MembersError::UrlExists => EtcdError::PeerUrlExists,
        MembersError::BadUrls => EtcdError::MemberBadUrls,
        MembersError::NotLearner => EtcdError::MemberNotLearner,
        MembersError::LearnerNotReady => EtcdError::LearnerNotReady,
        MembersError::TooManyLearners => EtcdError::TooManyLearners,
        MembersError::NotEnoughStarted | MembersError::TooManyWitnesses => {
            EtcdError::MemberNotEnoughStarted
        }
    }
}

/// The table's row for a refusal by the key space; `None` for one that no client can cause.
fn named_request(error: RequestError) -> Option<EtcdError> {
    Some(match error {
        RequestError::Compacted => EtcdError::Compacted,
        RequestError::FutureRevision => EtcdError::FutureRevision,
        RequestError::KeyNotFound => EtcdError::KeyNotFound,
        RequestError::LeaseNotFound => EtcdError::LeaseNotFound,
        RequestError::LeaseExists => EtcdError::LeaseExists,
        RequestError::LeaseTtlTooLarge => EtcdError::LeaseTtlTooLarge,
        RequestError::EmptyKey => EtcdError::EmptyKey,
        RequestError::ValueProvided => EtcdError::ValueProvided,
        RequestError::LeaseProvided => EtcdError::LeaseProvided,
        RequestError::TooManyOps => EtcdError::TooManyOps,
        RequestError::DuplicateKey => EtcdError::DuplicateKey,
        RequestError::InvalidSortOption => EtcdError::InvalidSortOption,
        RequestError::NoSpace => EtcdError::NoSpace,
        RequestError::Corrupt => EtcdError::Corrupt,
        RequestError::StreamUnsupported => EtcdError::RangeStreamSorted,
        RequestError::NotReadOnly | _ => return None,
    })
}

fn site_status(refusal: SiteRefusal) -> Status {
    let code = match refusal {
        SiteRefusal::NotOwner | SiteRefusal::NotGiven | SiteRefusal::CrossesOwners => {
            Code::FailedPrecondition
        }
        SiteRefusal::Moving | SiteRefusal::TermOver => Code::Unavailable,
        SiteRefusal::BacklogFull => Code::ResourceExhausted,
    };
    Status::new(code, format!("etcdserver: {refusal}"))
}

fn standby_status(refusal: StandbyRefusal) -> Status {
    let code = if refusal.is_transient() { Code::Unavailable } else { Code::FailedPrecondition };
    Status::new(code, format!("etcdserver: {refusal}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_told_from_mistakes_and_failures() {
        for (error, kind) in [
            (AuthError::PermissionDenied.into(), Some(RefusalKind::Denied)),
            (AuthError::Failed.into(), Some(RefusalKind::Denied)),
            (ServerError::Request(RequestError::NoSpace), Some(RefusalKind::OverQuota)),
            (ServerError::RequestTooLarge, Some(RefusalKind::TooLarge)),
            (ServerError::TxnTooHeavy(1), Some(RefusalKind::TooLarge)),
            (ServerError::TooManyRequests, Some(RefusalKind::TooMany)),
            (ServerError::TooManyLeases, Some(RefusalKind::TooMany)),
            (AuthError::Full.into(), Some(RefusalKind::TooMany)),
            (ServerError::Request(RequestError::Compacted), None),
            (ServerError::NoLeader, None),
        ] {
            assert_eq!(refusal_kind(&status_of(&error)), kind, "{error}");
        }
    }

    #[test]
    fn what_etcd_has_no_name_for_is_internal() {
        let status = status_of(&ServerError::Internal("disk on fire".into()));
        assert_eq!((status.code(), status.message()), (Code::Internal, "etcdserver: disk on fire"));
        let status = status_of(&ServerError::Unimplemented("not yet"));
        assert_eq!((status.code(), status.message()), (Code::Unimplemented, "not yet"));
    }
}
