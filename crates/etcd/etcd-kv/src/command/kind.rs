//! The kind of each command: its name, and the rows that it is for.

use quorate_engine::ReplicatedRows;

use super::Command;
use crate::{
    auth::{AuthChange, AuthCommand},
    schema,
};

/// The facts about a command that outlast its apply.
#[derive(Debug, PartialEq, Eq)]
pub struct CommandKind {
    /// The name in etcd's metrics. Two kinds may share it.
    pub name: &'static str,
    /// The rows that it is for. They decide whether the feed passes it on, and whether a standby
    /// takes it. `None`: it can write rows of any kind.
    pub(crate) rows: Option<&'static ReplicatedRows>,
}

macro_rules! kind {
    ($name:literal, $rows:ident) => {
        &CommandKind { name: $name, rows: Some(&schema::$rows) }
    };
}

impl Command {
    /// The command's kind.
    pub fn kind(&self) -> &'static CommandKind {
        match self {
            Self::Put(_) => kind!("Put", HISTORY_ROWS),
            Self::DeleteRange(_) => kind!("DeleteRange", HISTORY_ROWS),
            Self::Txn(_) => kind!("Txn", HISTORY_ROWS),
            Self::Compaction(_) => kind!("Compaction", HISTORY_ROWS),
            Self::LeaseGrant(_) => kind!("LeaseGrant", LEASE_ROWS),
            Self::LeaseRevoke(_) => kind!("LeaseRevoke", LEASE_ROWS),
            Self::LeaseCheckpoint(_) => kind!("LeaseCheckpoint", LEASE_ROWS),
            Self::Alarm(_) => kind!("Alarm", ALARM_ROWS),
            Self::MemberDirectories(_) => kind!("MemberDirectories", DIRECTORY_ROWS),
            Self::Accountable(_) => kind!("Accountable", REGISTRY_ROW),
            Self::MemberInfo(_) => kind!("MemberInfo", MEMBER_ROWS),
            Self::RaiseLevel(_) => kind!("RaiseLevel", LEVEL_ROW),
            Self::Stores(_) => kind!("Stores", STORES_ROW),
            Self::Auth(AuthCommand { change: Some(AuthChange::TokenKey(_)) }) => {
                kind!("Auth", TOKEN_ROWS)
            }
            Self::Auth(_) => kind!("Auth", USER_ROWS),
            Self::Sites(_) => kind!("Sites", SITE_ROWS),
            Self::Standby(_) => &CommandKind { name: "Standby", rows: None },
            Self::Setting(_) => kind!("Setting", SETTING_ROWS),
            Self::By(_, command) => command.kind(),
        }
    }

    /// The command's kind, as etcd's metrics name it.
    pub fn name(&self) -> &'static str {
        self.kind().name
    }
}
