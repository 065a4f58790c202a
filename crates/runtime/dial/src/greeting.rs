//! The server's first reply on a connection.
//!
//! The kernel accepts connections for a process that is stopped or stuck, and an HTTP/2 client may
//! send before the server has. Only the server's `SETTINGS` frame, which it must send first
//! (RFC 9113, section 3.4), shows that it runs. Under TLS 1.3 a server also rejects a client's
//! certificate only after the client's handshake has ended, and the HTTP/2 library turns that alert
//! into text. This module keeps it as a value.

use std::io;

use tokio::sync::watch;
use tokio_rustls::rustls::{self, AlertDescription};

use crate::BoxFuture;

/// The first event on a connection that came from the server.
#[derive(Clone, Debug, PartialEq)]
pub enum FirstReply {
    /// The first byte of the server's data.
    Byte(u8),
    /// The TLS handshake failed.
    HandshakeFailed(rustls::Error),
    /// TLS failed after the client's side of the handshake, usually by an alert of the server.
    Rejected(rustls::Error),
    /// The connection failed or was closed without a reply.
    Closed,
}

impl FirstReply {
    /// Whether one side did not accept the other's certificate.
    pub fn is_certificate_error(&self) -> bool {
        use AlertDescription as Alert;
        let (Self::HandshakeFailed(error) | Self::Rejected(error)) = self else { return false };
        matches!(
            error,
            rustls::Error::InvalidCertificate(_)
                | rustls::Error::InvalidCertRevocationList(_)
                | rustls::Error::NoCertificatesPresented
                | rustls::Error::AlertReceived(
                    Alert::BadCertificate
                        | Alert::BadCertificateHashValue
                        | Alert::BadCertificateStatusResponse
                        | Alert::CertificateExpired
                        | Alert::CertificateRequired
                        | Alert::CertificateRevoked
                        | Alert::CertificateUnknown
                        | Alert::CertificateUnobtainable
                        | Alert::NoCertificate
                        | Alert::UnknownCA
                        | Alert::UnsupportedCertificate
                )
        )
    }

    /// The explanation, if this is the alert by which a member refuses a classical certificate.
    pub fn policy_refusal(&self) -> Option<String> {
        let Self::Rejected(error) = self else { return None };
        matches!(error, rustls::Error::AlertReceived(AlertDescription::AccessDenied))
            .then(|| quorate_tls::explained(error))
    }
}

/// Observes the [`FirstReply`] on the latest connection of a [`Connector`](crate::Connector).
#[derive(Clone, Debug)]
pub struct Greeting(pub(crate) watch::Receiver<Option<FirstReply>>);

impl Greeting {
    /// The reply, if it has arrived.
    pub fn get(&self) -> Option<FirstReply> {
        self.0.borrow().clone()
    }

    /// Waits for the reply.
    pub fn wait(&mut self) -> BoxFuture<'_, FirstReply> {
        Box::pin(async move {
            let reply = self.0.wait_for(Option::is_some).await;
            reply.ok().and_then(|reply| reply.clone()).unwrap_or(FirstReply::Closed)
        })
    }
}

/// Publishes the reply on one connection: [`FirstReply::Closed`] if it is dropped without another.
#[derive(Debug)]
pub(crate) struct Reporter {
    sender: watch::Sender<Option<FirstReply>>,
    reply: FirstReply,
}

impl Reporter {
    /// Clears the reply of the previous connection.
    pub(crate) fn begin(sender: &watch::Sender<Option<FirstReply>>) -> Self {
        sender.send_replace(None);
        Self { sender: sender.clone(), reply: FirstReply::Closed }
    }

    pub(crate) fn report(mut self, reply: FirstReply) {
        self.reply = reply;
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.sender.send_replace(Some(self.reply.clone()));
    }
}

/// The TLS error inside `error`, if it has one.
pub(crate) fn tls_error(error: &io::Error) -> Option<rustls::Error> {
    error.get_ref()?.downcast_ref().cloned()
}

/// Whether a handshake has failed because the server does not speak TLS at all.
pub fn is_not_tls(error: &io::Error) -> bool {
    matches!(tls_error(error), Some(rustls::Error::InvalidMessage(_)))
}
