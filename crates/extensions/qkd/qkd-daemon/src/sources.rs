//! Starts a server's quantum keys and entropy source, and writes their metrics and findings.

use std::{
    any::Any,
    sync::{Arc, OnceLock},
};

use anyhow::Context;
use quorate_daemon::tls::LinkLayerPlan;
use quorate_duties::{BackgroundTask, Severity};
use quorate_etcd_api::metrics::Metrics;
use quorate_etcd_server::{ExtensionConfig, ServerConfig};
use quorate_keys::entropy::{EntropyPool, EntropySource, EntropyStatus, MinEntropy};
use quorate_qkd::{KmeClient, KmeUrl, QkdFigures, QkdLinks, QkdSettings, SIMULATED};
use quorate_rpc::metrics::{MetricsPage, escape_label};
use quorate_tls::{LinkLayer, Tls, TlsConfig, TlsError};

use crate::codes::{ENTROPY_FAILING, QUANTUM_KEYS_LACKING};

/// The TLS client for the key manager; a process has at most one.
static KME_TLS: OnceLock<Arc<Tls>> = OnceLock::new();

/// The TLS client for the key manager, once the links have started.
pub(crate) fn kme_tls() -> Option<Arc<Tls>> {
    KME_TLS.get().cloned()
}

/// The connection to a member's key manager, and the settings for its keys.
#[derive(Clone, Debug)]
pub(crate) struct QkdPlan {
    pub(crate) url: KmeUrl,
    pub(crate) tls: TlsConfig,
    pub(crate) settings: QkdSettings,
}

impl LinkLayerPlan for QkdPlan {
    fn start(&self) -> Result<Arc<dyn LinkLayer>, TlsError> {
        let tls = Arc::new(Tls::open(self.tls.clone())?);
        if self.tls.server_id.is_none() {
            tracing::warn!(
                "without --qkd-kme-id, any trusted certificate for its host passes as the KME's"
            );
        }
        KME_TLS.get_or_init(|| Arc::clone(&tls));
        let kme = KmeClient::new(self.url.clone(), tls);
        let links = QkdLinks::start(kme, self.settings.clone());
        Ok(Arc::new(links.map_err(|error| TlsError::Config(format!("--qkd-peers: {error}")))?))
    }
}

/// An entropy source and its claimed min-entropy.
#[derive(Clone, Debug)]
pub(crate) struct EntropyPlan {
    pub(crate) source: EntropySource,
    pub(crate) claim: MinEntropy,
}

impl ExtensionConfig for EntropyPlan {}

pub(crate) fn start_entropy(plan: Option<EntropyPlan>) -> anyhow::Result<()> {
    if let Some(EntropyPlan { source, claim }) = plan {
        tracing::info!(%source, "an entropy source is mixed into the system's randomness");
        quorate_keys::entropy::install(
            EntropyPool::start(source, claim).context("start a thread")?,
        );
        quorate_etcd_api::auth::mix_entropy_with(quorate_keys::entropy::mix);
    }
    Ok(())
}

/// Registers the metrics and health checks of the enabled features.
pub(crate) fn watch(metrics: &Metrics, config: &ServerConfig) {
    if let Some(pool) = quorate_keys::entropy::installed() {
        metrics.registry.add_collector(move |page| write_entropy(page, &pool.status()));
        metrics.subsystems.register(BackgroundTask::new("entropy", move |report| {
            let finding = |what| {
                ENTROPY_FAILING
                    .finding(Severity::Warning, format!("The member reports that {what}."))
            };
            report.check("the entropy source", pool.status().warning().map(finding));
        }));
    }
    if let Some(tls) = config.peer_tls.clone().filter(|tls| tls.link_layer().is_some()) {
        let checked = Arc::clone(&tls);
        metrics.subsystems.register(BackgroundTask::new("quantum keys", move |report| {
            let what = qkd_figures(&checked).and_then(|figures| figures.warning());
            let finding = |what| QUANTUM_KEYS_LACKING.finding(Severity::Warning, what);
            report.check("quantum keys", what.map(finding));
        }));
        metrics.registry.add_collector(move |page| {
            if let Some(figures) = qkd_figures(&tls) {
                write_qkd(page, &figures);
            }
        });
    }
}

fn qkd_figures(tls: &Tls) -> Option<QkdFigures> {
    let layer: &dyn Any = tls.link_layer()?;
    layer.downcast_ref().map(QkdLinks::figures)
}

fn write_entropy(page: &mut MetricsPage, status: &EntropyStatus) {
    let is_dropped = u8::from(status.dropped.is_some());
    let help = "Whether the entropy source was dropped: 1 or 0.";
    page.gauge("quorate_entropy_source_dropped", help, is_dropped);
    page.gauge("quorate_entropy_pool_blocks", "Blocks of 32 bytes in the pool.", status.blocks);
    let name = "quorate_entropy_draws_total";
    page.family(name, "Secrets drawn, by whether the source was mixed in.", "counter");
    page.sample(name, "mixed=\"true\"", status.mixed_draws);
    page.sample(name, "mixed=\"false\"", status.unmixed_draws);
}

fn write_qkd(page: &mut MetricsPage, figures: &QkdFigures) {
    let source = format!("source=\"{}\"", if figures.is_simulated { SIMULATED } else { "kme" });
    let name = "quorate_qkd_links";
    page.family(name, "Peer connections, by whether they have a fresh quantum key.", "gauge");
    page.sample(name, &format!("{source},state=\"keyed\""), figures.keyed_links);
    page.sample(name, &format!("{source},state=\"degraded\""), figures.degraded_links);
    let name = "quorate_qkd_pool_keys";
    page.family(name, "Quantum keys that were fetched ahead for a peer.", "gauge");
    for (peer, keys) in &figures.pooled {
        let peer = escape_label(&peer.to_string());
        page.sample(name, &format!("{source},peer=\"{peer}\""), keys);
    }
    for (name, help, value) in [
        ("quorate_qkd_keys_used_total", "Quantum keys that went into links.", figures.keys_used),
        ("quorate_qkd_refusals_total", "Links that the policy refused.", figures.refusals),
        ("quorate_qkd_kme_failures_total", "Requests for keys that failed.", figures.kme_failures),
    ] {
        page.family(name, help, "counter").sample(name, &source, value);
    }
}
