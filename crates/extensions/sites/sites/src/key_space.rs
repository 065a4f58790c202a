//! The protocol as a layer of etcd's key space, and the keys that etcd's requests name.

use std::cell::RefCell;

use bytes::Bytes;
use prost::Message;
use quorate_etcd_kv::{
    Command, Error, FEATURE_LEVEL_RECOVERY, FEATURE_LEVEL_STANDING_GRANTS, KeyRange, ReadError,
    Reader, Reply, RequestError, RevisionEvents,
    sites::{SiteReader, SiteRules, SiteWriter},
};
use quorate_etcd_proto::{
    etcdserverpb::{self as pb, request_op::Request},
    mvccpb::event::EventType,
};

use crate::{KeyWrite, RowVisitor, SiteCommand, SiteOutcome, SiteSpace, SiteSpan, SiteView};

/// The rules that the store of a parent or a site needs.
pub const RULES: &SiteRules = &SiteRules { version_of, apply, admit, capture };

fn version_of(command: &Bytes) -> Option<u8> {
    Command::version_with_sites(command, |content| decode(content).is_ok())
}

fn apply(writer: SiteWriter<'_, '_>, content: &[u8]) -> Result<Bytes, Error> {
    let command = decode(content)?;
    Port::run(writer, |port| crate::apply(port, &command).encode_to_vec().into())
}

fn admit(reader: SiteReader<'_>, command: &Command) -> Result<(), ReadError> {
    let Some(spans) = command_spans(command) else { return Ok(()) };
    let verdict =
        Port::run(reader, |port| crate::check_write(port, &spans, command.takes_space()))?;
    Ok(verdict.map_err(RequestError::Site)?)
}

fn capture(writer: SiteWriter<'_, '_>, made: &RevisionEvents) -> Result<(), Error> {
    Port::run(writer, |port| crate::capture(port, writes(made)))
}

/// Copies keys and values, so that an event does not keep its whole command in memory.
fn decode(content: &[u8]) -> Result<SiteCommand, Error> {
    let what = match SiteCommand::decode(content) {
        Ok(command) if command.change.is_some() => return Ok(command),
        Ok(_) => "no known command in it".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Error::CommandMalformed { what })
}

impl From<SiteCommand> for Command {
    fn from(command: SiteCommand) -> Self {
        Self::Sites(command.encode_to_vec().into())
    }
}

impl SiteOutcome {
    /// The outcome in the reply to a [`SiteCommand`]; `None` for any other reply.
    pub fn of(reply: &Reply) -> Option<Self> {
        if let Reply::Sites(outcome) = reply { Self::decode(outcome.clone()).ok() } else { None }
    }
}

/// Reads the protocol's state from a key space.
pub trait ReadSites {
    /// Calls `look` with this state.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    fn sites<R>(&self, look: impl FnOnce(&dyn SiteView) -> R) -> Result<R, ReadError>;
}

impl ReadSites for Reader {
    fn sites<R>(&self, look: impl FnOnce(&dyn SiteView) -> R) -> Result<R, ReadError> {
        Ok(Port::run(self.site_reader(), |port| look(port))?)
    }
}

/// A reader or a writer, with the first error that the protocol hit in it.
struct Port<T> {
    state: T,
    error: RefCell<Option<Error>>,
}

trait Readable {
    fn reader(&self) -> SiteReader<'_>;
}

impl Readable for SiteReader<'_> {
    fn reader(&self) -> SiteReader<'_> {
        *self
    }
}

impl Readable for SiteWriter<'_, '_> {
    fn reader(&self) -> SiteReader<'_> {
        SiteWriter::reader(self)
    }
}

impl<T> Port<T> {
    fn run<R>(state: T, work: impl FnOnce(&mut Self) -> R) -> Result<R, Error> {
        let mut port = Self { state, error: RefCell::new(None) };
        let result = work(&mut port);
        port.error.into_inner().map_or(Ok(result), Err)
    }

    fn or_default<R: Default>(&self, result: Result<R, Error>) -> R {
        result.unwrap_or_else(|error| {
            self.error.borrow_mut().get_or_insert(error);
            R::default()
        })
    }
}

impl<T: Readable> SiteView for Port<T> {
    fn row(&self, key: &[u8]) -> Option<Bytes> {
        self.or_default(self.state.reader().row(key))
    }

    fn rows(&self, from: &[u8], is_reverse: bool, visit: &mut RowVisitor<'_>) {
        self.or_default(self.state.reader().rows(from, is_reverse, visit));
    }

    fn pairs(&self, span: &SiteSpan, bytes_max: usize) -> (Vec<KeyWrite>, bool) {
        let mut pairs = Vec::new();
        let mut bytes = 0;
        let end = range_end(span);
        self.or_default(self.state.reader().pairs(KeyRange::new(&span.start, &end), &mut |pair| {
            let pair = KeyWrite::put(pair.key, pair.value);
            bytes += pair.bytes();
            pairs.push(pair);
            bytes <= bytes_max
        }));
        (pairs, bytes > bytes_max)
    }

    fn revision(&self) -> i64 {
        self.state.reader().revision()
    }

    fn has_recovery_rules(&self) -> bool {
        self.or_default(self.state.reader().feature_level()) >= FEATURE_LEVEL_RECOVERY
    }

    fn has_standing_grants(&self) -> bool {
        self.or_default(self.state.reader().feature_level()) >= FEATURE_LEVEL_STANDING_GRANTS
    }

    fn report_damage(&self, key: &[u8]) {
        self.or_default::<()>(Err(SiteReader::malformed_row(key)));
    }
}

impl SiteSpace for Port<SiteWriter<'_, '_>> {
    fn put_row(&mut self, key: &[u8], value: &[u8]) {
        self.state.put_row(key, value);
    }

    fn delete_row(&mut self, key: &[u8]) {
        self.state.delete_row(key);
    }

    fn write(&mut self, writes: &[KeyWrite]) {
        let pairs =
            writes.iter().map(|it| (it.key.clone(), (!it.is_delete).then(|| it.value.clone())));
        let written = self.state.write(pairs);
        self.or_default(written);
    }

    fn clear(&mut self, span: &SiteSpan) {
        let cleared = self.state.clear(span.start.clone(), range_end(span));
        self.or_default(cleared);
    }

    fn has_leased_keys(&self, prefix: &[u8]) -> bool {
        self.or_default(self.state.reader().has_leased_keys(prefix))
    }

    fn may_have_changed(&self, key: &[u8], revision: i64) -> bool {
        self.or_default(self.state.reader().may_have_changed(key, revision))
    }

    fn is_full(&self) -> bool {
        self.state.is_out_of_space()
    }

    fn fits_quotas(&mut self, writes: &[KeyWrite]) -> bool {
        let fits = self.state.fits_quotas(&sizes(writes));
        self.or_default(fits)
    }
}

/// Whether the prefixes' quotas have room for `writes` in this state.
///
/// # Errors
/// [`ReadError::Store`] only.
pub fn fits_quotas(reader: &Reader, writes: &[KeyWrite]) -> Result<bool, ReadError> {
    reader.fits_quotas(&sizes(writes))
}

fn sizes(writes: &[KeyWrite]) -> Vec<(Bytes, Option<usize>)> {
    writes.iter().map(|it| (it.key.clone(), (!it.is_delete).then_some(it.value.len()))).collect()
}

fn range_end(span: &SiteSpan) -> Bytes {
    span.end.clone().unwrap_or(Bytes::from_static(&[0]))
}

/// A revision's changes.
fn writes(made: &RevisionEvents) -> Vec<KeyWrite> {
    let listed = made.events.iter().filter_map(|event| {
        let pair = event.kv.as_ref()?;
        let is_delete = event.r#type() == EventType::Delete;
        Some(KeyWrite { is_delete, ..KeyWrite::put(pair.key.clone(), pair.value.clone()) })
    });
    let unlisted = made.unlisted.keys().map(|key| KeyWrite::delete(Bytes::copy_from_slice(key)));
    listed.chain(unlisted).collect()
}

/// All keys that a command names, if it is a put, a deletion or a transaction. A lease's keys need no
/// check: no prefix changes its owner while it has such keys.
pub fn command_spans(command: &Command) -> Option<Vec<SiteSpan>> {
    if let Command::Put(put) = command {
        Some(vec![SiteSpan::key(&put.key)])
    } else if let Command::DeleteRange(delete) = command {
        Some(vec![SiteSpan::new(&delete.key, &delete.range_end)])
    } else if let Command::Txn(txn) = command {
        Some(txn_spans(txn))
    } else {
        None
    }
}

/// All keys that a transaction names, in both branches and at every depth.
pub fn txn_spans(txn: &pb::TxnRequest) -> Vec<SiteSpan> {
    let mut spans: Vec<_> =
        txn.compare.iter().map(|it| SiteSpan::new(&it.key, &it.range_end)).collect();
    for request in txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref()) {
        match request {
            Request::RequestRange(it) => spans.push(SiteSpan::new(&it.key, &it.range_end)),
            Request::RequestPut(it) => spans.push(SiteSpan::key(&it.key)),
            Request::RequestDeleteRange(it) => spans.push(SiteSpan::new(&it.key, &it.range_end)),
            Request::RequestTxn(nested) => spans.extend(txn_spans(nested)),
        }
    }
    spans
}
