//! The commands that an accountable member takes.
//!
//! What can be judged from a command alone keeps it out of the log. The rest is judged when the
//! command is applied, on the state right before it, so that all members decide alike.

use std::sync::LazyLock;

use bytes::Bytes;
use prost::Message as _;
use quorate_accountable::RegistryChange;
use quorate_etcd_kv::{
    COMMAND_VERSION, Command, FEATURE_LEVEL_RECORDS, FEATURE_LEVEL_RECOVERY, MemberDirectories,
    MemberDirectory, MemberInfo, ReadError, Reader, check::TXN_DEPTH_MAX,
};
use quorate_etcd_proto::etcdserverpb::{
    AlarmMember, PutRequest, RangeRequest, RequestOp, TxnRequest, alarm_request::AlarmAction,
    request_op::Request,
};
use quorate_raft::NodeId;

/// The largest `--max-request-bytes` of an accountable member.
pub const ACCOUNTABLE_REQUEST_BYTES_MAX: u32 = 16 << 20;
/// The largest command: a request with its caller.
pub(crate) const SCREENED_COMMAND_BYTES_MAX: usize = 17 << 20;
/// The most comparisons and operations of a transaction, nested ones included. Any other
/// command has at most four times as many bytes.
pub(crate) const SCREENED_OPERATIONS_MAX: usize = 1 << 14;
/// The most bytes of old values that one command writes again. The quota is checked before a
/// command enters the log, so a log of small commands must not stand for a huge state.
pub(crate) const REWRITTEN_BYTES_MAX: u64 = 16 << 10;
/// The most records of present and former members.
pub(crate) const MEMBER_ROWS_MAX: usize = 1024;
/// The most bytes that one command notes about a member.
pub(crate) const MEMBER_NOTE_BYTES_MAX: usize = 8 << 10;
/// The most raised alarms. Clients are refused earlier.
pub(crate) const ALARM_ROWS_MAX: usize = 2048;

/// Applied in place of a refused command. It changes nothing, and its reply is "too many
/// operations in txn request".
pub(crate) static REFUSED: LazyLock<Bytes> = LazyLock::new(|| {
    let nest = |inner, _| {
        let success = vec![RequestOp { request: Some(Request::RequestTxn(inner)) }];
        TxnRequest { success, ..TxnRequest::default() }
    };
    Command::Txn((0..TXN_DEPTH_MAX).fold(TxnRequest::default(), nest)).encode()
});

/// The command, if it may enter the log. Its size is judged before it is decoded.
///
/// Those of sites never may, so one that is applied was written by plain Raft. Ignoring it there
/// would lose a site's acknowledged writes.
pub(crate) fn decode(bytes: &[u8]) -> Option<Command> {
    if bytes.len() > SCREENED_COMMAND_BYTES_MAX
        || Command::operations(quorate_etcd_kv::split_author(bytes).0) > SCREENED_OPERATIONS_MAX
    {
        return None;
    }
    let command = without_caller(Command::decode(bytes).ok()?);
    let is_large = matches!(&command, Command::MemberInfo(info) if !fits(info, 1));
    (!is_large && !matches!(command, Command::Sites(_) | Command::Standby(_))).then_some(command)
}

/// As [`Command::version_of`], and `None` for a command that may not enter the log.
pub(crate) fn version_of(bytes: &Bytes) -> Option<u8> {
    let later = bytes.first().copied().filter(|version| *version > COMMAND_VERSION);
    later.or_else(|| Some(decode(bytes)?.version()))
}

/// Whether a record is no larger than so many commands make it.
pub(crate) fn fits(info: &MemberInfo, notes: usize) -> bool {
    info.encoded_len() <= notes * MEMBER_NOTE_BYTES_MAX
}

fn without_caller(command: Command) -> Command {
    if let Command::By(_, inner) = command { *inner } else { command }
}

/// Whether a member that does not lead may propose this. Only a leader notes other members.
pub(crate) fn may_forward(command: &Command, from: NodeId) -> bool {
    let Command::MemberInfo(info) = command else { return true };
    info.id == from.0 && info.peer_urls.is_empty() && !info.is_gone && !info.votes_when_ready
}

/// Whether a command is needed to make room, or takes only bounded room.
pub(crate) fn is_exempt_from_quota(command: &Command) -> bool {
    matches!(
        command,
        Command::DeleteRange(_)
            | Command::Compaction(_)
            | Command::LeaseRevoke(_)
            | Command::Alarm(_)
            | Command::MemberInfo(_)
            | Command::MemberDirectories(_)
            | Command::Accountable(_)
    ) || matches!(command, Command::Setting(change) if change.fits())
}

/// Whether `state` records further directories.
///
/// Release 0.5.0 refuses every record, and a member that has skipped one would take a later one
/// that a liar has made different. So a cluster that has served without records waits for the
/// feature level. A new one can't: its level stays down while an initial member is absent.
pub(crate) fn takes_directories(state: &Reader, is_fixed: bool) -> Result<bool, ReadError> {
    let rows = state.member_directories()?.len();
    Ok(rows < MEMBER_ROWS_MAX
        && (state.feature_level()? >= FEATURE_LEVEL_RECORDS
            || (rows > 0 && !is_fixed)
            || state.member_infos()?.iter().all(|info| info.attributes.is_none())))
}

/// A committed command that must be judged on the state right before it.
#[derive(Debug)]
pub(crate) struct Guarded {
    command: Command,
    /// It is a record of directories that the members have read when they appended it. Applying
    /// another would let a state contradict the very log that it comes from.
    is_read_record: bool,
}

impl Guarded {
    /// `None` for the commands that are applied as they are, which are nearly all.
    pub(crate) fn of(bytes: &[u8]) -> Option<Self> {
        let command = without_caller(Command::decode(bytes).ok()?);
        let is_guarded = matches!(
            command,
            Command::MemberInfo(_)
                | Command::MemberDirectories(_)
                | Command::Alarm(_)
                | Command::Stores(_)
        );
        let is_read_record = MemberDirectories::of_command(bytes).is_some();
        (is_guarded || certifies(&command) || !rewrites(&command).is_empty())
            .then_some(Self { command, is_read_record })
    }

    /// Whether it may be applied to `state`. Members that ran plain Raft may have applied a large
    /// rewrite, so that is refused only once the state `is_fixed` in accountable mode.
    pub(crate) fn is_allowed(&self, state: &Reader, is_fixed: bool) -> Result<bool, ReadError> {
        if let Command::MemberInfo(said) = &self.command {
            let known = state.member_infos()?;
            return Ok(known.len() < MEMBER_ROWS_MAX || known.iter().any(|it| it.id == said.id));
        }
        if let Command::Alarm(request) = &self.command {
            let raised = state.alarms()?;
            let member_id = request.member_id;
            let alarm = request.alarm;
            return Ok(request.action() != AlarmAction::Activate
                || raised.len() < ALARM_ROWS_MAX
                || raised.contains(&AlarmMember { member_id, alarm }));
        }
        if let Command::MemberDirectories(said) = &self.command {
            let known = state.member_directories()?;
            let is_known = |said: &MemberDirectory| {
                known.binary_search_by_key(&said.member, |it| it.member).is_ok()
            };
            return Ok(self.is_read_record
                && (said.members.iter().all(is_known) || takes_directories(state, is_fixed)?));
        }
        if matches!(self.command, Command::Stores(_)) {
            return Ok(false);
        }
        // Release 0.1.4 applies it without effect.
        if certifies(&self.command) {
            return Ok(is_fixed && state.feature_level()? >= FEATURE_LEVEL_RECOVERY);
        }
        let mut bytes = 0;
        for put in rewrites(&self.command).into_iter().filter(|put| is_fixed && !put.key.is_empty())
        {
            let old = state.range(&RangeRequest { key: put.key.clone(), ..Default::default() })?;
            bytes += old.kvs.first().map_or(0, |pair| pair.value.len() as u64);
            if bytes > REWRITTEN_BYTES_MAX {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn certifies(command: &Command) -> bool {
    matches!(command, Command::Accountable(change)
        if RegistryChange::decode(change) == Ok(RegistryChange::CertifyCommits))
}

/// The puts that keep their key's value, in both branches.
fn rewrites(command: &Command) -> Vec<&PutRequest> {
    fn gather<'a>(txn: &'a TxnRequest, puts: &mut Vec<&'a PutRequest>) {
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Request::RequestPut(put)) if put.ignore_value => puts.push(put),
                Some(Request::RequestTxn(nested)) => gather(nested, puts),
                Some(_) | None => {}
            }
        }
    }
    let mut puts = Vec::new();
    if let Command::Txn(txn) = command {
        gather(txn, &mut puts);
    } else if let Command::Put(put) = command
        && put.ignore_value
    {
        puts.push(put);
    }
    puts
}
