//! Turns etcd's entries into commands of the key space.
//!
//! Source: etcd `api/etcdserverpb/raft_internal.proto`, `server/auth/store.go`.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::{Buf, Bytes};
use prost::{
    DecodeError, Message,
    encoding::{DecodeContext, decode_key, decode_varint, skip_field},
};
use quorate_etcd_kv::{
    Command,
    auth::{AuthChange, Caller},
};
use quorate_etcd_proto::{
    authpb,
    etcdserverpb::{self as pb, request_op::Request},
};

use crate::{Entry, Release};

/// An entry that may change the key space in a way that is not known.
#[derive(Debug, thiserror::Error)]
pub enum UnknownEntry {
    /// It is not a protobuf message of the expected type.
    #[error("it cannot be read: {0}")]
    Malformed(#[from] DecodeError),
    /// It is a request that no known release has.
    #[error("its field {0} is not known")]
    Field(u32),
}

/// The encoded command of an entry, with its caller; `None` if it changes nothing in the key space.
///
/// `members` counts etcd's own. etcd 3.4 logs new passwords in the clear; `hash` gives the bcrypt
/// hash of one, or `None` if etcd would refuse it.
///
/// # Errors
/// [`UnknownEntry`]. The entry must not be skipped.
pub fn translate(
    entry: &Entry,
    release: Release,
    members: usize,
    hash: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<Bytes>, UnknownEntry> {
    // The others change the members.
    let mut rest = if entry.kind == 0 { entry.data.clone() } else { Bytes::new() };
    let mut caller = Caller::default();
    let mut found = None;
    while rest.has_remaining() {
        let (number, wire_type) = decode_key(&mut rest)?;
        let mut body = rest.clone();
        skip_field(wire_type, number, &mut rest, DecodeContext::default())?;
        body.truncate(body.len() - rest.len());
        match number {
            1 => {}
            // The v2 store, a range; logging in, reading users and roles; versions and members'
            // attributes.
            2 | 3 | 1012 | 1013 | 1102 | 1106 | 1107 | 1202 | 1300..=1302 | 9900 => {
                return Ok(None);
            }
            _ => {
                decode_varint(&mut body)?;
                if number == 100 {
                    caller = Caller::decode(body)?;
                } else {
                    found = command(number, body, release, members, hash)?;
                }
            }
        }
    }
    let is_anonymous = caller == Caller::default();
    let by = |command| if is_anonymous { command } else { Command::By(caller, Box::new(command)) };
    Ok(found.map(|command| by(command).encode()))
}

fn command(
    number: u32,
    body: Bytes,
    release: Release,
    members: usize,
    hash: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<Command>, UnknownEntry> {
    Ok(Some(match number {
        4 => Command::Put(Message::decode(body)?),
        5 => Command::DeleteRange(Message::decode(body)?),
        6 => {
            let mut txn = pb::TxnRequest::decode(body)?;
            if release.drops_ranges(members) {
                let stays =
                    |op: &pb::RequestOp| !matches!(op.request, Some(Request::RequestRange(_)));
                txn.success.retain(stays);
                txn.failure.retain(stays);
            }
            Command::Txn(txn)
        }
        7 => Command::Compaction(Message::decode(body)?),
        8 => Command::LeaseGrant(Message::decode(body)?),
        9 => Command::LeaseRevoke(Message::decode(body)?),
        10 => Command::Alarm(Message::decode(body)?),
        11 => Command::LeaseCheckpoint(Message::decode(body)?),
        _ => return Ok(auth_change(number, body, release, hash)?.map(Command::from)),
    }))
}

fn auth_change(
    number: u32,
    body: Bytes,
    release: Release,
    hash: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<AuthChange>, UnknownEntry> {
    let password = |plain: &str, hashed: &str| match (plain, hashed) {
        (plain, "") if !plain.is_empty() || release.logs_passwords() => {
            hash(plain).map(Bytes::from)
        }
        _ => STANDARD.decode(hashed).ok().map(Bytes::from),
    };
    let user =
        |name: String, password| authpb::User { name: name.into(), password, ..<_>::default() };
    Ok(match number {
        1000 => Some(AuthChange::Enable(true)),
        1011 => Some(AuthChange::Enable(false)),
        1100 => {
            let it = pb::AuthUserAddRequest::decode(body)?;
            let options = Some(it.options.unwrap_or_default());
            let has_none = options.is_some_and(|options| options.no_password);
            let hash = if has_none {
                Some(Bytes::new())
            } else {
                password(&it.password, &it.hashed_password)
            };
            hash.map(|hash| AuthChange::UserAdd(authpb::User { options, ..user(it.name, hash) }))
        }
        1101 => Some(AuthChange::UserDelete(pb::AuthUserDeleteRequest::decode(body)?.name)),
        1103 => {
            let it = pb::AuthUserChangePasswordRequest::decode(body)?;
            let hash = password(&it.password, &it.hashed_password);
            hash.map(|hash| AuthChange::UserChangePassword(user(it.name, hash)))
        }
        1104 => Some(AuthChange::UserGrantRole(Message::decode(body)?)),
        1105 => Some(AuthChange::UserRevokeRole(Message::decode(body)?)),
        1200 => Some(AuthChange::RoleAdd(pb::AuthRoleAddRequest::decode(body)?.name)),
        1201 => Some(AuthChange::RoleDelete(pb::AuthRoleDeleteRequest::decode(body)?.role)),
        1203 => Some(AuthChange::RoleGrantPermission(Message::decode(body)?)),
        1204 => Some(AuthChange::RoleRevokePermission(Message::decode(body)?)),
        _ => return Err(UnknownEntry::Field(number)),
    })
}

#[cfg(test)]
mod tests {
    use prost::encoding::message;

    use super::*;

    fn translated(
        number: u32,
        body: &impl Message,
        version: &str,
        members: usize,
    ) -> Result<Command, UnknownEntry> {
        let mut data = Vec::new();
        message::encode(number, body, &mut data);
        let entry = Entry { data: data.into(), ..Entry::default() };
        let hash = |plain: &str| Some(format!("hash of {plain}"));
        let bytes = translate(&entry, Release::parse(version).unwrap(), members, &hash)?;
        Ok(Command::decode(&bytes.unwrap()).unwrap())
    }

    #[test]
    fn unknown_request_is_an_error() {
        assert!(matches!(translated(12, &(), "3.7.2", 3), Err(UnknownEntry::Field(12))));
    }

    #[test]
    fn plain_password_never_reaches_the_command() {
        let add =
            pb::AuthUserAddRequest { name: "u".into(), password: "p".into(), ..<_>::default() };
        let Command::Auth(command) = translated(1100, &add, "3.4.23", 3).unwrap() else { panic!() };
        assert!(
            matches!(command.change, Some(AuthChange::UserAdd(it)) if it.password == "hash of p")
        );
    }

    #[test]
    fn ranges_of_a_transaction_are_dropped_before_3_7_unless_one_member_is_alone() {
        let range = pb::RequestOp { request: Some(Request::RequestRange(<_>::default())) };
        let txn = pb::TxnRequest { success: vec![range], ..<_>::default() };
        assert_eq!(translated(6, &txn, "3.6.4", 3).unwrap(), Command::Txn(<_>::default()));
        for (version, members) in [("3.7.2", 3), ("3.6.4", 1)] {
            assert_eq!(translated(6, &txn, version, members).unwrap(), Command::Txn(txn.clone()));
        }
    }
}
