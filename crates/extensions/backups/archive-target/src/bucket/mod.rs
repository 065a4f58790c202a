//! A bucket of S3, Google Cloud Storage or Azure as a target.
//!
//! `object_store` speaks the protocols, fetches and renews credentials, and repeats requests.
//! `stores` chooses the endpoint and the identity, `transport` sends the requests, and `refusal`
//! explains the answers. No error quotes a key, a token or a signature.

mod keys;
mod location;
mod refusal;
mod stores;
#[cfg(test)]
mod tests;
mod transport;
mod upload;

use std::{
    collections::BTreeSet,
    fmt,
    mem::take,
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use object_store::{ObjectMeta, ObjectStoreExt, list::PaginatedListOptions, path::Path};
use parking_lot::Mutex;
use tokio::runtime::Runtime;

pub use self::location::BucketLocation;
pub(crate) use self::location::Service;
use self::{
    location::Environment,
    refusal::Answer,
    stores::{BUCKET_RETRY_TIME, BUCKET_SILENCE_MAX, Store},
    transport::{EXCHANGE, Exchange, Failure, SILENT},
};
use crate::{Error, Page, Target};

/// The empty pages that a listing passes. A server gives them for stretches of deleted objects.
const EMPTY_PAGES_MAX: usize = 1000;

/// The places whose last call has used up its time. Until one answers again, its next calls get
/// none, so that a command which opens or calls it many times waits for one outage only once.
static DOWN: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

pub(crate) struct Bucket {
    service: Service,
    store: Store,
    /// Empty, or ends with `/`.
    prefix: String,
    /// The endpoint and the bucket, for errors.
    place: String,
    silence_max: Duration,
    retry_time: Duration,
    /// Calls run on its thread, so that a caller may be inside another runtime. `None` only in the
    /// drop.
    runtime: Option<Runtime>,
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bucket").field("place", &self.place).finish_non_exhaustive()
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        // A name may still be being looked up.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Bucket {
    pub(crate) fn open(
        location: &BucketLocation,
        environment: &Environment<'_>,
    ) -> Result<Self, Error> {
        let store = Store::open(location, environment).map_err(Error::Settings)?;
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).thread_name("archive-bucket").enable_all().build();
        Ok(Self {
            service: location.service,
            place: format!("bucket {} at {}", location.bucket, store.endpoint),
            prefix: location.prefix.clone(),
            silence_max: BUCKET_SILENCE_MAX,
            retry_time: BUCKET_RETRY_TIME,
            runtime: Some(runtime.map_err(Error::Thread)?),
            store,
        })
    }

    fn key(&self, name: &str) -> Result<Path, Error> {
        let is_sound = name.split('/').all(|part| !part.is_empty() && !part.starts_with('.'));
        let key = Path::parse(format!("{}{name}", self.prefix)).ok().filter(|_| is_sound);
        key.ok_or_else(|| Error::Name(name.into()))
    }

    /// Runs a call of the library, and returns its result with the answer that it was made from.
    /// `None`: there is no such object.
    fn call<T: Send + 'static>(
        &self,
        (action, name): (&'static str, &str),
        work: impl Future<Output = object_store::Result<T>> + Send + 'static,
    ) -> Result<Option<(T, Answer)>, Error> {
        let is_down = DOWN.lock().contains(&self.place);
        let retry_time = if is_down { Duration::ZERO } else { self.retry_time };
        let record = Arc::new(Mutex::new(Exchange { retry_time, ..Exchange::default() }));
        let (sender, result) = mpsc::channel();
        let work = Box::pin(async move { drop(sender.send(work.await)) });
        let work = EXCHANGE.scope(Arc::clone(&record), work);
        let task = self.runtime.as_ref().map(|runtime| runtime.spawn(work));
        let begun = Instant::now();
        let patience = || {
            let end = record.lock().moved.unwrap_or(begun) + self.silence_max;
            end.saturating_duration_since(Instant::now())
        };
        let result = loop {
            match result.recv_timeout(patience()) {
                Err(RecvTimeoutError::Timeout) if !patience().is_zero() => {}
                result => break result.ok(),
            }
        };
        if let Some(task) = task.filter(|_| result.is_none()) {
            task.abort();
        }
        let exchange = take(&mut *record.lock());
        if result.is_none() || exchange.may_pass() {
            DOWN.lock().insert(self.place.clone());
        } else {
            DOWN.lock().remove(&self.place);
        }
        let Exchange { identity_host, attempts, outcome, .. } = exchange;
        let repeated = |why: &str| format!("{why} (attempts: {attempts})");
        let why = match (result, outcome.map(|it| it.map(Answer::unbatched))) {
            (Some(Ok(value)), Some(Ok(answer))) => return Ok(Some((value, answer))),
            (_, Some(Err(Failure::Broken(why)))) => repeated(&why),
            (_, Some(Err(Failure::Refused(why)))) => why,
            (_, Some(Err(Failure::TooLarge))) => return Err(Error::TooLarge(name.to_owned())),
            (_, Some(Ok(answer))) if !answer.status.is_success() && answer.is_transient() => {
                repeated(&answer.summary())
            }
            (_, Some(Ok(answer))) if identity_host.is_some() => {
                let summary = answer.summary();
                format!("{summary}, and no credentials; check that this identity has a role")
            }
            (_, Some(Ok(answer))) if answer.is_absent() => return Ok(None),
            (_, Some(Ok(answer))) if !answer.status.is_success() => {
                let why = answer.explain(self.service, action);
                let name = name.to_owned();
                let place = self.place.clone();
                if answer.is_cold() {
                    return Err(Error::Cold { name, place, why });
                }
                if answer.is_denial() {
                    return Err(Error::Denied { action, name, place, why });
                }
                why
            }
            (Some(Err(error)), Some(Ok(_))) => {
                format!("the answer is not understood: {}", refusal::library_cause(&error))
            }
            (Some(Err(error)), None) => refusal::library_cause(&error),
            (Some(Ok(_)), None) | (None, _) => repeated(SILENT),
        };
        let asked = identity_host.map(|host| format!("ask {host} for credentials: "));
        Err(self.error(action, name, format!("{}{why}", asked.unwrap_or_default())))
    }

    fn error(&self, action: &'static str, name: &str, why: String) -> Error {
        Error::Bucket { action, name: name.to_owned(), place: self.place.clone(), why }
    }

    /// One page of keys, and the token of the next.
    fn keys(
        &self,
        (prefix, after): (&str, &str),
        page_token: Option<String>,
    ) -> Result<(Vec<String>, Option<String>), Error> {
        let has_offset = page_token.is_none() && !after.is_empty();
        let offset = has_offset.then(|| format!("{}{after}", self.prefix));
        let options =
            PaginatedListOptions { offset, page_token, ..PaginatedListOptions::default() };
        let pages = Arc::clone(&self.store.pages);
        let mut whole = format!("{}{prefix}", self.prefix);
        // For Azure, the library leaves out the blob whose name is the prefix.
        if self.service == Service::Azure && !whole.ends_with('/') {
            whole.pop();
        }
        let work = async move { pages.list_paginated(Some(&whole), options).await };
        let unusable = || self.error("list", prefix, "the answer is no listing of a bucket".into());
        let (page, answer) = self.call(("list", prefix), work)?.ok_or_else(unusable)?;
        // The library takes any page of XML or HTML for a listing that is complete.
        let text = answer.text();
        let token = page.page_token.filter(|token| !token.is_empty());
        let is_listing = text.contains("<ListBucketResult") || text.contains("<EnumerationResults");
        if !is_listing || (token.is_none() && answer.element("IsTruncated") == Some("true")) {
            return Err(unusable());
        }
        // Consoles make empty objects whose keys end with `/`, as folders. The library cuts it off.
        let end = if self.service == Service::Azure { "/</Name>" } else { "/</Key>" };
        let before_ends = text.match_indices(end).filter_map(|(at, _)| text.get(..at));
        let folders: BTreeSet<_> = before_ends.filter_map(|it| it.rsplit('>').next()).collect();
        let is_folder = |it: &ObjectMeta| it.size == 0 && folders.contains(it.location.as_ref());
        let objects = page.result.objects.into_iter().filter(|it| !is_folder(it));
        Ok((objects.map(|it| String::from(it.location)).collect(), token))
    }
}

impl Target for Bucket {
    fn put(&self, name: &str, content: Bytes) -> Result<(), Error> {
        let key = self.key(name)?;
        let failed = |why| self.error("write", name, why);
        let store = self.store.writer(&content).map_err(failed)?;
        let work = async move { store.put(&key, content.into()).await };
        let stored = match self.call(("write", name), work) {
            // A write-once bucket has it from an attempt whose answer was lost, or from a peer.
            Err(Error::Denied { .. }) if self.get(name).is_ok_and(|it| it.is_some()) => {
                return Ok(());
            }
            stored => stored?,
        };
        stored.map(drop).ok_or_else(|| failed("the server answers NoSuchKey".into()))
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let key = self.key(name)?;
        let store = Arc::clone(&self.store.objects);
        let work = async move { store.get(&key).await?.bytes().await };
        Ok(self.call(("read", name), work)?.map(|(content, _)| content))
    }

    fn list(&self, prefix: &str, after: &str) -> Result<Page, Error> {
        let failed = |why: &str| Err(self.error("list", prefix, why.to_owned()));
        let mut token = None;
        for _ in 0..EMPTY_PAGES_MAX {
            let keys;
            (keys, token) = self.keys((prefix, after), token)?;
            let names = keys.iter().filter_map(|key| key.strip_prefix(&self.prefix));
            let names = names.filter(|name| *name > after && name.starts_with(prefix));
            let names: Vec<_> = names.map(str::to_owned).collect();
            if !names.is_sorted() {
                return failed("the server does not list names in order, which the archive needs");
            }
            if !names.is_empty() || token.is_none() {
                return Ok(Page { names, is_truncated: token.is_some() });
            }
        }
        failed(
            "the server gives only empty pages; if the bucket has versions, let a rule expire old \
                versions and delete markers",
        )
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        let key = self.key(name)?;
        let store = Arc::clone(&self.store.objects);
        self.call(("remove", name), async move { store.delete(&key).await }).map(drop)
    }

    fn times_out(&self) -> bool {
        true
    }
}
