//! Carries out a plan by transactions that compare each key's revision with the one that was shown.
//!
//! A step whose comparison fails is done if its key has the planned value, as after an unknown
//! outcome. Otherwise it is refused, and the rest of its batch is sent again.

use std::{collections::BTreeSet, path::Path, time::Instant};

use anyhow::Context;
use bytes::Bytes;
use futures_util::future::try_join_all;
use quorate_cli_common::{
    CliError,
    progress::{ProgressReporter, ProgressUnit},
};
use quorate_etcd_client::Cause;
use quorate_etcd_common::errors::EtcdError;
use quorate_etcd_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseOp, TxnRequest,
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op::Request,
    response_op::Response,
};
use quorate_etcd_proto::mvccpb::KeyValue;
use quorate_undo::{
    kubernetes::Object,
    quota,
    refusals::{Surroundings, refusal},
    rules::{Choices, Compared},
};
use serde::Serialize;
use tempfile::NamedTempFile;
use tonic::Code;

use super::{
    UndoArgs,
    compare::version,
    difference::base64,
    erasure::Erasures,
    kubernetes::{Namespaces, erases_volume},
    owners::Owners,
    plan::{Entry, Plan, PlanWriter, Step},
    providers::RetiredProviders,
    room,
    versions::DroppedVersions,
};
use crate::{
    args::coded,
    client::{
        channel::Channel,
        session::{CallError, Session},
    },
    print::{Answer, Lines, shown_text},
};

/// The most keys of a transaction. It is half of etcd's default, and is halved whenever the server
/// refuses a batch for its size.
const UNDO_BATCH_KEYS_MAX: usize = 64;
/// The most bytes of keys and values in a transaction of more than one key.
const UNDO_BATCH_BYTES_MAX: u64 = 256 << 10;

/// The counts of a run's steps.
#[derive(Debug, Default, Serialize)]
pub(super) struct Outcome {
    written: u64,
    /// Written by an earlier run, or given the same value by another client.
    already_done: u64,
    pub(super) left_out: u64,
    pub(super) refused: u64,
    /// The cluster's revision at the last response.
    revision: i64,
    #[serde(skip)]
    pub(super) has_ended_deletion: bool,
    /// A new plan of the steps that an earlier run wrote, and whose writes are gone again, as
    /// after a restore. It is removed unless it is kept.
    #[serde(skip)]
    pub(super) reverted: Option<NamedTempFile>,
}

#[derive(Debug, Serialize)]
struct Refusal {
    #[serde(serialize_with = "base64")]
    refused_key: Bytes,
    reason: String,
}

pub(super) struct Writer<'s> {
    session: &'s Session,
    channel: Channel,
    plan: Plan,
    owners: Owners,
    retired: RetiredProviders,
    versions: DroppedVersions,
    erasures: Erasures,
    without_lease: bool,
    batch_keys_max: usize,
    /// The next transaction, and its bytes. It spans ranks, so that no controller sees an owner
    /// without its dependents in a small undo.
    batch: (Vec<Entry>, u64),
    outcome: Outcome,
    /// The plan's directory, and the draft of [`Outcome::reverted`] in it.
    reverted: (&'s Path, Option<PlanWriter>),
}

impl<'s> Writer<'s> {
    /// Connects, and refuses a cluster that the plan was not made for.
    pub(super) async fn connect(
        session: &'s Session,
        mut plan: Plan,
        directory: &'s Path,
        args: &UndoArgs,
    ) -> Result<Self, CliError> {
        // Another endpoint may be a proxy with another namespace.
        let mut known = session.endpoints();
        known.retain(|it| plan.head.endpoints.contains(it));
        let is_known = !known.is_empty();
        let narrowed = session.with_flags(|flags| flags.endpoints = known)?;
        let channel = if is_known { &narrowed } else { session }.connect().await?;
        // The user may read this key, if any.
        let key = plan.next()?.step.key;
        let probe = RangeRequest { key, count_only: true, ..RangeRequest::default() };
        let header = channel.unary(&probe).await?.header.unwrap_or_default();
        if let Some(text) = plan.head.misfit(&header) {
            return Err(coded(1, text));
        }
        if !is_known {
            let text = format!(
                "the plan was made through {}, and a proxy's namespace may give other endpoints \
                 other keys: add one of those to --endpoints, or run undo without --apply",
                shown_text(plan.head.endpoints.join(",").as_bytes())
            );
            return Err(coded(1, text));
        }
        if let Some(namespace) = &plan.head.namespace
            && channel.key_view().await?.namespace() != namespace
        {
            let text = "the endpoint has another --namespace than when the plan was made: put that \
                        back, or run undo without --apply";
            return Err(coded(1, text));
        }
        let Namespaces { refusal, ends_deletion } = Namespaces::of(&channel, &mut plan).await?;
        if let Some(refusal) = refusal {
            return Err(coded(1, refusal));
        }
        let outcome = Outcome {
            revision: header.revision,
            has_ended_deletion: ends_deletion,
            ..Outcome::default()
        };
        let batch_keys_max = UNDO_BATCH_KEYS_MAX;
        let batch = (Vec::new(), 0);
        let owners = Owners::of(&channel, &mut plan).await?;
        let retired = RetiredProviders::of(&channel, &mut plan).await?;
        let versions = DroppedVersions::of(&channel, &mut plan).await?;
        let erasures = if args.allow_erasing_volumes {
            Erasures::default()
        } else {
            Erasures::of(&channel, &mut plan).await?
        };
        let reverted = (directory, None);
        Ok(Self {
            session,
            channel,
            plan,
            owners,
            retired,
            versions,
            erasures,
            without_lease: args.without_lease,
            batch_keys_max,
            batch,
            outcome,
            reverted,
        })
    }

    pub(super) async fn run(mut self) -> Result<Outcome, CliError> {
        let ranks = self.check_room().await?;
        let steps = self.plan.steps;
        let progress = ProgressReporter::begin("write", ProgressUnit::Items("keys"), Some(steps));
        for rank in ranks {
            self.write_rank(rank, &progress).await?;
        }
        self.flush().await?;
        progress.finish();
        self.outcome.reverted = self.reverted.1.map(PlanWriter::finish).transpose()?;
        Ok(self.outcome)
    }

    /// Refuses to begin unless the remaining steps fit into the quota. Returns the plan's ranks.
    async fn check_room(&mut self) -> Result<BTreeSet<u32>, CliError> {
        let mut ranks = BTreeSet::new();
        let mut needed_bytes = 0;
        let mut has_puts = false;
        self.plan.rewind()?;
        for _ in 0..self.plan.steps {
            let entry = self.plan.next()?;
            let step = &entry.step;
            ranks.insert(step.rank);
            if entry.is_due(self.without_lease) {
                needed_bytes += quota::write_bytes(&step.key, step.value.len() as u64);
                has_puts |= !step.is_deletion;
            }
        }
        let room = room::check(self.session, &self.channel, needed_bytes, has_puts).await;
        room.map_err(|why| coded(1, why))?;
        Ok(ranks)
    }

    async fn write_rank(&mut self, rank: u32, progress: &ProgressReporter) -> Result<(), CliError> {
        self.plan.rewind()?;
        for _ in 0..self.plan.steps {
            let mut entry = self.plan.next()?;
            if entry.step.rank != rank {
                continue;
            }
            progress.add(1);
            if entry.is_done {
                self.outcome.already_done += 1;
                self.save_if_reverted(&entry.step).await?;
                continue;
            }
            if !entry.is_due(self.without_lease) {
                self.outcome.left_out += 1;
                continue;
            }
            if self.plan.head.namespace.is_none() && self.is_harmful(&entry.step).await? {
                self.refuse(
                    &entry.step,
                    "it is a lock, or a new preview would skip it".to_owned(),
                )?;
                continue;
            }
            if let Some(why) = refusal(Some(self.surroundings(&entry.step).await?)) {
                self.refuse(&entry.step, why)?;
                continue;
            }
            if entry.step.is_lease_gone {
                entry.step.lease = 0;
            }
            let bytes = entry.step.batch_bytes().min(UNDO_BATCH_BYTES_MAX);
            let (batch, batch_bytes) = &self.batch;
            if batch.len() >= self.batch_keys_max || batch_bytes + bytes > UNDO_BATCH_BYTES_MAX {
                self.flush().await?;
            }
            self.batch.0.push(entry);
            self.batch.1 += bytes;
        }
        Ok(())
    }

    async fn surroundings(&mut self, step: &Step) -> Result<Surroundings, CliError> {
        // A volume's claim may be in the batch.
        if Object::of(&step.value).is_some_and(|it| it.vital_claim(&step.key).is_some()) {
            self.flush().await?;
        }
        Ok(Surroundings {
            lacks_owner: self.owners.lacks_owner(step),
            unreadable: self.retired.refusal(step).or_else(|| self.versions.refusal(step)),
            lacks_claim: erases_volume(&self.channel, step).await?,
            erasure: self.erasures.refusal(step),
        })
    }

    /// A client may have meant the change, so the step is not written again unasked.
    async fn save_if_reverted(&mut self, step: &Step) -> Result<(), CliError> {
        let now = self.read(step).await?;
        let Some(again) = step.again(now.as_ref(), self.plan.head.revision) else { return Ok(()) };
        let (directory, draft) = &mut self.reverted;
        let way_out = "copy the plan to a directory that has room, and apply it there";
        let draft = match draft {
            Some(draft) => draft,
            None => draft.insert(PlanWriter::create(directory, &self.plan.head).context(way_out)?),
        };
        Ok(draft.add(&again).context(way_out)?)
    }

    async fn flush(&mut self) -> Result<(), CliError> {
        let (batch, _) = std::mem::take(&mut self.batch);
        let reused = try_join_all(batch.iter().map(|it| self.has_unseen_value(&it.step))).await?;
        let mut rest = Vec::new();
        for (entry, is_reused) in batch.into_iter().zip(reused) {
            if is_reused {
                let why = "it has another value than was shown, as after a restore";
                self.refuse(&entry.step, why.to_owned())?;
            } else {
                rest.push(entry);
            }
        }
        self.write(rest).await
    }

    async fn read(&self, step: &Step) -> Result<Option<KeyValue>, CliError> {
        let read = RangeRequest { key: step.key.clone(), ..RangeRequest::default() };
        Ok(self.channel.unary(&read).await?.kvs.pop())
    }

    /// A restored or forced cluster may give out revisions again, so that a comparison holds for
    /// a value that nobody has seen.
    async fn has_unseen_value(&self, step: &Step) -> Result<bool, CliError> {
        let now = if step.shown_hash.is_empty() { None } else { self.read(step).await? };
        Ok(now.is_some_and(|now| step.is_revision_reused(&now)))
    }

    /// Judges a step of a plan whose preview did not.
    async fn is_harmful(&self, step: &Step) -> Result<bool, CliError> {
        let now = self.read(step).await?;
        let then = KeyValue { value: step.value.clone(), lease: step.lease, ..KeyValue::default() };
        let compared = Compared {
            key: &step.key,
            then: (!step.is_deletion).then(|| version(&then)),
            now: now.as_ref().map(version),
            is_lease_gone: step.is_lease_gone,
            ..Compared::default()
        };
        let choices = Choices { without_lease: true, ..Choices::default() };
        Ok(compared.action(choices).is_some_and(|it| !it.is_write()))
    }

    /// Ends each step of `batch` as done or refused.
    async fn write(&mut self, batch: Vec<Entry>) -> Result<(), CliError> {
        // The last is sent next. Every turn shortens or splits it, or drops a lease.
        let mut parts = vec![batch];
        while let Some(mut part) = parts.pop() {
            if part.is_empty() {
                continue;
            }
            let began = Instant::now();
            let reply = self.channel.unary(&transaction(&part)).await;
            // The cluster is left to its other clients for at least half of the time.
            let resume = Instant::now() + began.elapsed();
            match reply {
                Ok(response) => {
                    self.outcome.revision = response.header.unwrap_or_default().revision;
                    if response.succeeded {
                        self.outcome.written += part.len() as u64;
                        part.iter().try_for_each(|entry| self.plan.mark_done(entry))?;
                    } else {
                        parts.push(self.unchanged(part, &response.responses).await?);
                    }
                }
                Err(error) => {
                    let is_lease_gone = error.cause == Cause::Etcd(EtcdError::LeaseNotFound);
                    if !is_lease_gone && !is_too_large(&error) {
                        return Err(error.into());
                    }
                    match part.as_mut_slice() {
                        [only] if !is_lease_gone => {
                            let why = "with its comparison it needs a higher --max-request-bytes";
                            self.refuse(&only.step, format!("{why} ({})", error.text))?;
                        }
                        [only] if self.without_lease && only.step.lease != 0 => {
                            only.step.lease = 0;
                            parts.push(part);
                        }
                        [only] => {
                            let why = "its lease has ended since; --without-lease writes it";
                            self.refuse(&only.step, why.to_owned())?;
                        }
                        _ => {
                            let second = part.split_off(part.len() / 2);
                            if !is_lease_gone {
                                self.batch_keys_max = self.batch_keys_max.min(second.len());
                            }
                            parts.extend([second, part]);
                        }
                    }
                }
            }
            tokio::time::sleep_until(resume.into()).await;
        }
        Ok(())
    }

    /// Ends the steps whose comparisons have failed, and returns the others.
    async fn unchanged(
        &mut self,
        part: Vec<Entry>,
        responses: &[ResponseOp],
    ) -> Result<Vec<Entry>, CliError> {
        let sent = part.len();
        let mut rest = Vec::new();
        for (entry, response) in part.into_iter().zip(responses) {
            let Some(Response::ResponseRange(found)) = &response.response else { break };
            if found.kvs.first().map_or(0, |it| it.mod_revision) == entry.step.mod_revision {
                rest.push(entry);
                continue;
            }
            // One value at a time: together they may be large.
            let now = self.read(&entry.step).await?;
            if entry.step.is_reached(now.as_ref(), self.without_lease) {
                self.outcome.already_done += 1;
                self.plan.mark_done(&entry)?;
            } else {
                let how = now.map_or("deleted".to_owned(), |it| {
                    let is_older = it.mod_revision <= self.plan.head.revision;
                    let how = if is_older { "restored to" } else { "written at" };
                    format!("{how} revision {},", it.mod_revision)
                });
                self.refuse(&entry.step, format!("it was {how} after the difference was shown"))?;
            }
        }
        let is_range = |it: &ResponseOp| matches!(it.response, Some(Response::ResponseRange(_)));
        if rest.len() == sent || responses.len() != sent || !responses.iter().all(is_range) {
            return Err(coded(1, "the server has failed a transaction, and shows no changed key"));
        }
        Ok(rest)
    }

    fn refuse(&mut self, step: &Step, reason: String) -> Result<(), CliError> {
        self.outcome.refused += 1;
        self.owners.note_refused(step);
        self.session.show(&Refusal { refused_key: step.key.clone(), reason })
    }
}

/// Whether the server, or gRPC on either side, has refused a request for its size.
fn is_too_large(error: &CallError) -> bool {
    let is_exhausted = error.status.as_ref().is_some_and(|it| it.code() == Code::ResourceExhausted);
    matches!(error.cause, Cause::Etcd(EtcdError::TooManyOps | EtcdError::RequestTooLarge))
        || (error.cause == Cause::Other && is_exhausted)
}

/// Writes all steps if no key has changed, and else reads the keys' revisions.
fn transaction(entries: &[Entry]) -> TxnRequest {
    let mut txn = TxnRequest::default();
    for Entry { step, .. } in entries {
        let key = || step.key.clone();
        let op = |request| RequestOp { request: Some(request) };
        txn.compare.push(Compare {
            key: key(),
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(step.mod_revision)),
            ..Compare::default()
        });
        txn.success.push(op(if step.is_deletion {
            Request::RequestDeleteRange(DeleteRangeRequest { key: key(), ..<_>::default() })
        } else {
            let value = step.value.clone();
            let lease = step.lease;
            Request::RequestPut(PutRequest { key: key(), value, lease, ..<_>::default() })
        }));
        let read = RangeRequest { key: key(), keys_only: true, ..<_>::default() };
        txn.failure.push(op(Request::RequestRange(read)));
    }
    txn
}

impl Answer for Refusal {
    fn simple(&self, out: &mut Lines) {
        out.line(format_args!("Refused {}: {}", shown_text(&self.refused_key), self.reason));
    }

    fn fields(&self, out: &mut Lines) {
        out.quoted("RefusedKey", &self.refused_key);
        out.quoted("Reason", self.reason.as_bytes());
    }

    fn json(&self) -> impl Serialize {
        self
    }
}

impl Answer for Outcome {
    fn simple(&self, out: &mut Lines) {
        let Self { written, already_done, left_out, refused, revision, .. } = self;
        out.line(format_args!(
            "Written: {written}. Already done: {already_done}. Left out: {left_out}. Refused: \
             {refused}. The revision is {revision}."
        ));
    }

    fn fields(&self, out: &mut Lines) {
        out.field("Written", self.written);
        out.field("AlreadyDone", self.already_done);
        out.field("LeftOut", self.left_out);
        out.field("Refused", self.refused);
        out.field("Revision", self.revision);
    }

    fn json(&self) -> impl Serialize {
        self
    }
}
