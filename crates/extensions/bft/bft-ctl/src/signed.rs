//! Signed requests: a channel's calls, served by the client of `quorate-etcd-signed`.

use std::{any::Any, sync::Arc, time::Duration};

use quorate_cli_common::{CliError, output};
use quorate_ctl::{
    args::bad_arguments,
    client::{
        session::{Pending, Session},
        signer::Signer,
    },
};
use quorate_dial::Encoded;
use quorate_etcd_signed::{Client, DissentReporting, read_keys};
use tonic::{
    Streaming,
    body::Body,
    codec::{EncodeBody, SingleMessageCompressionOverride},
    codegen::http::{Request, Response},
};

/// The time that one command may spend waiting for slower members' replies, to compare them.
const COMPARISON_WAIT: Duration = Duration::from_millis(200);

/// The client that the flags ask for, if any.
pub(crate) fn open(session: &Session) -> Result<Option<Arc<dyn Signer>>, CliError> {
    let global = &session.global;
    let keys = read_keys(
        global.signing_key_file.as_deref(),
        global.signing_cert_file.as_deref(),
        global.trusted_root_file.as_deref(),
    );
    let Some(keys) = keys.map_err(bad_arguments)? else { return Ok(None) };
    if global.consistency_level.is_some() || global.session_file.is_some() {
        return Err(bad_arguments("signed requests have no consistency levels"));
    }
    let target = |name: String| match session.target(&name) {
        Ok(target) => Ok((name, target)),
        Err(why) => Err(bad_arguments(format!("{name}: {why}"))),
    };
    let endpoints = session.endpoints().into_iter().map(target).collect::<Result<Vec<_>, _>>()?;
    // The client's error tells what each member did, so it must come before the command's timeout.
    let timeout = global.command_timeout / 10 * 9;
    let reporting = DissentReporting {
        proof_dir: ".".into(),
        warn: |text| output::complain(format_args!("Warning: {text}")),
        wait: COMPARISON_WAIT.min(timeout / 20),
    };
    let client = Client::new(keys, &endpoints, timeout, reporting).map_err(bad_arguments)?;
    Ok(Some(Arc::new(SignedClient(client))))
}

/// The session's client, if it has a signing key.
pub(crate) fn client(session: &Session) -> Option<&Client> {
    let signer: &dyn Any = session.signer.as_deref()?;
    signer.downcast_ref::<SignedClient>().map(|it| &it.0)
}

#[derive(Debug)]
struct SignedClient(Client);

impl Signer for SignedClient {
    fn send(&self, request: Request<Body>) -> Pending<'_, Response<Body>> {
        Box::pin(send(&self.0, request))
    }
}

/// Makes a call, and returns the response that a server would give.
async fn send(client: &Client, request: Request<Body>) -> Response<Body> {
    let (head, body) = request.into_parts();
    let requests = Streaming::new_request(Encoded::default(), body, None, Some(usize::MAX));
    match client.call(head.uri.path(), Box::pin(requests)).await {
        Ok(responses) => {
            let plain = SingleMessageCompressionOverride::default();
            Response::new(Body::new(EncodeBody::new_server(
                Encoded::default(),
                responses,
                None,
                plain,
                None,
            )))
        }
        Err(status) => status.into_http(),
    }
}
