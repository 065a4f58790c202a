//! A stopped member of etcd: its database, and the log entries beyond it.
//!
//! All of that log is applied, whether the member knew it to be committed or not: etcd does not
//! sync its commit index, and an unacknowledged entry may take effect anyway. An entry whose result
//! might differ from etcd's is an error, never skipped.

use std::path::Path;

use anyhow::{Result, bail, ensure};
use prost::encoding::{DecodeContext, decode_key, skip_field};
use quorate_engine::{Durability, Engine};
use quorate_etcd_kv::{Applied, COMMAND_VERSION_FIRST, Committed, RequestError, Store};
use quorate_host::{Identity, MemberConfig};
use quorate_raft::NodeId;
use quorate_vfs::Vfs;

use crate::backup::{
    Database, Error, NewMember, Provenance,
    error::During,
    etcd_log::{EtcdEntry, EtcdLog},
    etcd_membership,
    schema::MemberRow,
};

/// The files of a member of etcd, which are only read.
#[derive(Debug)]
pub struct EtcdMember {
    database: Database,
    log: EtcdLog,
}

impl EtcdMember {
    /// Opens a database, `member/snap/db`, and the directory of its log, `member/wal`. No etcd may
    /// run on them.
    ///
    /// # Errors
    /// One is missing or damaged; they don't belong together; the membership can't be derived from
    /// them.
    pub fn open(vfs: &dyn Vfs, database: &Path, log: &Path) -> Result<Self, Error> {
        let snap_dir = database.parent().unwrap_or(database);
        let mut database = Database::open(vfs, database)?;
        let log = EtcdLog::read(vfs, log, database.head.applied).map_err(Error::unreadable)?;
        database.head.applied = log.applied;
        let members = etcd_membership::derive(vfs, snap_dir, &log, &database);
        database.head.members =
            members.during(|| "find the members of etcd's cluster".to_owned())?;
        Ok(Self { database, log })
    }

    /// Checks the log before anything is written.
    ///
    /// # Errors
    /// It holds an entry that only etcd can apply.
    pub fn check_log(&self) -> Result<(), Error> {
        self.log.unapplied.iter().try_for_each(|entry| self.command(entry).map(drop))
    }

    /// Its last entry. Of a stopped cluster, the member with the highest term, and then index, has
    /// all that was acknowledged.
    pub fn last(&self) -> Applied {
        self.log.last()
    }

    /// The size of its database.
    pub fn size_bytes(&self) -> u64 {
        self.database.size_bytes()
    }

    /// The cluster that it comes from.
    pub fn provenance(&self) -> Provenance {
        self.database.provenance()
    }

    /// Whether no other member can have more entries: there is none, or `etcdutl` has restored it
    /// and it never ran.
    pub fn is_complete(&self) -> bool {
        self.database.head.members.len() == 1 || self.is_restored()
    }

    /// Whether `etcdutl` has restored it and it never ran.
    pub fn is_restored(&self) -> bool {
        self.log.is_restored()
    }

    /// The member that takes its place: with its id and term, among the voters of its cluster.
    ///
    /// # Errors
    /// It is not a voter; an id, a name or a URL can't be used.
    pub fn successor(&self) -> Result<NewMember, Error> {
        let config = |MemberRow { id, name, peer_urls, .. }: &MemberRow| {
            let id = NodeId(*id);
            if id.0 == 0 || id.is_witness() {
                return Err(Error::ReservedId(id.0));
            }
            Ok((id, MemberConfig { id, name: name.clone(), peer_urls: peer_urls.clone() }))
        };
        self.database
            .head
            .members
            .iter()
            .try_for_each(MemberRow::check_printable)
            .map_err(Error::unreadable)?;
        let voters = self.database.head.members.iter().filter(|member| !member.is_learner);
        let cluster_id = self.log.owner.cluster;
        let me = NodeId(self.log.owner.member);
        let identity =
            Identity { cluster_id, me, members: voters.map(config).collect::<Result<_, _>>()? };
        if !identity.members.contains_key(&me) {
            return Err(Error::NotAVoter(me.0));
        }
        Ok(NewMember { term: self.log.term, ..NewMember::new(identity) })
    }

    /// Loads its data into an empty engine.
    ///
    /// # Errors
    /// Those of [`Database::load`]; the log holds an entry that only etcd can apply.
    pub fn load(&self, engine: Box<dyn Engine>) -> Result<Store, Error> {
        let mut store = self.database.load(engine)?;
        for entry @ &EtcdEntry { index, term, .. } in &self.log.unapplied {
            let command = self.command(entry)?;
            let run = [Committed { index, term, command: command.as_deref(), reply_bytes_max: 0 }];
            let output = store.apply(&run, Durability::Relaxed);
            let output = output.during(|| format!("apply entry {index} of etcd's log"))?;
            if output.replies.contains(&Err(RequestError::DuplicateKey)) {
                return Err(Error::KeyChangedTwice(index));
            }
        }
        let entries = self.log.unapplied.len();
        let Applied { index, term } = self.last();
        tracing::info!(entries, term, index, "applied what etcd's log holds beyond its database");
        Ok(store)
    }

    fn command(&self, entry: &EtcdEntry) -> Result<Option<Vec<u8>>, Error> {
        let translate = || {
            ensure!(entry.kind == 0, "it changes the members");
            let command = command(&entry.data)?;
            ensure!(
                command.is_none() || !self.database.head.has_auth,
                "etcd has to check its permissions"
            );
            Ok(command)
        };
        translate().map_err(|why| Error::Unapplied { index: entry.index, why: why.to_string() })
    }
}

/// The command in an `InternalRaftRequest`, whose field numbers commands share; none if it changes
/// nothing that is imported.
fn command(mut request: &[u8]) -> Result<Option<Vec<u8>>> {
    while !request.is_empty() {
        let field = request;
        let (number, wire_type) = decode_key(&mut request)?;
        skip_field(wire_type, number, &mut request, DecodeContext::default())?;
        let (field, _) = field.split_at(field.len() - request.len());
        match number {
            // Its id and its header.
            1 | 100 => {}
            // Keys, compactions, leases and alarms.
            4..=10 => return Ok(Some([&[COMMAND_VERSION_FIRST], field].concat())),
            // The v2 store, a range, a lease's remaining time; logging in, reading users and roles;
            // versions and members' attributes.
            2 | 3 | 11 | 1012 | 1013 | 1102 | 1106 | 1107 | 1202 | 1300..=1302 => break,
            1000..1300 => bail!("it changes users, roles or authentication"),
            _ => bail!("its field {number} is not known"),
        }
    }
    Ok(None)
}
