//! A request in a block: a kind, the number of its waiter, and a body.
//!
//! A faulty member may have written it, so [`Request::decode`] accepts only what a client could
//! have requested, and depends only on the bytes.

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use quorate_bft::REQUEST_BYTES_MAX;
use quorate_etcd_kv::{
    COMMAND_VERSION_FIRST, Command, SettingChange,
    auth::{AuthChange, AuthCommand, Caller, ROOT},
};
use quorate_etcd_proto::{
    authpb::User,
    etcdserverpb::{CompactionRequest, RequestOp, TxnRequest, request_op},
};

const BARRIER: u8 = 0;
const COMMAND: u8 = 1;
const RENEW: u8 = 2;
const ANNOUNCE: u8 = 3;
const SIGNED: u8 = 16;
const VIEW: u8 = 17;
const PADDING: u8 = 18;
const SETTING: u8 = 19;
const AUTO_COMPACTION: u8 = 20;
/// The low bits of the quota that a member announces while its disk is full. Released members drop
/// unknown fields before they store an announcement, so a field of its own would split the state.
const DISK_FULL_MARK: u64 = 0xf011;
const MARK_MASK: u64 = 0xffff;
/// The quota that a member announces so that no growing command is applied: see `disk_alarm`.
pub(crate) const CLOSED_QUOTA_BYTES: u64 = 1;
/// The kind and the waiter's number.
pub(crate) const HEAD_BYTES: usize = 9;
/// The largest announcement, encoded.
pub(crate) const ANNOUNCEMENT_BYTES_MAX: usize = 4 << 10;
/// The longest hash in a change of password, or key of tokens, which no quota counts. bcrypt's
/// hashes have 60 bytes.
pub(crate) const PASSWORD_HASH_BYTES_MAX: usize = 128;
/// The longest key of a put. The manifest of the state's files holds two whole keys for each file:
/// with keys of megabytes it would outgrow its limit, which stops a member, within the quota.
pub(crate) const PUT_KEY_BYTES_MAX: usize = 32 << 10;

/// The client URLs and the quota that a member announces at each start, when its quota changes, and
/// when its disk becomes full or has room again.
#[derive(Clone, PartialEq, Message)]
pub struct Announcement {
    #[prost(string, repeated, tag = "1")]
    pub(crate) client_urls: Vec<String>,
    #[prost(uint64, tag = "2")]
    pub(crate) quota_bytes: u64,
}

/// Whether `quota_bytes` is the closed quota, with or without the mark of a full disk.
pub(crate) fn is_quota_closed(quota_bytes: u64) -> bool {
    [CLOSED_QUOTA_BYTES, DISK_FULL_MARK].contains(&quota_bytes)
}

impl Announcement {
    pub(crate) fn is_disk_full(&self) -> bool {
        self.quota_bytes & MARK_MASK == DISK_FULL_MARK
    }

    pub(crate) fn with_disk_full(mut self, is_full: bool) -> Self {
        if is_full {
            self.quota_bytes = (self.quota_bytes & !MARK_MASK) | DISK_FULL_MARK;
        } else if self.is_disk_full() {
            // The operator's quota happens to end in the mark.
            self.quota_bytes += 1;
        }
        self
    }
}

/// An operation that a member submits for ordering.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// Changes nothing. Linearizable reads wait for it.
    Barrier,
    /// An encoded [`Command`].
    Command(Bytes),
    /// Renews these leases.
    Renew(Vec<i64>),
    /// Tells the others that this member has started.
    Announce(Announcement),
    /// A client's encoded envelope.
    Signed(Bytes),
    /// Changes nothing. Every member confirms its view for the client with this nonce.
    View([u8; 32]),
    /// Changes nothing. Its so many bytes bring the next checkpoint nearer.
    Padding(usize),
    /// The origin's vote for a setting's value. It needs the feature level.
    Setting(SettingChange),
    /// An automatic compaction, which counts only while its setting has the version that it was
    /// planned by. It needs the feature level.
    AutoCompaction {
        /// The version of the setting.
        version: u64,
        /// The revision to compact.
        revision: i64,
    },
}

impl Request {
    /// A member's own compaction of `revision`.
    pub(crate) fn compaction(revision: i64) -> Self {
        let compaction = Command::Compaction(CompactionRequest { revision, physical: false });
        Self::Command(Command::By(Caller::certified(ROOT), Box::new(compaction)).encode())
    }

    /// Its bytes in a block.
    pub fn encode(&self, waiter: u64) -> Bytes {
        let (kind, body) = match self {
            Self::Barrier => (BARRIER, Bytes::new()),
            Self::Command(command) => (COMMAND, command.clone()),
            Self::Renew(ids) => (RENEW, ids.iter().flat_map(|id| id.to_be_bytes()).collect()),
            Self::Announce(announcement) => (ANNOUNCE, announcement.encode_to_vec().into()),
            Self::Signed(envelope) => (SIGNED, envelope.clone()),
            Self::Padding(bytes) => (PADDING, vec![0; *bytes].into()),
            Self::View(nonce) => (VIEW, Bytes::copy_from_slice(nonce)),
            Self::Setting(change) => (SETTING, change.encode_to_vec().into()),
            Self::AutoCompaction { version, revision } => {
                (AUTO_COMPACTION, [version.to_be_bytes(), revision.to_be_bytes()].concat().into())
            }
        };
        let mut out = Vec::with_capacity(HEAD_BYTES + body.len());
        out.put_u8(kind);
        out.put_u64(waiter);
        out.put_slice(&body);
        out.into()
    }

    /// The operations that it counts against its origin's allowance in a block.
    pub(crate) fn operations(&self) -> usize {
        match self {
            Self::Barrier | Self::Announce(_) | Self::Padding(_) => 1,
            Self::Setting(_) | Self::AutoCompaction { .. } => 1,
            // A statement's operations are counted once it is verified.
            Self::Signed(_) | Self::View(_) => 1,
            Self::Command(command) => Command::operations(command),
            Self::Renew(ids) => ids.len().max(1),
        }
    }

    pub(crate) fn is_padding(encoded: &[u8]) -> bool {
        encoded.first() == Some(&PADDING)
    }

    /// The waiter's number, and the request if it is valid. A command is not decoded.
    pub(crate) fn decode(mut bytes: Bytes) -> (u64, Option<Self>) {
        let (Ok(kind), Ok(waiter)) = (bytes.try_get_u8(), bytes.try_get_u64()) else {
            return (0, None);
        };
        let request = match (kind, bytes.as_chunks()) {
            // A leader can put a longer one into its own batch.
            _ if HEAD_BYTES + bytes.len() > REQUEST_BYTES_MAX => None,
            (BARRIER, _) if bytes.is_empty() => Some(Self::Barrier),
            (COMMAND, _) => Some(Self::Command(bytes.clone())),
            (SIGNED, _) => Some(Self::Signed(bytes.clone())),
            (PADDING, _) => Some(Self::Padding(bytes.len())),
            (VIEW, _) => (*bytes).try_into().ok().map(Self::View),
            (SETTING, _) => SettingChange::decode(&*bytes).ok().map(Self::Setting),
            (AUTO_COMPACTION, ([version, revision], [])) => Some(Self::AutoCompaction {
                version: u64::from_be_bytes(*version),
                revision: i64::from_be_bytes(*revision),
            }),
            (RENEW, (ids, [])) => {
                Some(Self::Renew(ids.iter().copied().map(i64::from_be_bytes).collect()))
            }
            (ANNOUNCE, _) if bytes.len() <= ANNOUNCEMENT_BYTES_MAX => {
                let is_text = |url: &String| !url.contains(char::is_control);
                let announcement = Announcement::decode(&*bytes).ok();
                announcement.filter(|it| it.client_urls.iter().all(is_text)).map(Self::Announce)
            }
            _ => None,
        };
        (waiter, request)
    }
}

/// The properties of a command that the state machine needs before it applies it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Traits {
    /// It can make the state larger.
    pub(crate) grows: bool,
    pub(crate) is_alarm: bool,
    pub(crate) is_auth: bool,
}

impl Traits {
    /// `None` for a command that no client can send. The commands that Raft's members send about
    /// themselves need no user, and some of them can stop a member.
    pub(crate) fn of(whole: &Command) -> Option<Self> {
        let command = if let Command::By(_, inner) = whole { &**inner } else { whole };
        if let Command::Auth(AuthCommand { change: Some(change) }) = command
            && let AuthChange::UserChangePassword(User { password: secret, .. })
            | AuthChange::TokenKey(secret) = change
            && secret.len() > PASSWORD_HASH_BYTES_MAX
        {
            return None;
        }
        let key_bytes = longest_put_key(command);
        // This mode's feature level adds no version of commands.
        if key_bytes > Some(PUT_KEY_BYTES_MAX) || command.version() > COMMAND_VERSION_FIRST {
            return None;
        }
        let is_alarm = matches!(command, Command::Alarm(_));
        let is_auth = matches!(command, Command::Auth(_));
        let grows = key_bytes.is_some() || matches!(command, Command::LeaseGrant(_));
        let is_of_client = grows
            || is_alarm
            || is_auth
            || matches!(
                command,
                Command::Txn(_)
                    | Command::DeleteRange(_)
                    | Command::Compaction(_)
                    | Command::LeaseRevoke(_)
            );
        is_of_client.then_some(Self { grows, is_alarm, is_auth })
    }
}

/// The length of the longest key that a command may put, if it has a put.
pub(crate) fn longest_put_key(whole: &Command) -> Option<usize> {
    fn of_txn(txn: &TxnRequest) -> Option<usize> {
        let of_operation = |operation: &RequestOp| match operation.request.as_ref()? {
            request_op::Request::RequestPut(put) => Some(put.key.len()),
            request_op::Request::RequestTxn(nested) => of_txn(nested),
            request_op::Request::RequestRange(_) | request_op::Request::RequestDeleteRange(_) => {
                None
            }
        };
        txn.success.iter().chain(&txn.failure).filter_map(of_operation).max()
    }
    let command = if let Command::By(_, inner) = whole { &**inner } else { whole };
    if let Command::Put(put) = command {
        Some(put.key.len())
    } else if let Command::Txn(txn) = command {
        of_txn(txn)
    } else {
        None
    }
}
