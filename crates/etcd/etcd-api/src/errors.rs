//! etcd's errors: one table from every error to its gRPC code and exact text.
//!
//! Go clients identify an error by its *text*, and then by code; Kubernetes compares both. So both
//! must match etcd's exactly. A few codes are etcd's own accidents, kept because clients depend on
//! them: the errors marked "wire quirk" leave etcd as `Unknown`, since its server maps them to
//! values meant for the client side.
//!
//! A failure of the server itself is `Internal`, where etcd says `Unknown`: etcd's own Go client
//! resumes a watch after `Internal` or `Unavailable`, and abandons it after anything else.
//!
//! Source: etcd `api/v3rpc/rpctypes/error.go` for the texts, `server/etcdserver/api/v3rpc/util.go`
//! for the mapping.

use quorate_etcd_kv::{RequestError, auth::AuthError};
use quorate_rpc::activity::RefusalKind;
use tonic::{Code, Status};

use crate::backend::{MembersError, ServerError};

/// The start of the refusal of a time that is known to be older than the compacted revision.
pub const TIME_COMPACTED: &str = "that time is compacted: the history begins";
/// Part of the refusal of a time whose revision has no author.
pub const TIME_UNKNOWN: &str = "is not known, since it was restored";

/// The start of the error of a member that has approved a membership change which too few others
/// have. `ctl` recognizes it.
pub const AWAITS_APPROVALS: &str = "the change awaits approvals";

/// The error for a peer that returns no health report. `ctl doctor` recognizes it.
pub const NO_PEER_REPORT: &str = "it hangs, or is an older release";

macro_rules! table {
    ($($(#[$doc:meta])* $name:ident, $code:ident, $text:literal;)*) => {
        /// An error that etcd has a name for.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum EtcdError {
            $($(#[$doc])* #[doc = concat!("`", $text, "`")] $name,)*
        }

        impl EtcdError {
            /// All of them, in the table's order.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// The code it has on the wire.
            pub const fn code(self) -> Code {
                match self {
                    $(Self::$name => Code::$code,)*
                }
            }

            /// The message that clients compare, letter for letter etcd's.
            pub const fn text(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)*
                }
            }
        }
    };
}

table! {
    EmptyKey, InvalidArgument, "etcdserver: key is not provided";
    KeyNotFound, InvalidArgument, "etcdserver: key not found";
    ValueProvided, InvalidArgument, "etcdserver: value is provided";
    LeaseProvided, InvalidArgument, "etcdserver: lease is provided";
    TooManyOps, InvalidArgument, "etcdserver: too many operations in txn request";
    DuplicateKey, InvalidArgument, "etcdserver: duplicate key given in txn request";
    InvalidClientApiVersion, InvalidArgument, "etcdserver: invalid client api version";
    InvalidSortOption, InvalidArgument, "etcdserver: invalid sort option";
    Compacted, OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    FutureRevision, OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    NoSpace, ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    LeaseNotFound, NotFound, "etcdserver: requested lease not found";
    LeaseExists, FailedPrecondition, "etcdserver: lease already exists";
    LeaseTtlTooLarge, OutOfRange, "etcdserver: too large lease TTL";
    WatchCanceled, Cancelled, "etcdserver: watch canceled";
    MemberExists, FailedPrecondition, "etcdserver: member ID already exist";
    PeerUrlExists, FailedPrecondition, "etcdserver: Peer URLs already exists";
    /// Wire quirk.
    MemberNotEnoughStarted, Unknown, "etcdserver: re-configuration failed due to not enough started members";
    MemberBadUrls, InvalidArgument, "etcdserver: given member URLs are invalid";
    MemberNotFound, NotFound, "etcdserver: member not found";
    MemberNotLearner, FailedPrecondition, "etcdserver: can only promote a learner member";
    LearnerNotReady, FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader";
    TooManyLearners, FailedPrecondition, "etcdserver: too many learner members in cluster";
    ClusterIdMismatch, FailedPrecondition, "etcdserver: cluster ID mismatch";
    RequestTooLarge, InvalidArgument, "etcdserver: request is too large";
    /// Wire quirk.
    TooManyRequests, Unknown, "etcdserver: too many requests";
    RootUserNotExist, FailedPrecondition, "etcdserver: root user does not exist";
    RootRoleNotExist, FailedPrecondition, "etcdserver: root user does not have root role";
    UserAlreadyExists, FailedPrecondition, "etcdserver: user name already exists";
    UserEmpty, InvalidArgument, "etcdserver: user name is empty";
    UserNotFound, FailedPrecondition, "etcdserver: user name not found";
    RoleAlreadyExists, FailedPrecondition, "etcdserver: role name already exists";
    RoleNotFound, FailedPrecondition, "etcdserver: role name not found";
    RoleEmpty, InvalidArgument, "etcdserver: role name is empty";
    AuthFailed, InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    PermissionNotGiven, InvalidArgument, "etcdserver: permission not given";
    PermissionDenied, PermissionDenied, "etcdserver: permission denied";
    RoleNotGranted, FailedPrecondition, "etcdserver: role is not granted to the user";
    PermissionNotGranted, FailedPrecondition, "etcdserver: permission is not granted to the role";
    AuthNotEnabled, FailedPrecondition, "etcdserver: authentication is not enabled";
    InvalidAuthToken, Unauthenticated, "etcdserver: invalid auth token";
    InvalidAuthManagement, InvalidArgument, "etcdserver: invalid auth management";
    AuthOldRevision, InvalidArgument, "etcdserver: revision of auth store is old";
    NoLeader, Unavailable, "etcdserver: no leader";
    NotLeader, FailedPrecondition, "etcdserver: not leader";
    LeaderChanged, Unavailable, "etcdserver: leader changed";
    NotCapable, FailedPrecondition, "etcdserver: not capable";
    Stopped, Unavailable, "etcdserver: server stopped";
    Timeout, Unavailable, "etcdserver: request timed out";
    TimeoutDueToLeaderFail, Unavailable, "etcdserver: request timed out, possibly due to previous leader failure";
    TimeoutDueToConnectionLost, Unavailable, "etcdserver: request timed out, possibly due to connection lost";
    TimeoutWaitAppliedIndex, Unavailable, "etcdserver: request timed out, waiting for the applied index took too long";
    Unhealthy, Unavailable, "etcdserver: unhealthy cluster";
    Corrupt, DataLoss, "etcdserver: corrupt cluster";
    NotSupportedForLearner, FailedPrecondition, "etcdserver: rpc not supported for learner";
    BadLeaderTransferee, FailedPrecondition, "etcdserver: bad leader transferee";
    WrongDowngradeVersionFormat, InvalidArgument, "etcdserver: wrong downgrade target version format";
    InvalidDowngradeTargetVersion, InvalidArgument, "etcdserver: invalid downgrade target version";
    ClusterVersionUnavailable, FailedPrecondition, "etcdserver: cluster version not found during downgrade";
    DowngradeInProcess, FailedPrecondition, "etcdserver: cluster has a downgrade job in progress";
    NoInflightDowngrade, FailedPrecondition, "etcdserver: no inflight downgrade job";
    Canceled, Cancelled, "etcdserver: request canceled";
    DeadlineExceeded, DeadlineExceeded, "etcdserver: context deadline exceeded";
    RangeStreamSorted, Unimplemented, "RangeStream does not support custom sort orders";
    RangeStreamFiltered, Unimplemented, "RangeStream does not support revision filters";
}

impl From<EtcdError> for Status {
    fn from(error: EtcdError) -> Self {
        Self::new(error.code(), error.text())
    }
}

impl From<ServerError> for Status {
    fn from(error: ServerError) -> Self {
        status_of(&error)
    }
}

/// The status that a client gets for `error`.
pub fn status_of(error: &ServerError) -> Status {
    let unnamed =
        |text: &dyn std::fmt::Display| Status::new(Code::Internal, format!("etcdserver: {text}"));
    let named = match error {
        ServerError::Request(RequestError::Auth(error)) => return auth_refusal(*error),
        ServerError::Request(RequestError::Site(it)) => return crate::sites::status_of(*it),
        ServerError::Request(RequestError::Standby(it)) => return crate::standby::status_of(*it),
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
        | ServerError::TooManyAlarms
        | ServerError::TooManyLeases => {
            return Status::new(Code::ResourceExhausted, format!("etcdserver: {error}"));
        }
        // Clients neither retry after `Unknown` nor take it for a refusal.
        ServerError::Applied(_) => return Status::unknown(format!("etcdserver: {error}")),
        // Clients of etcd retry after `Unavailable`.
        ServerError::ViewTakenBack
        | ServerError::PermissionsChanged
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

/// The kind of refusal that `status` is; `None` for a mistake in a request, and for a failure of the
/// cluster. As for clients, its text identifies an error.
pub(crate) fn refusal_kind(status: &Status) -> Option<RefusalKind> {
    use EtcdError::{AuthFailed, NoSpace, RequestTooLarge, TooManyOps, TooManyRequests, UserEmpty};
    let is = |errors: &[EtcdError]| errors.iter().any(|it| it.text() == status.message());
    let is_exhausted = status.code() == Code::ResourceExhausted;
    let is_denied = matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated);
    let is_full = || {
        let full = [ServerError::TooManyLeases, ServerError::TooManyAlarms, AuthError::Full.into()];
        full.iter().any(|error| status_of(error).message() == status.message())
    };
    if is_denied || is(&[UserEmpty, AuthFailed]) {
        Some(RefusalKind::Denied)
    } else if is(&[NoSpace]) {
        Some(RefusalKind::OverQuota)
    } else if is(&[TooManyRequests]) || (is_exhausted && is_full()) {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Code number and text of every row, as etcd 3.7.1 sends them.
    const WIRE: &str = include_str!("../tests/etcd_errors.txt");

    #[test]
    fn every_row_is_what_etcd_sends() {
        let table: Vec<String> = EtcdError::ALL
            .iter()
            .map(|row| format!("{} {}", row.code() as i32, row.text()))
            .collect();
        let expected: Vec<&str> = WIRE.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(table, expected);
    }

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
            (ServerError::Request(RequestError::Compacted), None),
            (ServerError::NoLeader, None),
        ] {
            assert_eq!(refusal_kind(&status_of(&error)), kind, "{error}");
        }
    }

    #[test]
    fn a_text_names_one_error() {
        let mut texts: Vec<&str> = EtcdError::ALL.iter().map(|row| row.text()).collect();
        texts.sort_unstable();
        texts.dedup();
        assert_eq!(texts.len(), EtcdError::ALL.len());
    }

    #[test]
    fn what_etcd_has_no_name_for_is_internal() {
        let status = status_of(&ServerError::Internal("disk on fire".into()));
        assert_eq!((status.code(), status.message()), (Code::Internal, "etcdserver: disk on fire"));
        let status = status_of(&ServerError::Unimplemented("not yet"));
        assert_eq!((status.code(), status.message()), (Code::Unimplemented, "not yet"));
    }
}
