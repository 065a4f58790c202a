//! Handlers whose responses show what they were given.

use std::{
    convert::Infallible,
    future::pending,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, Request, Response, request::Parts};
use http_body::{Body, Frame};
use http_body_util::BodyExt;
use quorate_rpc::{
    CallFuture, ClientConnection, HttpFuture, ReplyBody, RequestBody, Service, ServiceSpec,
    grpc::{CallReply, GrpcCall, MethodSpec},
};

/// The delay of [`Behaviour::Late`].
pub(crate) const LATE: Duration = Duration::from_millis(1100);
/// More than a window, and than a call's share of a turn.
pub(crate) static LARGE: [u8; 150_000] = {
    let mut bytes = [0; _];
    let mut at = 0;
    while at < bytes.len() {
        bytes[at] = (at % 251) as u8;
        at += 1;
    }
    bytes
};
pub(crate) const PATHS: [(&str, Behaviour); 9] = [
    ("/", Behaviour::Whole),
    ("/f.F/One", Behaviour::Unary),
    ("/f.F/Each", Behaviour::OtherCall),
    ("/stream", Behaviour::Stream),
    ("/large", Behaviour::Large),
    ("/early", Behaviour::Early),
    ("/late", Behaviour::Late),
    ("/never", Behaviour::Never),
    ("/panic", Behaviour::Panic),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Behaviour {
    /// Reads the body, and returns it after a [description](describe) of the head.
    Whole,
    /// The same, after a delay in which it does not read.
    Late,
    /// The same, piece by piece.
    Stream,
    /// Drops the body, and returns the description, with the request's `x` headers as its own.
    Early,
    /// Drops the body, and returns [`LARGE`].
    Large,
    /// Keeps the body, and neither reads nor answers.
    Never,
    Panic,
    /// A gRPC call that returns its message as the field of another.
    Unary,
    /// Any other gRPC call.
    OtherCall,
}

impl Behaviour {
    pub(crate) fn of(path: &str, is_grpc: bool) -> Self {
        let is_call = |it: &Self| matches!(it, Self::Unary | Self::OtherCall);
        let listed = PATHS.iter().find(|it| it.0 == path && is_call(&it.1) == is_grpc);
        listed.map_or(if is_grpc { Self::OtherCall } else { Self::Whole }, |it| it.1)
    }
}

/// The head of a request, without the timeout, which the server rewrites.
pub(crate) fn describe(head: &Parts) -> Bytes {
    let mut text = format!("{} {}\n", head.method, head.uri).into_bytes();
    for (name, value) in head.headers.iter().filter(|it| it.0 != "grpc-timeout") {
        for part in [name.as_ref(), b": ".as_slice(), value.as_bytes(), b"\n"] {
            text.extend_from_slice(part);
        }
    }
    text.into()
}

#[derive(Debug)]
pub(crate) struct Mirror;

impl Service for Mirror {
    fn spec(&self) -> ServiceSpec {
        let rules = quorate_calls::rules!(Anybody Never Believes NotProxied Serves Local Exempt);
        let methods =
            vec![MethodSpec::unary("/f.F/One", rules), MethodSpec::bidi_stream("/f.F/Each", rules)];
        ServiceSpec { methods, http_prefixes: vec![""], ..ServiceSpec::default() }
    }

    fn call(self: Arc<Self>, mut call: GrpcCall) -> CallFuture {
        Box::pin(async move {
            match call.method().name() {
                "One" => Ok(CallReply::message(&call.message_bytes().await?)),
                _ => Ok(CallReply::stream(call.messages::<Bytes>())),
            }
        })
    }

    fn http(
        self: Arc<Self>,
        connection: Arc<ClientConnection>,
        request: Request<RequestBody>,
    ) -> HttpFuture {
        Box::pin(async move {
            let (head, mut body) = request.into_parts();
            let description = describe(&head);
            let mut response = Response::new(ReplyBody::Empty);
            *response.body_mut() = match Behaviour::of(head.uri.path(), false) {
                Behaviour::Never => pending().await,
                // This does not run the panic hook, with which libFuzzer ends the process.
                Behaviour::Panic => std::panic::resume_unwind(Box::new(())),
                Behaviour::Large => ReplyBody::Plain(Bytes::from_static(&LARGE)),
                Behaviour::Stream => {
                    ReplyBody::Stream(Box::pin(Relay(vec![Bytes::new(), description], body)))
                }
                Behaviour::Early => {
                    for value in head.headers.get_all("x") {
                        response.headers_mut().append("x", value.clone());
                    }
                    ReplyBody::Plain(description)
                }
                behaviour => {
                    if behaviour == Behaviour::Late {
                        tokio::time::sleep(LATE).await;
                    }
                    let mut all = description.to_vec();
                    let mut charge = connection.account.charge(0);
                    while let Some(frame) = body.frame().await {
                        all.extend_from_slice(
                            frame.expect("its stream is open").data_ref().unwrap(),
                        );
                        charge.set(all.capacity());
                    }
                    ReplyBody::Plain(all.into())
                }
            };
            response
        })
    }
}

/// Some pieces, last first, and then those of a request. It ends with empty trailers.
struct Relay(Vec<Bytes>, RequestBody);

impl Body for Relay {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Some(piece) = self.0.pop() {
            return Poll::Ready(Some(Ok(Frame::data(piece))));
        }
        Pin::new(&mut self.1).poll_frame(cx).map(|frame| {
            let frame = frame.unwrap_or_else(|| Ok(Frame::trailers(HeaderMap::new())));
            Some(Ok(frame.expect("its stream is open")))
        })
    }
}
