//! A service sees the verified certificate of its client.
#![cfg(test)]

use std::{sync::Arc, time::Duration};

use http::{Request, Response};
use quorate_rpc::{
    CallFuture, ClientConnection, HttpFuture, ReplyBody, RequestBody, Service, ServiceSpec, Status,
    grpc::GrpcCall,
    server::{ListenAddress, ListenConfig, serve},
};
use quorate_tls::{Tls, TlsConfig, self_signed};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_rustls::{
    TlsConnector,
    rustls::pki_types::{CertificateDer, pem::PemObject},
};

/// Responds with the client's certificate.
#[derive(Debug)]
struct Mirror;

impl Service for Mirror {
    fn spec(&self) -> ServiceSpec {
        ServiceSpec { http_prefixes: vec!["/"], ..ServiceSpec::default() }
    }

    fn call(self: Arc<Self>, _: GrpcCall) -> CallFuture {
        Box::pin(async { Err(Status::unimplemented("no methods")) })
    }

    fn http(self: Arc<Self>, client: Arc<ClientConnection>, _: Request<RequestBody>) -> HttpFuture {
        let certificate = client.info.certificate.as_deref().unwrap_or_default().to_vec();
        Box::pin(async { Response::new(ReplyBody::Plain(certificate.into())) })
    }
}

#[tokio::test]
async fn service_gets_the_verified_client_certificate() {
    let home = tempfile::tempdir().unwrap();
    let [server, client] = ["server", "client"].map(|name| {
        let hosts = ["localhost".to_owned()];
        self_signed(&home.path().join(name), &hosts, Duration::from_hours(24)).unwrap()
    });
    let expected = CertificateDer::from_pem_file(&client.cert_file).unwrap();
    let [server, client] = [(&server, &client), (&client, &server)].map(|(own, other)| {
        let config = TlsConfig {
            identity: Some(own.clone()),
            trusted_ca_file: Some(other.cert_file.clone()),
            requires_client_cert: true,
            ..TlsConfig::default()
        };
        Arc::new(Tls::open(config).unwrap())
    });
    let listen = vec!["https://127.0.0.1:0".parse().unwrap()];
    let config = ListenConfig { listen, tls: Some(server), threads: 1, ..ListenConfig::default() };
    let running = serve(&Arc::default(), vec![Arc::new(Mirror)], &config).unwrap();
    let ListenAddress::Tls(address) = running.addresses()[0] else { panic!("not TLS") };

    let socket = TcpStream::connect(address).await.unwrap();
    let connector = TlsConnector::from(client.client());
    let mut socket = connector.connect("localhost".try_into().unwrap(), socket).await.unwrap();
    socket.write_all(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await.unwrap();
    let mut response = Vec::new();
    socket.read_to_end(&mut response).await.unwrap();
    assert!(response.ends_with(&expected), "{}", response.escape_ascii());
}
