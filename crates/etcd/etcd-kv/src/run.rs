//! A run of entries, applied over one view and committed as one batch.

use std::sync::Arc;

use quorate_engine::{Batch, Staged, View};
use quorate_etcd_proto::etcdserverpb as pb;

use crate::{
    Applied, ApplyOutput, Command, Committed, Error, LeaseChange, ReadError, Reply, RequestError,
    RevisionEvents,
    alarm::{self, Raised},
    auth::{Access, AuthStore, Caller},
    change::{Change, Known, ReplyRoom},
    check,
    cut_reply::PlacedRange,
    feature_level, lease, member, member_info,
    read_view::{self, ReadView},
    schema::{META, STATE_KEY, State},
    sites, store_table, txn,
    writer::Writer,
};

/// Applies entries in order to staged writes that readers do not see yet.
pub(crate) struct Run<'s> {
    pub(crate) staged: Staged,
    pub(crate) writer: &'s mut Writer,
    pub(crate) known: &'s mut Known,
    pub(crate) state: State,
    pub(crate) raised: Raised,
    pub(crate) auth: &'s mut Arc<AuthStore>,
    pub(crate) output: ApplyOutput,
    /// Accounts for the reads for the current entry's reply.
    pub(crate) reply: ReplyRoom,
    /// Bytes read for all earlier replies.
    replies_bytes: usize,
    cuts: Vec<(usize, Vec<PlacedRange>)>,
}

/// The result of a run, to be committed.
pub(crate) struct Finished {
    pub batch: Batch,
    pub state: State,
    pub raised: Raised,
    pub output: ApplyOutput,
    /// The position of each reply that was cut, with its ranges.
    pub cuts: Vec<(usize, Vec<PlacedRange>)>,
}

impl<'s> Run<'s> {
    pub(crate) fn new(
        writer: &'s mut Writer,
        known: &'s mut Known,
        state: State,
        raised: Raised,
        auth: &'s mut Arc<AuthStore>,
    ) -> Self {
        let (staged, output) = (Staged::new(Arc::clone(&writer.view)), ApplyOutput::default());
        Self {
            staged,
            writer,
            known,
            state,
            raised,
            auth,
            output,
            reply: ReplyRoom::default(),
            replies_bytes: 0,
            cuts: Vec::new(),
        }
    }

    /// Applies the next entry.
    pub(crate) fn entry(&mut self, entry: &Committed<'_>) -> Result<(), Error> {
        let applied = self.state.applied.index;
        if Some(entry.index) != applied.checked_add(1) {
            return Err(Error::Gap { applied, found: entry.index });
        }
        if let Some(command) = entry.command {
            let command = Command::decode(command)?;
            self.output.names.push(command.name());
            self.reply = ReplyRoom::new(entry.reply_bytes_max);
            let reply = read_view::split(self.command(None, command))?;
            self.cuts.extend(self.reply.take_cut().map(|it| (self.output.replies.len(), it)));
            self.output.replies.push(reply);
            self.replies_bytes += self.reply.bytes;
            self.output.reached.push(self.state.revision);
        }
        self.state.applied = Applied { index: entry.index, term: entry.term };
        Ok(())
    }

    /// The engine's content, without the staged writes.
    pub(crate) fn stored(&self) -> &dyn View {
        &*self.writer.view
    }

    /// Bytes of what was written, and of the pairs in the replies.
    pub(crate) fn made_bytes(&self) -> usize {
        self.staged.bytes() + self.replies_bytes
    }

    /// The applied entry is committed with the data, so that log replay resumes exactly there.
    pub(crate) fn finish(mut self) -> Finished {
        self.output.made_bytes = self.made_bytes();
        self.staged.put(META, STATE_KEY, self.state.encode());
        Finished {
            batch: self.staged.into_batch(),
            state: self.state,
            raised: self.raised,
            output: self.output,
            cuts: self.cuts,
        }
    }

    fn command(&mut self, caller: Option<&Caller>, command: Command) -> Result<Reply, ReadError> {
        if command.needs_caller() {
            Access::new(self.auth, &self.staged, caller)?.command(&command)?;
        }
        if let Some(refusal) = self.raised.standby.refusal
            && command.is_refused_by_standby()
        {
            return Err(refusal.into());
        }
        admit(self.raised, &command)?;
        if self.raised.has_sites
            && let Some(spans) = command.spans()
        {
            self.sites(|space| quorate_sites::check_write(space, &spans, command.may_put()))?
                .map_err(RequestError::Site)?;
        }
        let is_first_write = self.raised.standby.is_unwritten
            && command.is_refused_by_standby()
            && !matches!(command, Command::LeaseCheckpoint(_) | Command::By(..));
        let (revision, is_txn) = (self.state.revision, matches!(command, Command::Txn(_)));
        let reply = self.execute(command)?;
        if is_first_write && (!is_txn || self.state.revision > revision) {
            self.note_written()?;
        }
        Ok(reply)
    }

    /// Carries out a command that has been admitted.
    pub(crate) fn execute(&mut self, command: Command) -> Result<Reply, ReadError> {
        match command {
            Command::By(caller, inner) => self.command(Some(&caller), *inner),
            Command::Standby(command) => {
                command.change.map_or(Ok(()), |change| self.standby(change))?;
                Ok(Reply::Members)
            }
            Command::Auth(command) => {
                if let Some(change) = command.change {
                    Arc::make_mut(self.auth).apply(&mut self.staged, change)?;
                }
                Ok(Reply::Auth)
            }
            Command::Sites(command) => {
                let outcome = self.sites(|space| quorate_sites::apply(space, &command))?;
                self.raised.has_sites = self.raised.has_sites || sites::exist(&self.staged)?;
                Ok(Reply::Sites(outcome))
            }
            Command::Put(request) => self.put(request).map(Reply::Put),
            Command::DeleteRange(request) => {
                self.change(|change| Ok(change.delete_range(&request)?)).map(Reply::DeleteRange)
            }
            Command::Txn(request) => {
                self.change(|change| txn::write(change, request)).map(Reply::Txn)
            }
            Command::Compaction(request) => Ok(self.compact(request).map(Reply::Compaction)?),
            Command::LeaseGrant(request) => self.lease_grant(request).map(Reply::LeaseGrant),
            Command::LeaseRevoke(request) => self.lease_revoke(request).map(Reply::LeaseRevoke),
            Command::LeaseCheckpoint(request) => {
                let changes = lease::checkpoint(&mut self.staged, &request)?;
                self.output.leases.extend(changes);
                Ok(Reply::LeaseCheckpoint(pb::LeaseCheckpointResponse {
                    header: Some(self.header()),
                }))
            }
            Command::Alarm(request) => self.alarm(request).map(Reply::Alarm),
            Command::MemberDirectories(known) => {
                self.output.members_changed |= member::note(&mut self.staged, &known)?;
                Ok(Reply::Members)
            }
            Command::Accountable(change) => {
                self.output.accountable.push((self.state.applied.index + 1, change));
                Ok(Reply::Members)
            }
            Command::RaiseLevel(level) => {
                feature_level::raise(&mut self.staged, level)?;
                Arc::make_mut(self.auth).note_level(level);
                Ok(Reply::Members)
            }
            Command::MemberInfo(said) => {
                self.output.members_changed |= member_info::note(&mut self.staged, &said)?;
                if said.is_gone {
                    store_table::retire(&mut self.staged, said.id)?;
                }
                Ok(Reply::Members)
            }
            Command::Stores(command) => {
                if let Some(change) = &command.change {
                    store_table::apply(&mut self.staged, change)?;
                }
                Ok(Reply::Members)
            }
        }
    }

    /// Makes a change, and records it for a site's parent or for the caches of a parent's sites.
    fn change<T>(
        &mut self,
        make: impl FnOnce(&mut Change<'_>) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let before = self.state.revision;
        let value = self.change_uncaptured(make)?;
        if self.raised.has_sites
            && let Some(made) = self.output.revisions.last().filter(|made| made.revision > before)
        {
            let writes = sites::writes(made);
            self.sites(|space| quorate_sites::capture(space, writes))?;
        }
        Ok(value)
    }

    pub(crate) fn staged(&mut self) -> &mut Staged {
        &mut self.staged
    }

    pub(crate) fn read_view(&self) -> ReadView<'_> {
        let State { revision, compact_revision, .. } = self.state;
        ReadView { view: &self.staged, revision, compact_revision, counts: None }
    }

    pub(crate) fn is_out_of_space(&self) -> bool {
        self.raised.nospace
    }

    /// Makes a change, and bumps the revision if it changed a key.
    pub(crate) fn change_uncaptured<T>(
        &mut self,
        make: impl FnOnce(&mut Change<'_>) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let Self { staged, writer, known, state, raised, reply, .. } = self;
        let mut change = Change::new(staged, writer, known, state, raised.has_sites, reply);
        let value = make(&mut change)?;
        let events = change.into_events();
        self.record(events);
        Ok(value)
    }

    fn record(&mut self, made: RevisionEvents) {
        if made.changes() > 0 {
            self.state.revision = made.revision;
            self.output.revisions.push(Arc::new(made));
        }
    }

    fn put(&mut self, request: pb::PutRequest) -> Result<pb::PutResponse, ReadError> {
        self.change(|change| {
            change.check_put(&request)?;
            Ok(change.put(request)?)
        })
    }

    /// Compacts logically, at once; `Store::purge` removes the data later
    /// (etcd-semantics#compaction-bounds).
    fn compact(
        &mut self,
        request: pb::CompactionRequest,
    ) -> Result<pb::CompactionResponse, RequestError> {
        if request.revision <= self.state.compact_revision {
            return Err(RequestError::Compacted);
        }
        if request.revision > self.state.revision {
            return Err(RequestError::FutureRevision);
        }
        self.state.compact_revision = request.revision;
        self.output.compacted = Some(request.revision);
        Ok(pb::CompactionResponse { header: Some(self.header()) })
    }

    fn lease_grant(
        &mut self,
        request: pb::LeaseGrantRequest,
    ) -> Result<pb::LeaseGrantResponse, ReadError> {
        let granted = lease::grant(&mut self.staged, request)?;
        self.output.leases.push(granted);
        let ttl = request.ttl.max(crate::LEASE_TTL_MIN_SECONDS);
        Ok(pb::LeaseGrantResponse {
            header: Some(self.header()),
            id: request.id,
            ttl,
            ..pb::LeaseGrantResponse::default()
        })
    }

    fn lease_revoke(
        &mut self,
        request: pb::LeaseRevokeRequest,
    ) -> Result<pb::LeaseRevokeResponse, ReadError> {
        lease::remove(&mut self.staged, request.id)?;
        self.change(|change| Ok(change.delete_leased(request.id)?))?;
        self.output.leases.push(LeaseChange::Revoked { id: request.id });
        Ok(pb::LeaseRevokeResponse { header: Some(self.header()) })
    }

    fn alarm(&mut self, request: pb::AlarmRequest) -> Result<pb::AlarmResponse, ReadError> {
        let alarms = alarm::apply(&mut self.staged, request)?;
        self.raised = Raised::load(&self.staged)?;
        Ok(pb::AlarmResponse { header: Some(self.header()), alarms })
    }

    fn header(&self) -> pb::ResponseHeader {
        read_view::header(self.state.revision)
    }
}

/// Checks that a command is well formed and that no alarm blocks it.
pub(crate) fn admit(raised: Raised, command: &Command) -> Result<(), RequestError> {
    match command {
        Command::Put(request) => {
            check::put(request)?;
            raised.refuse_if_corrupt()?;
            raised.refuse_if_full()
        }
        Command::DeleteRange(request) => {
            check::delete_range(request)?;
            raised.refuse_if_corrupt()
        }
        Command::Txn(request) => {
            check::txn(request, usize::MAX)?;
            raised.refuse_if_corrupt()?;
            if check::takes_space(request) { raised.refuse_if_full() } else { Ok(()) }
        }
        Command::Compaction(_) | Command::LeaseRevoke(_) => raised.refuse_if_corrupt(),
        Command::Sites(_) => raised.refuse_if_corrupt(),
        Command::LeaseGrant(request) => {
            check::lease_grant(request)?;
            raised.refuse_if_corrupt()?;
            raised.refuse_if_full()
        }
        Command::LeaseCheckpoint(_)
        | Command::Alarm(_)
        | Command::Auth(_)
        | Command::By(..)
        | Command::RaiseLevel(_)
        | Command::Stores(_)
        | Command::Standby(_)
        | Command::MemberDirectories(_)
        | Command::Accountable(_)
        | Command::MemberInfo(_) => Ok(()),
    }
}
