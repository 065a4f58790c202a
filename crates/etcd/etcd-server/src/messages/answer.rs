//! The answer to a call, and its encoding.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message as _;
use quorate_duties::Features;
use quorate_etcd_kv::{
    HashKv,
    auth::AuthError,
    repair::{NoRows, Rows},
};

use super::member_change::ChangeOutcome;

/// The TTL on the wire for a missing lease. A real TTL is positive.
const NO_LEASE: i64 = 0;

/// The answer to a [`Call`](super::Call).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The member is not the leader, or cannot confirm it: retry.
    TryAgain,
    /// Each lease has its full time to live again; `None`: there is no such lease.
    Renewed(Vec<Option<i64>>),
    /// The lease's remaining time; `None`: there is no such lease.
    TimeToLive(Option<TimeLeft>),
    /// The outcome of a membership change.
    Members(ChangeOutcome),
    /// The caller may not change the members.
    Denied(AuthError),
    /// The member's hash.
    Hash(HashKv),
    /// An encoded `RaftResponse`, or the answer to a question of the console.
    Inspected(Bytes),
    /// The call failed, with the leader's error text.
    Failed(String),
    /// A page of the member's state.
    Rows(Box<Rows>),
    /// The member has no such page.
    NoRows(NoRows),
}

impl From<Result<Rows, NoRows>> for Answer {
    fn from(page: Result<Rows, NoRows>) -> Self {
        page.map_or_else(Self::NoRows, |page| Self::Rows(Box::new(page)))
    }
}

/// The reasons for having no rows, by their byte on the wire.
const NO_ROWS: [(u8, NoRows); 4] =
    [(0, NoRows::Behind), (1, NoRows::Purged), (2, NoRows::Unreadable), (3, NoRows::Foreign)];

/// A lease's remaining and granted time, in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeLeft {
    /// 0 when the lease has expired.
    pub(crate) remaining_ttl: i64,
    pub(crate) granted_ttl: i64,
}

impl Answer {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            Self::TryAgain => out.put_u8(0),
            Self::Renewed(ttls) => {
                out.put_u8(1);
                for ttl in ttls {
                    out.put_i64_le(ttl.unwrap_or(NO_LEASE));
                }
            }
            Self::TimeToLive(None) => out.put_u8(3),
            Self::Members(changed) => {
                out.put_u8(6);
                out.put_u8(changed.code());
            }
            Self::Denied(why) => out.put_slice(&[9, denial_code(*why)]),
            Self::Hash(hashed) => {
                out.put_u8(7);
                out.put_u32_le(hashed.hash);
                out.put_i64_le(hashed.compact_revision);
                out.put_i64_le(hashed.hash_revision);
            }
            Self::Inspected(encoded) => {
                out.put_u8(8);
                out.put_slice(encoded);
            }
            Self::Rows(page) => {
                out.put_u8(22);
                out.put_slice(&page.encode_to_vec());
            }
            Self::NoRows(why) => {
                out.put_u8(23);
                out.extend(NO_ROWS.iter().find(|(_, known)| known == why).map(|(code, _)| *code));
            }
            Self::Failed(words) => {
                out.put_u8(5);
                out.put_slice(words.as_bytes());
            }
            Self::TimeToLive(Some(left)) => {
                out.put_u8(4);
                out.put_i64_le(left.remaining_ttl);
                out.put_i64_le(left.granted_ttl);
            }
        }
        out.freeze()
    }

    pub(crate) fn decode(mut body: Bytes) -> Option<Self> {
        match body.try_get_u8().ok()? {
            0 => Some(Self::TryAgain),
            1 => {
                let (ttls, rest) = body.as_chunks();
                let ttl =
                    |raw: &[u8; 8]| Some(i64::from_le_bytes(*raw)).filter(|ttl| *ttl != NO_LEASE);
                let ttls = ttls.iter().map(ttl).collect();
                rest.is_empty().then_some(Self::Renewed(ttls))
            }
            3 => Some(Self::TimeToLive(None)),
            4 => {
                let remaining_ttl = body.try_get_i64_le().ok()?;
                let granted_ttl = body.try_get_i64_le().ok()?;
                let left = TimeLeft { remaining_ttl, granted_ttl };
                body.is_empty().then_some(Self::TimeToLive(Some(left)))
            }
            6 => {
                let changed = ChangeOutcome::of_code(body.try_get_u8().ok()?)?;
                body.is_empty().then_some(Self::Members(changed))
            }
            7 => {
                let hash = body.try_get_u32_le().ok()?;
                let compact_revision = body.try_get_i64_le().ok()?;
                let hash_revision = body.try_get_i64_le().ok()?;
                body.is_empty().then_some(Self::Hash(HashKv {
                    hash,
                    compact_revision,
                    hash_revision,
                }))
            }
            8 => Some(Self::Inspected(body)),
            22 => Some(Self::Rows(Box::new(Rows::decode(body).ok()?))),
            23 => NO_ROWS.iter().find(|(code, _)| body == [*code][..]).map(|it| Self::NoRows(it.1)),
            9 => Some(Self::Denied(denial_of(body.try_get_u8().ok()?))),
            5 => Some(Self::Failed(String::from_utf8_lossy(&body).into_owned())),
            _ => None,
        }
    }
}

/// The refusals of a caller, by their byte on the wire.
const DENIALS: [(u8, AuthError); 4] = [
    (0, AuthError::PermissionDenied),
    (1, AuthError::UserEmpty),
    (2, AuthError::InvalidToken),
    (3, AuthError::UserNotFound),
];

/// The byte of a refusal.
fn denial_code(why: AuthError) -> u8 {
    DENIALS.iter().find(|(_, known)| *known == why).map_or(0, |(code, _)| *code)
}

/// The refusal of a byte. An unknown one is a refusal too.
fn denial_of(code: u8) -> AuthError {
    DENIALS.iter().find(|(known, _)| *known == code).map_or(AuthError::PermissionDenied, |it| it.1)
}

/// Follows the `RaftResponse` in the answer to `Call::Inspect`. Its tags lie far above that
/// message's, so each decoder skips the other's fields.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Capabilities {
    #[prost(bool, tag = "1000")]
    checks_callers: bool,
    /// The features that the member's flags enable. Releases up to 0.2.0 leave it out.
    #[prost(uint32, optional, tag = "1001")]
    pub(crate) features: Option<u32>,
    /// It understands `Call::Rows` and `Call::Snapshot`. Releases up to 0.5.0 do not.
    #[prost(bool, tag = "1022")]
    serves_rows: bool,
    /// It can serve no writes at present. Releases up to 0.6.0 leave it out.
    #[prost(bool, tag = "1030")]
    pub(crate) cannot_serve: bool,
    /// It understands `Call::Consult`. Releases up to 0.6.0 do not.
    #[prost(bool, tag = "1031")]
    pub(crate) is_consultable: bool,
}

impl Capabilities {
    /// The capabilities of this build, in a member with these features.
    pub(crate) fn own(features: Features) -> Self {
        Self {
            checks_callers: true,
            features: Some(features.0),
            serves_rows: true,
            cannot_serve: false,
            is_consultable: true,
        }
    }
}

/// Whether the member that gave this answer to `Call::Inspect` understands a change with a caller.
pub(crate) fn checks_callers(inspected: Answer) -> Option<bool> {
    let Answer::Inspected(encoded) = inspected else { return None };
    Some(Capabilities::decode(encoded).ok()?.checks_callers)
}

/// Whether the member that gave this answer to `Call::Inspect` helps to repair a state.
pub(crate) fn serves_rows(inspected: Answer) -> Option<bool> {
    let Answer::Inspected(encoded) = inspected else { return None };
    Some(Capabilities::decode(encoded).ok()?.serves_rows)
}

#[cfg(test)]
mod tests {
    use quorate_etcd_api::backend::MembersError;

    use super::*;

    #[test]
    fn answers_survive_the_wire() {
        let left = TimeLeft { remaining_ttl: 3, granted_ttl: 5 };
        let answers = [
            Answer::TryAgain,
            Answer::Renewed(vec![None, Some(60)]),
            Answer::Renewed(Vec::new()),
            Answer::Rows(Box::new(Rows { applied_index: 4, ..Rows::default() })),
            Answer::NoRows(NoRows::Purged),
            Answer::TimeToLive(None),
            Answer::TimeToLive(Some(left)),
            Answer::Failed("state: corrupt".into()),
            Answer::Members(ChangeOutcome::Done),
            Answer::Denied(AuthError::InvalidToken),
            Answer::Hash(HashKv { hash: 1, compact_revision: -1, hash_revision: 3 }),
            Answer::Members(ChangeOutcome::Refused(MembersError::NotFound)),
        ];
        for answer in answers {
            assert_eq!(Answer::decode(answer.encode()), Some(answer));
        }
        let mut long = Answer::TimeToLive(Some(left)).encode().to_vec();
        long.push(1);
        assert_eq!(Answer::decode(long.into()), None);
        assert_eq!(Answer::decode(Bytes::new()), None);
    }
}
