//! Waits until the member shows a new certificate. Each listener reads its files again by itself.

use std::{
    io::ErrorKind,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs},
    path::Path,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject},
};

use super::ETC;

const CERTIFICATE_WAIT_MAX: Duration = Duration::from_secs(30);
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The result of a connection to a listener's address.
#[derive(Debug)]
pub(super) enum Answer {
    /// Nothing listens. A member reads the new files when it starts.
    Closed,
    /// The handshake ended before a certificate.
    Unknown,
    Shows(CertificateDer<'static>),
}

/// Waits until no listener at `urls` shows the certificate in `tls.crt~`.
pub(super) fn await_new_certificate(urls: &[String]) -> Result<()> {
    let read = |name: &str| CertificateDer::from_pem_file(Path::new(ETC).join(name)).ok();
    let Some(former) = read("tls.crt~").filter(|it| Some(it) != read("tls.crt").as_ref()) else {
        return Ok(());
    };
    let deadline = Instant::now() + CERTIFICATE_WAIT_MAX;
    for url in urls {
        for address in addresses(url)? {
            await_replacement(url, &former, deadline, || ask(address))?;
        }
    }
    Ok(())
}

pub(super) fn await_replacement(
    url: &str,
    former: &CertificateDer<'_>,
    deadline: Instant,
    mut ask: impl FnMut() -> Answer,
) -> Result<()> {
    loop {
        match ask() {
            Answer::Closed => return Ok(()),
            Answer::Shows(shown) if shown != *former => return Ok(()),
            Answer::Shows(_) | Answer::Unknown => {}
        }
        ensure!(
            Instant::now() < deadline,
            "the member does not show its new certificate at {url}, so the others must go on \
             trusting the old one: see journalctl --unit quorate, and repeat"
        );
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The local addresses of a listener. A wildcard covers both families, and a host may lack one.
pub(super) fn addresses(url: &str) -> Result<Vec<SocketAddr>> {
    let authority = url.trim_start_matches("https://").trim_end_matches('/');
    let wildcard = authority.starts_with(':').then(|| format!("0.0.0.0{authority}"));
    let resolved = wildcard.as_deref().unwrap_or(authority).to_socket_addrs();
    let local = |address: SocketAddr| {
        let port = address.port();
        if address.ip().is_unspecified() {
            vec![(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()]
        } else {
            vec![address]
        }
    };
    Ok(resolved.with_context(|| format!("resolve {url}"))?.flat_map(local).collect())
}

fn ask(address: SocketAddr) -> Answer {
    match TcpStream::connect_timeout(&address, HANDSHAKE_TIME_MAX) {
        Ok(stream) => shown(stream, address).map_or(Answer::Unknown, Answer::Shows),
        Err(error) if error.kind() == ErrorKind::TimedOut => Answer::Unknown,
        Err(_) => Answer::Closed,
    }
}

fn shown(mut stream: TcpStream, address: SocketAddr) -> Option<CertificateDer<'static>> {
    stream.set_read_timeout(Some(HANDSHAKE_TIME_MAX)).ok()?;
    let recorder = Arc::new(Recorder::default());
    let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .ok()?
        .dangerous()
        .with_custom_certificate_verifier(recorder.clone())
        .with_no_client_auth();
    let mut connection = ClientConnection::new(Arc::new(config), address.ip().into()).ok()?;
    // The recorder makes every handshake fail.
    let _ = connection.complete_io(&mut stream);
    recorder.0.get().cloned()
}

/// Records the server's certificate, and accepts none.
#[derive(Debug, Default)]
struct Recorder(OnceLock<CertificateDer<'static>>);

fn refusal<T>() -> Result<T, rustls::Error> {
    Err(rustls::CertificateError::ApplicationVerificationFailure.into())
}

impl ServerCertVerifier for Recorder {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.0.get_or_init(|| leaf.clone().into_owned());
        refusal()
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        refusal()
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        refusal()
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        aws_lc_rs::default_provider().signature_verification_algorithms.supported_schemes()
    }
}
