//! Writes to a prefix that this site caches.
//!
//! The site's revisions are not the parent's, so a comparison can't be sent up. The site evaluates
//! the request on its cache, and the parent makes the resulting writes only if the prefix has not
//! changed since. A plain put depends on nothing, and has no such condition.

use std::{collections::BTreeSet, ops::RangeInclusive, time::Duration};

use quorate_etcd_api::backend::{Backend, ServerError};
use quorate_etcd_kv::{Command, Reader, Reply, RequestError};
use quorate_etcd_proto::etcdserverpb::{self as pb, request_op::Request, response_op::Response};
use quorate_sites::{
    Forwarded, KeyWrite, PrefixHolding, ReadSites, SiteRefusal, SiteSpan, SiteView, fits_quotas,
    shown, site,
};
use tonic::Code;

use crate::{SiteDriver, parent_client::ParentClient, refused, unavailable};

/// How often a request is evaluated anew because other writes came first.
const FORWARD_ATTEMPTS_MAX: usize = 8;
/// The most keys that one range or deletion of a forwarded request may have.
const FORWARDED_KEYS_MAX: i64 = 10_000;
/// How long a write that the parent has made waits for the cache.
const CACHE_TIMEOUT: Duration = Duration::from_secs(4);

/// A request as the cache has evaluated it.
#[derive(Default)]
struct Evaluation {
    succeeded: bool,
    responses: Vec<Response>,
    writes: Vec<KeyWrite>,
    deleted: BTreeSet<bytes::Bytes>,
}

impl SiteDriver {
    pub(crate) fn parent(&self) -> Result<&ParentClient, ServerError> {
        self.parent.as_ref().ok_or_else(|| unavailable("this member runs without --site-parent"))
    }

    /// Has the parent make a write, and waits until the cache shows it.
    pub(crate) async fn forward(
        &self,
        command: &Command,
        spans: &[SiteSpan],
        held: &PrefixHolding,
    ) -> Result<Reply, ServerError> {
        if !held.is_writable {
            return Err(refused(format!(
                "{} is shared read-only with this site",
                shown(&held.prefix)
            )));
        }
        let position_in = |view: &dyn SiteView| {
            let now = site::link(view)?.holdings.into_iter().find(|it| it.id == held.id)?;
            now.load_from.is_none().then_some(now.position)
        };
        let is_plain = |put: &pb::PutRequest| !(put.prev_kv || put.ignore_value);
        let is_blind = matches!(command, Command::Put(put) if is_plain(put));
        for _ in 0..FORWARD_ATTEMPTS_MAX {
            let reader = self.handle.reader();
            let position =
                reader.sites(position_in)?.ok_or(RequestError::Site(SiteRefusal::Moving))?;
            let evaluation = match evaluate(&reader, command) {
                // Whether a key is missing depends on the cache being current, as a success does.
                found @ (Ok(_) | Err(ServerError::Request(RequestError::KeyNotFound))) => found,
                Err(error) => return Err(error),
            };
            let writes = evaluation.as_ref().map_or_default(|it| it.writes.clone());
            // The cache will hold them, so the site's quotas count as well as the parent's.
            if !fits_quotas(&reader, &writes)? {
                return Err(RequestError::NoSpace.into());
            }
            let before = reader.revision();
            drop(reader);
            let request = Forwarded {
                site: String::new(),
                prefix: held.prefix.clone(),
                feed: held.id,
                if_position: (!is_blind).then_some(position),
                writes,
                spans: spans.to_vec(),
            };
            let outcome = self.parent()?.forward(request).await?;
            let caught_up = self.wait_for(|view| {
                position_in(view).filter(|at| *at >= outcome.position).map(|_| view.revision())
            });
            let Ok(revision) = self.runtime.timeout(CACHE_TIMEOUT, caught_up).await else {
                let what = if outcome.is_overtaken {
                    "nothing was done"
                } else {
                    "the parent has the write"
                };
                return Err(unavailable(format!(
                    "{what}, and the cache has not caught up in time"
                )));
            };
            if !outcome.is_overtaken {
                let evaluation = evaluation?;
                let shown_at = revision?;
                let made_at = evaluation.revision(&self.handle.reader(), before + 1..=shown_at)?;
                return Ok(reply(command, evaluation, made_at.unwrap_or(shown_at)));
            }
        }
        let text =
            format!("{} changes too often at the parent, so nothing was done", shown(&held.prefix));
        Err(ServerError::Sites(Code::Aborted, text))
    }
}

fn evaluate(reader: &Reader, command: &Command) -> Result<Evaluation, ServerError> {
    let mut evaluation = Evaluation::default();
    if let Command::Put(put) = command {
        evaluation.put(reader, put)?;
    } else if let Command::DeleteRange(delete) = command {
        evaluation.delete(reader, delete)?;
    } else if let Command::Txn(txn) = command {
        let compares = pb::TxnRequest { compare: txn.compare.clone(), ..Default::default() };
        evaluation.succeeded = reader.txn(&compares)?.succeeded;
        for op in if evaluation.succeeded { &txn.success } else { &txn.failure } {
            match &op.request {
                Some(Request::RequestPut(put)) => evaluation.put(reader, put)?,
                Some(Request::RequestDeleteRange(delete)) => evaluation.delete(reader, delete)?,
                Some(Request::RequestRange(range)) if evaluation.writes.is_empty() => {
                    evaluation.responses.push(Response::ResponseRange(read(reader, range)?));
                }
                Some(Request::RequestRange(_) | Request::RequestTxn(_)) | None => {
                    return Err(refused(
                        "a transaction on the parent's keys can neither nest nor read after a write",
                    ));
                }
            }
        }
    }
    Ok(evaluation)
}

fn read(reader: &Reader, request: &pb::RangeRequest) -> Result<pb::RangeResponse, ServerError> {
    let counted = reader.range(&pb::RangeRequest { count_only: true, ..request.clone() })?;
    if counted.count > FORWARDED_KEYS_MAX {
        return Err(refused(format!("a forwarded range has at most {FORWARDED_KEYS_MAX} keys")));
    }
    Ok(reader.range(request)?)
}

impl Evaluation {
    /// The revision at which the cache took these writes, if a put tells it. Clients compare a
    /// reply's revision with their key's, and watch from behind it.
    fn revision(
        &self,
        reader: &Reader,
        within: RangeInclusive<i64>,
    ) -> Result<Option<i64>, ServerError> {
        let Some(put) = self.writes.iter().find(|write| !write.is_delete) else { return Ok(None) };
        let request = pb::RangeRequest { key: put.key.clone(), ..Default::default() };
        let found = reader.range(&request)?.kvs.pop().filter(|pair| pair.value == put.value);
        Ok(found.map(|pair| pair.mod_revision).filter(|revision| within.contains(revision)))
    }

    fn put(&mut self, reader: &Reader, put: &pb::PutRequest) -> Result<(), ServerError> {
        if put.lease != 0 {
            return Err(refused("a key that the parent owns cannot have a lease of this site"));
        }
        if put.ignore_lease {
            return Err(refused("a forwarded put cannot keep a lease of the parent"));
        }
        let old = reader
            .range(&pb::RangeRequest { key: put.key.clone(), ..Default::default() })?
            .kvs
            .pop();
        let value = match &old {
            None if put.ignore_value => {
                return Err(RequestError::KeyNotFound.into());
            }
            Some(old) if put.ignore_value => old.value.clone(),
            Some(_) | None => put.value.clone(),
        };
        self.writes.push(KeyWrite::put(put.key.clone(), value));
        let prev_kv = old.filter(|_| put.prev_kv);
        self.responses.push(Response::ResponsePut(pb::PutResponse { header: None, prev_kv }));
        Ok(())
    }

    fn delete(
        &mut self,
        reader: &Reader,
        delete: &pb::DeleteRangeRequest,
    ) -> Result<(), ServerError> {
        let key = delete.key.clone();
        let range_end = delete.range_end.clone();
        let keys_only = !delete.prev_kv;
        let mut gone =
            read(reader, &pb::RangeRequest { key, range_end, keys_only, ..Default::default() })?
                .kvs;
        // Deletions may overlap each other, but no put.
        gone.retain(|pair| self.deleted.insert(pair.key.clone()));
        self.writes.extend(gone.iter().map(|pair| KeyWrite::delete(pair.key.clone())));
        let deleted = i64::try_from(gone.len()).unwrap_or(i64::MAX);
        let prev_kvs = if delete.prev_kv { gone } else { Vec::new() };
        let response = pb::DeleteRangeResponse { header: None, deleted, prev_kvs };
        self.responses.push(Response::ResponseDeleteRange(response));
        Ok(())
    }
}

/// The client's reply, at a revision of the site that shows the write.
fn reply(command: &Command, evaluation: Evaluation, revision: i64) -> Reply {
    let header = Some(pb::ResponseHeader { revision, ..Default::default() });
    let mut responses = Vec::new();
    for mut response in evaluation.responses {
        match &mut response {
            Response::ResponsePut(put) => put.header = header,
            Response::ResponseDeleteRange(delete) => delete.header = header,
            Response::ResponseRange(_) | Response::ResponseTxn(_) => {}
        }
        match (command, response) {
            (Command::Put(_), Response::ResponsePut(put)) => return Reply::Put(put),
            (Command::DeleteRange(_), Response::ResponseDeleteRange(it)) => {
                return Reply::DeleteRange(it);
            }
            (_, response) => responses.push(pb::ResponseOp { response: Some(response) }),
        }
    }
    Reply::Txn(pb::TxnResponse { header, succeeded: evaluation.succeeded, responses })
}

#[cfg(test)]
mod tests {
    use quorate_engine::{Durability, MemoryEngine};
    use quorate_etcd_kv::{Committed, Store};

    use super::*;

    /// A cache with `a=1` at revision 2 and `b=2` at revision 3.
    fn cache() -> Store {
        let mut store = Store::open(Box::new(MemoryEngine::new())).unwrap();
        for (index, (key, value)) in (1..).zip([("a", "1"), ("b", "2")]) {
            let command = Command::Put(put(key, value)).encode();
            let entry =
                Committed { index, term: 1, command: Some(&command), reply_bytes_max: 1 << 20 };
            store.apply(&[entry], Durability::Relaxed).unwrap();
        }
        store
    }

    fn put(key: &'static str, value: &'static str) -> pb::PutRequest {
        pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() }
    }

    fn delete_all() -> pb::DeleteRangeRequest {
        pb::DeleteRangeRequest { key: "a".into(), range_end: "z".into(), prev_kv: false }
    }

    fn get(key: &'static str) -> Request {
        Request::RequestRange(pb::RangeRequest { key: key.into(), ..Default::default() })
    }

    fn ops(requests: Vec<Request>) -> Vec<pb::RequestOp> {
        requests.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect()
    }

    fn txn(success: Vec<Request>) -> Command {
        Command::Txn(pb::TxnRequest { success: ops(success), ..Default::default() })
    }

    fn evaluated(command: &Command) -> Result<Evaluation, ServerError> {
        evaluate(&cache().reader(), command)
    }

    #[test]
    fn comparison_on_the_cache_selects_the_forwarded_writes() {
        for (value, succeeded, written) in [("1", true, "then"), ("9", false, "else")] {
            let compare = pb::Compare {
                key: "a".into(),
                target: pb::compare::CompareTarget::Value.into(),
                target_union: Some(pb::compare::TargetUnion::Value(value.into())),
                ..Default::default()
            };
            let [success, failure] =
                ["then", "else"].map(|value| ops(vec![Request::RequestPut(put("c", value))]));
            let command = Command::Txn(pb::TxnRequest { compare: vec![compare], success, failure });
            let evaluation = evaluated(&command).unwrap();
            assert_eq!(evaluation.succeeded, succeeded);
            assert_eq!(evaluation.writes, [KeyWrite::put("c", written)]);
        }
    }

    #[test]
    fn range_deletion_forwards_each_key_once() {
        let delete = Request::RequestDeleteRange(delete_all());
        let writes = evaluated(&txn(vec![get("a"), delete.clone(), delete])).unwrap().writes;
        assert_eq!(writes, ["a", "b"].map(KeyWrite::delete));
    }

    #[test]
    fn put_that_ignores_its_value_forwards_the_cached_one() {
        let command = |key| Command::Put(pb::PutRequest { ignore_value: true, ..put(key, "") });
        assert_eq!(evaluated(&command("b")).unwrap().writes, [KeyWrite::put("b", "2")]);
        let missing = evaluated(&command("c"));
        assert!(matches!(missing, Err(ServerError::Request(RequestError::KeyNotFound))));
    }

    #[test]
    fn leases_nested_transactions_and_reads_after_writes_are_refused() {
        for command in [
            Command::Put(pb::PutRequest { lease: 1, ..put("a", "1") }),
            Command::Put(pb::PutRequest { ignore_lease: true, ..put("a", "1") }),
            txn(vec![Request::RequestTxn(pb::TxnRequest::default())]),
            txn(vec![Request::RequestPut(put("a", "1")), get("a")]),
        ] {
            let is_refused =
                matches!(evaluated(&command), Err(ServerError::Sites(Code::FailedPrecondition, _)));
            assert!(is_refused, "{command:?}");
        }
    }

    #[test]
    fn revision_of_a_put_is_known_only_if_the_cache_took_its_value_meanwhile() {
        let store = cache();
        let revision = |value, within| {
            let evaluation = evaluated(&Command::Put(put("a", value))).unwrap();
            evaluation.revision(&store.reader(), within).unwrap()
        };
        assert_eq!(revision("1", 2..=3), Some(2));
        assert_eq!((revision("1", 3..=3), revision("9", 2..=3)), (None, None));
    }

    #[test]
    fn reply_has_the_kind_of_its_request_and_the_sites_revision() {
        let answer = |command: Command| reply(&command, evaluated(&command).unwrap(), 7);
        let Reply::Put(put) =
            answer(Command::Put(pb::PutRequest { prev_kv: true, ..put("a", "9") }))
        else {
            panic!("not a put's reply");
        };
        assert_eq!((put.header.unwrap().revision, put.prev_kv.unwrap().value), (7, "1".into()));
        let Reply::DeleteRange(deletion) = answer(Command::DeleteRange(delete_all())) else {
            panic!("not a deletion's reply");
        };
        assert_eq!((deletion.header.unwrap().revision, deletion.deleted), (7, 2));
        assert!(matches!(answer(txn(vec![get("a")])), Reply::Txn(txn) if txn.responses.len() == 1));
    }
}
