//! Classifies gRPC errors. No caller looks at a server's error text.
//!
//! The status code is not enough: etcd's errors share codes, and its own client also identifies
//! them by their exact texts.

use quorate_etcd_common::errors::{
    AWAITS_APPROVALS, CATCHING_UP, EtcdError, NO_PEER_REPORT, WITNESS,
};
use quorate_etcd_kv::standby::StandbyRefusal;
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

/// Parts of the errors that release 0.1.4 returns for a health call, which it does not know.
const UNKNOWN_HEALTH_CALL: [&str; 3] =
    ["not a call to the adviser", "--advice off", "has no adviser"];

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
        let message = status.message();
        let bare = message.strip_prefix(PREFIX).unwrap_or(message);
        let is_rewrapped =
            |it: &&EtcdError| message.ends_with(it.text().trim_start_matches(PREFIX));
        let named = EtcdError::ALL.iter().find(|it| it.text() == message);
        match named.or_else(|| REWRAPPED.iter().find(is_rewrapped)) {
            Some(EtcdError::NotSupportedForLearner) => Self::WrongMember,
            Some(EtcdError::DeadlineExceeded) => Self::Deadline,
            Some(named) => Self::Etcd(*named),
            None if bare == WITNESS || bare.starts_with(CATCHING_UP) => Self::WrongMember,
            None if bare.starts_with(AWAITS_APPROVALS) => Self::AwaitsApprovals,
            None if message == NO_PEER_REPORT
                || UNKNOWN_HEALTH_CALL.iter().any(|part| message.contains(part)) =>
            {
                Self::NoHealthReport
            }
            None if matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled) => {
                Self::Deadline
            }
            None if status.code() == Code::Unimplemented => Self::Unimplemented,
            None => Self::Other,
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

/// Whether a standby has refused the call because it lacks its source's data.
pub(crate) fn is_standby_loading(status: &Status) -> bool {
    status.message().ends_with(&StandbyRefusal::Loading.to_string())
}
