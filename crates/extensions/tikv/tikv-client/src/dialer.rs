//! Connects to PD's members and to stores.

use std::{fmt, io, pin::Pin, sync::Arc, time::Duration};

use quorate_dial::{Target, grpc::Channel};
use quorate_tls::Tls;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of [`Dialer::dial`].
pub type DialFuture<'a> = Pin<Box<dyn Future<Output = io::Result<Channel>> + Send + 'a>>;

/// Opens connections with the caller's TLS settings and timeout.
pub trait Dialer: fmt::Debug + Send + Sync + 'static {
    /// Connects to `url`, which has no scheme if the endpoint had none. An error names the URL.
    fn dial<'a>(&'a self, url: &'a str) -> DialFuture<'a>;

    /// Whether PD's calls go to the leader that an endpoint names. They need not with Quorate,
    /// where every store serves them.
    fn follows_leader(&self) -> bool {
        true
    }
}

/// The way to the store of this process, whatever URL is dialled. It needs no port and no user, and
/// that store passes requests for other stores on to them.
#[derive(Clone, Debug)]
pub struct LocalDialer(pub Arc<dyn Dialer>);

/// Dials `http://` URLs without TLS, and `https://` URLs with these certificates.
#[derive(Clone, Debug)]
pub struct DirectDialer(pub Option<Arc<Tls>>);

impl Dialer for DirectDialer {
    fn dial<'a>(&'a self, url: &'a str) -> DialFuture<'a> {
        let connect = async {
            // Stores have TCP addresses, and get the scheme of the endpoint.
            if !matches!(url.split_once("://"), Some(("http" | "https", _))) {
                return Err(io::Error::other("the scheme is neither http nor https"));
            }
            let target = Target::parse(url, self.0.as_ref()).map_err(io::Error::other)?;
            tokio::time::timeout(CONNECT_TIMEOUT, Channel::connect(&target)).await?
        };
        Box::pin(async move {
            connect.await.map_err(|error| io::Error::new(error.kind(), format!("{url}: {error}")))
        })
    }
}
