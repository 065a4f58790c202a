//! A bounded random sample of requests, and the slowest ones: the data behind "who is loading my
//! cluster?".
//!
//! A request is sampled with a probability of one in `stride`, and then stands for `stride`
//! requests. When the buffer is full, a random half is dropped and the stride doubles, so sums of
//! weights stay unbiased at any rate. A request that is neither sampled nor among the slowest costs
//! two clock readings and a random number; it takes no lock and writes no shared memory.
//!
//! The sampler is off until it is first drained, so a process without a console keeps nothing.

use std::{
    net::SocketAddr,
    sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{
    ClientConnection,
    activity::{RequestFacts, cut_key, cut_name},
};

/// The maximum number of samples between two drains.
const REQUEST_SAMPLES_MAX: usize = 512;
/// The number of slowest requests kept between two drains.
const SLOW_REQUESTS_MAX: usize = 8;

/// The API of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SampledApi {
    /// etcd's.
    Etcd,
    /// TiKV's.
    Tikv,
}

/// A finished request.
#[derive(Clone, Debug)]
pub struct RequestSample {
    /// Its API.
    pub api: SampledApi,
    /// The name of its method.
    pub method: &'static str,
    /// The beginning of its first key, if it names a key.
    pub key: Option<Box<[u8]>>,
    /// The user, or else the common name of the client's certificate.
    pub user: Option<Box<str>>,
    /// The client's address, over TCP.
    pub remote: Option<SocketAddr>,
    /// Whether it may change something.
    pub is_write: bool,
    /// Whether it was refused, or canceled by its client.
    pub has_failed: bool,
    /// The size of the request and its response together.
    pub bytes: usize,
    /// The time from its arrival to its response.
    pub took: Duration,
    /// The number of requests that it stands for.
    pub weight: u32,
}

/// The requests between two drains.
#[derive(Debug, Default)]
pub struct SampleBatch {
    /// A random sample.
    pub samples: Vec<RequestSample>,
    /// The slowest of all requests, the slowest first.
    pub slowest: Vec<RequestSample>,
}

impl SampleBatch {
    /// Drops random samples until `len_max` are left at most. Returns the factor by which the
    /// weights of the others have grown.
    pub fn thin(&mut self, len_max: usize) -> u32 {
        let mut factor = 1_u32;
        while self.samples.len() > len_max {
            fastrand::shuffle(&mut self.samples);
            // An odd one out stays with a probability of a half, too.
            let spare = usize::from(fastrand::bool()) * (self.samples.len() % 2);
            self.samples.truncate(self.samples.len() / 2 + spare);
            factor = factor.saturating_mul(2);
        }
        for sample in &mut self.samples {
            sample.weight = sample.weight.saturating_mul(factor);
        }
        factor
    }
}

/// Collects the samples of all connections.
#[derive(Debug, Default)]
pub struct RequestSampler {
    /// A power of two; 0 while the sampler is off.
    stride: AtomicU32,
    /// A request must take longer to be among the slowest.
    slow_ns: AtomicU64,
    batch: Mutex<SampleBatch>,
}

impl RequestSampler {
    /// Takes what was collected since the last call. The first call switches the sampler on.
    pub fn drain(&self) -> SampleBatch {
        let mut batch = self.batch.lock();
        let room = REQUEST_SAMPLES_MAX / batch.samples.len().max(1);
        // Aims at a buffer that is half full at the same rate.
        let stride = self.stride.load(Relaxed) >> room.max(2).ilog2().saturating_sub(1);
        self.stride.store(stride.max(1), Relaxed);
        self.slow_ns.store(0, Relaxed);
        std::mem::take(&mut *batch)
    }

    fn record(&self, took: Duration, describe: impl FnOnce() -> RequestSample) {
        let stride = self.stride.load(Relaxed);
        if stride == 0 {
            return;
        }
        let is_sampled = fastrand::u32(..) & (stride - 1) == 0;
        let is_slow = nanoseconds(took) > self.slow_ns.load(Relaxed);
        if !is_sampled && !is_slow {
            return;
        }
        let sample = describe();
        let mut batch = self.batch.lock();
        if is_slow {
            let place = batch.slowest.partition_point(|other| other.took >= took);
            batch.slowest.insert(place, sample.clone());
            batch.slowest.truncate(SLOW_REQUESTS_MAX);
            if let Some(last) = batch.slowest.get(SLOW_REQUESTS_MAX - 1) {
                self.slow_ns.store(nanoseconds(last.took), Relaxed);
            }
        }
        if is_sampled {
            batch.samples.push(RequestSample { weight: stride, ..sample });
            if batch.samples.len() > REQUEST_SAMPLES_MAX {
                let factor = batch.thin(REQUEST_SAMPLES_MAX);
                let stride = self.stride.load(Relaxed);
                self.stride.store(stride.checked_mul(factor).unwrap_or(stride), Relaxed);
            }
        }
    }
}

fn nanoseconds(time: Duration) -> u64 {
    time.as_nanos().try_into().unwrap_or(u64::MAX)
}

/// A request under way. When it ends, it is offered to the sampler and, if it was slow, logged. One
/// that is dropped has failed.
#[derive(Debug)]
pub struct TimedRequest<'a> {
    connection: &'a ClientConnection,
    begun: Instant,
    api: SampledApi,
    method: &'static str,
    has_ended: bool,
    /// The user; empty if the request names none.
    pub user: &'a str,
    /// Its first key.
    pub key: Option<Bytes>,
    /// The end of that key's range.
    pub range_end: Option<Bytes>,
    /// Whether it may change something.
    pub is_write: bool,
    /// Whether it may wait for other clients, and so is never slow.
    pub may_wait: bool,
    /// Whether it is offered to the sampler.
    pub is_sampled: bool,
    /// The size of the request.
    pub bytes: usize,
}

impl ClientConnection {
    /// Times a request of this client that has `begun`.
    pub fn time_request(
        &self,
        api: SampledApi,
        method: &'static str,
        begun: Instant,
    ) -> TimedRequest<'_> {
        TimedRequest {
            connection: self,
            begun,
            api,
            method,
            has_ended: false,
            user: "",
            key: None,
            range_end: None,
            is_write: false,
            may_wait: false,
            is_sampled: true,
            bytes: 0,
        }
    }
}

impl TimedRequest<'_> {
    /// The facts that identify it in the log.
    pub fn facts(&self) -> RequestFacts<'_> {
        RequestFacts {
            method: self.method,
            user: self.user,
            key: self.key.as_deref().unwrap_or_default(),
            range_end: self.range_end.as_deref().unwrap_or_default(),
        }
    }

    /// Ends the request as answered with this many bytes.
    pub fn succeed(mut self, response_bytes: usize) {
        self.bytes = self.bytes.saturating_add(response_bytes);
        self.end(None);
    }

    /// Ends the request with an error, whose text must hold no value.
    pub fn fail(mut self, error: &str) {
        self.end(Some(error));
    }

    fn end(&mut self, error: Option<&str>) {
        self.has_ended = true;
        let took = self.begun.elapsed();
        let client = &self.connection.info;
        self.connection.report_end(self.facts(), took, error, self.may_wait);
        if !self.is_sampled {
            return;
        }
        let user = Some(self.user).filter(|name| !name.is_empty());
        self.connection.transport.metrics.sampler.record(took, || RequestSample {
            api: self.api,
            method: self.method,
            key: self.key.as_deref().map(|key| cut_key(key).into()),
            user: user.or(client.common_name.as_deref()).map(|name| cut_name(name).into()),
            remote: client.remote,
            is_write: self.is_write,
            has_failed: error.is_some(),
            bytes: self.bytes,
            took,
            weight: 1,
        });
    }
}

impl Drop for TimedRequest<'_> {
    fn drop(&mut self) {
        if !self.has_ended {
            self.end(Some("the client canceled the call, or its deadline passed"));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{ClientInfo, ClientTransport, activity::NAME_BYTES_MAX};

    fn sample(method: &'static str, took: Duration) -> RequestSample {
        RequestSample {
            api: SampledApi::Etcd,
            method,
            key: None,
            user: None,
            remote: None,
            is_write: false,
            has_failed: false,
            bytes: 0,
            took,
            weight: 1,
        }
    }

    #[test]
    fn bounded_sample_estimates_rates_and_keeps_the_slowest() {
        fastrand::seed(7);
        let sampler = RequestSampler::default();
        sampler.drain();
        for number in 0..200_000_u64 {
            let took = Duration::from_nanos(number * 7919 % 200_000);
            sampler.record(took, || sample(if number < 50_000 { "early" } else { "late" }, took));
        }
        let batch = sampler.drain();
        assert!(batch.samples.len() <= REQUEST_SAMPLES_MAX);
        for (method, expected) in [("early", 35_000..65_000), ("late", 120_000..180_000)] {
            let samples = batch.samples.iter().filter(|it| it.method == method);
            let estimate: u32 = samples.map(|it| it.weight).sum();
            assert!(expected.contains(&estimate), "{method}: {estimate}");
        }
        let slowest = batch.slowest.iter().map(|it| nanoseconds(it.took));
        assert!(slowest.eq((0..200_000).rev().take(SLOW_REQUESTS_MAX)));
        // Idle intervals bring back the sampling of every request.
        sampler.drain();
        sampler.drain();
        assert_eq!(sampler.stride.load(Relaxed), 1);
    }

    #[test]
    fn abandoned_request_is_sampled_with_its_key_and_user_cut() {
        let transport = Arc::new(ClientTransport::default());
        let connection = transport.connect(ClientInfo::default());
        let begin = || connection.time_request(SampledApi::Tikv, "RawGet", Instant::now());
        drop(begin());
        assert!(transport.metrics.sampler.drain().samples.is_empty());
        let name = "€".repeat(100);
        let mut request = begin();
        (request.key, request.user) = (Some(vec![7; 1000].into()), name.as_str());
        drop(request);
        begin().succeed(9);
        let samples = transport.metrics.sampler.drain().samples;
        let [abandoned, answered] = &samples[..] else { panic!("{samples:?}") };
        assert_eq!(abandoned.key.as_ref().unwrap().len(), NAME_BYTES_MAX);
        assert_eq!(abandoned.user.as_ref().unwrap().len(), NAME_BYTES_MAX / 3 * 3);
        assert_eq!((abandoned.has_failed, answered.has_failed, answered.bytes), (true, false, 9));
    }
}
