//! The state shared by all links of a member: the KME, the pools, the policy and the statistics.

use std::{
    collections::BTreeMap,
    fmt, io,
    str::FromStr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use quorate_tls::{LinkCipher, LinkLayer};

use crate::{KmeClient, SaeId, client::KeyDelivery, pool::KeyPool, session::Session};

/// The peers that a member shares keys with. Each has a pool and a thread.
pub(crate) const QKD_PEERS_MAX: usize = 256;
/// The duration of the warning after a refusal, and the interval at which the log repeats that a
/// peer's links lack keys.
pub(crate) const ALARM_INTERVAL: Duration = Duration::from_mins(1);

/// The handling of a link that has no fresh quantum key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QkdPolicy {
    /// The link continues with its current keys, and raises an alarm.
    #[default]
    Degrade,
    /// It is closed, or not opened.
    Refuse,
}

impl FromStr for QkdPolicy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "degrade" => Ok(Self::Degrade),
            "refuse" => Ok(Self::Refuse),
            _ => Err("expected degrade or refuse".to_owned()),
        }
    }
}

/// A member's settings for quantum keys.
#[derive(Clone, Debug)]
pub struct QkdSettings {
    /// Its own id.
    pub own: SaeId,
    /// The SAE ids of its peers. Its own is skipped, so that all members can have one list.
    pub peers: Vec<SaeId>,
    /// For a link without a fresh key.
    pub policy: QkdPolicy,
    /// The interval at which a link that this member has dialled takes a new key.
    pub rekey_interval: Duration,
}

/// The state of a member's links, in both directions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QkdFigures {
    /// Whether the KME has identified itself as a simulation.
    pub is_simulated: bool,
    /// Links with a fresh quantum key.
    pub keyed_links: u64,
    /// Links without one.
    pub degraded_links: u64,
    /// Keys that went into links.
    pub keys_used: u64,
    /// Links that the policy has closed or refused.
    pub refusals: u64,
    /// Whether it has done so in the last minute.
    pub is_refusing: bool,
    /// Requests to the KME that failed.
    pub kme_failures: u64,
    /// The keys in each peer's pool.
    pub pooled: Vec<(SaeId, usize)>,
}

impl QkdFigures {
    /// A warning for the operator, if any.
    pub fn warning(&self) -> Option<String> {
        let what = if self.is_refusing {
            "it has refused peer links without a fresh quantum key in the last minute".to_owned()
        } else if self.degraded_links > 0 {
            format!(
                "{} of its peer links continue without a fresh quantum key",
                self.degraded_links
            )
        } else {
            return None;
        };
        Some(if self.is_simulated { format!("{what} ({})", crate::SIMULATED) } else { what })
    }
}

/// The layer of quantum keys for a member's peer links.
#[derive(Debug)]
pub struct QkdLinks(pub(crate) Arc<Member>);

pub(crate) struct Member {
    pub(crate) settings: QkdSettings,
    pub(crate) kme: Arc<dyn KeyDelivery>,
    pub(crate) pools: BTreeMap<SaeId, KeyPool>,
    pub(crate) counts: Counts,
}

#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) keyed_links: AtomicU64,
    pub(crate) degraded_links: AtomicU64,
    pub(crate) keys_used: AtomicU64,
    pub(crate) refusals: AtomicU64,
    pub(crate) kme_failures: AtomicU64,
    refused_at: Mutex<Option<Instant>>,
    /// Whether the log last called a peer's link keyed, and when. `None`: any unlisted peer.
    logged: Mutex<BTreeMap<Option<SaeId>, (bool, Instant)>>,
}

impl Member {
    /// Whether a link's state is worth a line in the log. A joined store connects each second.
    pub(crate) fn is_news(&self, peer: Option<&SaeId>, is_keyed: bool, now: Instant) -> bool {
        let peer = peer.filter(|peer| self.pools.contains_key(peer)).cloned();
        let mut logged = self.counts.logged.lock();
        let is_news = logged.get(&peer).is_none_or(|(was_keyed, at)| {
            *was_keyed != is_keyed || (!is_keyed && now.duration_since(*at) >= ALARM_INTERVAL)
        });
        if is_news {
            logged.insert(peer, (is_keyed, now));
        }
        is_news
    }
}

impl QkdLinks {
    /// Begins to fill the pools. A KME that is down does not keep a member from starting.
    ///
    /// # Errors
    /// There are too many peers, or no threads for them.
    pub fn start(kme: KmeClient, settings: QkdSettings) -> io::Result<Self> {
        Self::start_with(Arc::new(kme), settings)
    }

    pub(crate) fn start_with(kme: Arc<dyn KeyDelivery>, settings: QkdSettings) -> io::Result<Self> {
        let peers = settings.peers.iter().filter(|peer| **peer != settings.own);
        let pools: BTreeMap<_, _> = peers.map(|peer| (peer.clone(), KeyPool::default())).collect();
        if pools.len() > QKD_PEERS_MAX {
            return Err(io::Error::other(format!("there are more than {QKD_PEERS_MAX} peers")));
        }
        let links = Self(Arc::new(Member { settings, kme, pools, counts: Counts::default() }));
        for peer in links.0.pools.keys() {
            let member = Arc::clone(&links.0);
            let peer = peer.clone();
            thread::Builder::new().name("qkd-pool".into()).spawn(move || {
                if let Some(pool) = member.pools.get(&peer) {
                    pool.refill(&*member.kme, &peer, || count(&member.counts.kme_failures));
                }
            })?;
        }
        Ok(links)
    }

    /// As they are now.
    pub fn figures(&self) -> QkdFigures {
        let Member { kme, pools, counts, .. } = &*self.0;
        QkdFigures {
            is_simulated: kme.is_simulated(),
            keyed_links: counts.keyed_links.load(Relaxed),
            degraded_links: counts.degraded_links.load(Relaxed),
            keys_used: counts.keys_used.load(Relaxed),
            refusals: counts.refusals.load(Relaxed),
            is_refusing: counts.refused_at.lock().is_some_and(|at| at.elapsed() < ALARM_INTERVAL),
            kme_failures: counts.kme_failures.load(Relaxed),
            pooled: pools.iter().map(|(peer, pool)| (peer.clone(), pool.len())).collect(),
        }
    }
}

impl LinkLayer for QkdLinks {
    fn protocol(&self) -> &'static [u8] {
        b"quorate-qkd/1"
    }

    fn begin(&self, dials: bool, exporter: Option<&[u8; 32]>) -> io::Result<Box<dyn LinkCipher>> {
        let mut standing = Standing { member: Arc::clone(&self.0), is_keyed: None };
        if let Some(exporter) = exporter {
            return Ok(Box::new(Session::new(standing, dials, exporter)?));
        }
        standing.degrade(None, "the peer does not use QKD")?;
        Ok(Box::new(Bypass { _standing: standing }))
    }
}

impl Drop for QkdLinks {
    fn drop(&mut self) {
        self.0.pools.values().for_each(KeyPool::close);
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.settings.fmt(f)
    }
}

pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Relaxed);
}

/// One link's place in the figures, for as long as it lives.
#[derive(Debug)]
pub(crate) struct Standing {
    pub(crate) member: Arc<Member>,
    /// `None`: it is not established.
    pub(crate) is_keyed: Option<bool>,
}

impl Standing {
    pub(crate) fn note_key(&mut self, peer: Option<&SaeId>) {
        count(&self.member.counts.keys_used);
        if self.is_keyed != Some(true) {
            if self.member.is_news(peer, true, Instant::now()) {
                let source = self.member.kme.is_simulated().then_some(crate::SIMULATED);
                let peer = peer.map(tracing::field::display);
                tracing::info!(peer, source, "a peer link has a quantum key");
            }
            self.set(Some(true));
        }
    }

    /// Applies the policy to a link without a fresh key.
    pub(crate) fn degrade(&mut self, peer: Option<&SaeId>, why: &str) -> io::Result<()> {
        if self.member.settings.policy == QkdPolicy::Refuse {
            count(&self.member.counts.refusals);
            *self.member.counts.refused_at.lock() = Some(Instant::now());
            return Err(io::Error::other(format!("--qkd-policy is refuse, and {why}")));
        }
        if self.is_keyed != Some(false) {
            if self.member.is_news(peer, false, Instant::now()) {
                let peer = peer.map(tracing::field::display);
                tracing::error!(peer, why, "a peer link continues without a fresh quantum key");
            }
            self.set(Some(false));
        }
        Ok(())
    }

    fn set(&mut self, is_keyed: Option<bool>) {
        let Counts { keyed_links, degraded_links, .. } = &self.member.counts;
        let gauge = |is_keyed| if is_keyed { keyed_links } else { degraded_links };
        if let Some(before) = std::mem::replace(&mut self.is_keyed, is_keyed) {
            gauge(before).fetch_sub(1, Relaxed);
        }
        if let Some(now) = is_keyed {
            count(gauge(now));
        }
    }
}

impl Drop for Standing {
    fn drop(&mut self) {
        self.set(None);
    }
}

/// A link to a peer without the layer: TLS alone protects it.
#[derive(Debug)]
struct Bypass {
    _standing: Standing,
}

impl LinkCipher for Bypass {
    fn is_established(&self) -> bool {
        true
    }

    fn seal(&mut self, plain: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        out.extend_from_slice(plain);
        Ok(())
    }

    fn open(&mut self, sealed: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        self.seal(sealed, out)
    }
}
