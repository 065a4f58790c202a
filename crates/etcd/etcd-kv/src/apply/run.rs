//! A run of entries, applied over one view and committed as one batch, and the commands of the
//! plain key space: keys, compaction and leases.

use std::sync::Arc;

use quorate_engine::{Batch, Staged, View};
use quorate_etcd_proto::etcdserverpb as pb;

use super::{
    change::{Change, ReplyRoom},
    cut_reply::PlacedRange,
    invariants::{self, Progress},
};
use crate::{
    Applied, ApplyOutput, Command, Committed, EntrySource, Error, KeyRange, LeaseChange, ReadError,
    Reply, RequestError, RevisionEvents, lease,
    mvcc::{
        index::IndexRange,
        read_view::{self, ReadView},
    },
    schema::{META, STATE_KEY, State},
    store::{known::Known, writer::Writer},
    txn,
};

/// Applies entries in order to staged writes that readers do not see yet.
pub(crate) struct Run<'s> {
    pub(crate) staged: Staged,
    pub(crate) writer: &'s mut Writer,
    pub(crate) known: &'s mut Known,
    pub(crate) state: State,
    /// The output names every deleted key, however many there are.
    pub(crate) keeps_deleted_keys: bool,
    /// The [owner](crate::lessor::lease_owner) of the lease that the current entry grants.
    pub(crate) lease_owner: u32,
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
    pub output: ApplyOutput,
    /// The position of each reply that was cut, with its ranges.
    pub cuts: Vec<(usize, Vec<PlacedRange>)>,
}

impl<'s> Run<'s> {
    pub(crate) fn new(writer: &'s mut Writer, known: &'s mut Known, state: State) -> Self {
        Self {
            staged: Staged::with(Arc::clone(&writer.view), std::mem::take(&mut writer.spare)),
            writer,
            known,
            state,
            keeps_deleted_keys: false,
            lease_owner: 0,
            output: ApplyOutput::default(),
            reply: ReplyRoom::default(),
            replies_bytes: 0,
            cuts: Vec::new(),
        }
    }

    /// Makes room for the output of this many commands.
    pub(crate) fn reserve(&mut self, commands: usize) {
        self.output.replies.reserve_exact(commands);
        self.output.kinds.reserve_exact(commands);
        self.output.reached.reserve_exact(commands);
        self.output.stored_bytes.reserve_exact(commands);
        self.output.revisions.reserve_exact(commands);
    }

    /// Applies the next entry. `apply` takes its command through the layers to [`Run::execute`].
    pub(crate) fn entry(
        &mut self,
        entry: &Committed<'_>,
        source: EntrySource<'_>,
        apply: impl FnOnce(&mut Self, Command) -> Result<Reply, ReadError>,
    ) -> Result<(), Error> {
        let applied = self.state.applied.index;
        if Some(entry.index) != applied.checked_add(1) {
            return Err(Error::Gap { applied, found: entry.index });
        }
        if let Some(command) = entry.command {
            let (command, author) = crate::split_author(command);
            author.clone_into(&mut self.known.author);
            let Known { spare_txn, event_bytes, .. } = self.known;
            let in_place =
                source.buffer.and_then(|it| Command::decode_in_place(command, it, spare_txn));
            event_bytes.shared_command_bytes = in_place.is_some().then_some(command.len());
            let command = in_place.unwrap_or_else(|| Command::decode(command))?;
            self.output.kinds.push(command.kind());
            self.reply = ReplyRoom::new(entry.reply_bytes_max);
            self.reply.is_foreign = source.is_foreign;
            let before = Progress::of(self);
            let reply = read_view::split(apply(self, command))?;
            invariants::check_entry(self, before, reply.as_ref().err());
            self.cuts.extend(self.reply.take_cut().map(|it| (self.output.replies.len(), it)));
            self.output.replies.push(reply);
            self.replies_bytes += self.reply.bytes;
            self.output.reached.push(self.state.revision);
            self.output.stored_bytes.push(std::mem::take(&mut self.known.stored_bytes));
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
        self.known.scratch.clear();
        self.state.encode_into(&mut self.known.scratch);
        self.staged.put(META, STATE_KEY, &self.known.scratch);
        Finished {
            batch: self.staged.into_batch(),
            state: self.state,
            output: self.output,
            cuts: self.cuts,
        }
    }

    /// Carries out a command that has been validated and admitted.
    pub(crate) fn execute(&mut self, command: Command) -> Result<Reply, ReadError> {
        let before = Progress::of(self);
        let reply = self.dispatch(command)?;
        if cfg!(debug_assertions) && self.known.limits.cross_checks {
            invariants::check_command(self, before)?;
        }
        Ok(reply)
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the layers take all other commands")]
    fn dispatch(&mut self, command: Command) -> Result<Reply, ReadError> {
        match command {
            Command::Put(request) => self.put(request).map(Reply::Put),
            Command::DeleteRange(request) => {
                self.output.operations += crate::Operations::of_delete(&request);
                self.change(|change| Ok(change.delete_range(&request)?)).map(Reply::DeleteRange)
            }
            Command::Txn(mut request) => {
                let response = self.change(|change| txn::write(change, &mut request));
                self.known.recycle(request);
                response.map(Reply::Txn)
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
            other => Err(Error::LayerMissing(other.name()).into()),
        }
    }

    pub(crate) fn read_view(&self) -> ReadView<'_> {
        let State { revision, compact_revision, .. } = self.state;
        ReadView {
            view: &self.staged,
            revision,
            compact_revision,
            counts: None,
            pages: None,
            resident: None,
        }
    }

    /// Makes a change, and bumps the revision if it changed a key.
    pub(crate) fn change<T>(
        &mut self,
        make: impl FnOnce(&mut Change<'_>) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let Self { staged, writer, known, state, keeps_deleted_keys, reply, .. } = self;
        let mut change = Change::new(staged, writer, known, state, *keeps_deleted_keys, reply);
        let value = make(&mut change)?;
        self.output.operations += change.operations;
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
            change.check_room(|| vec![IndexRange::new(KeyRange::new(&request.key, &[]))])?;
            change.operations = crate::Operations::of_put(&request);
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
        self.known.accounts.compact(request.revision);
        self.output.compacted = Some(request.revision);
        Ok(pb::CompactionResponse { header: Some(self.header()) })
    }

    fn lease_grant(
        &mut self,
        request: pb::LeaseGrantRequest,
    ) -> Result<pb::LeaseGrantResponse, ReadError> {
        let granted = lease::grant(&mut self.staged, request, self.lease_owner)?;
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
        let before = self.output.revisions.len();
        self.change(|change| Ok(change.delete_leased(request.id)?))?;
        let keys = self.output.revisions.get(before).map_or(0, |it| it.changes());
        self.output.operations += crate::Operations::of_revocation(keys as u64);
        self.output.leases.push(LeaseChange::Revoked { id: request.id });
        Ok(pb::LeaseRevokeResponse { header: Some(self.header()) })
    }

    pub(crate) fn header(&self) -> pb::ResponseHeader {
        read_view::header(self.state.revision)
    }
}
