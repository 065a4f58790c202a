//! gRPC's reflection protocol: tools such as `grpcurl` learn the API from the server. It exposes
//! only the public protocol definitions.
//!
//! Source: <https://github.com/grpc/grpc/blob/master/doc/server-reflection.md>.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use quorate_etcd_proto::{
    reflection::{
        ErrorResponse, ExtensionNumberResponse, FileDescriptorResponse, ListServiceResponse,
        ServerReflectionRequest, ServerReflectionResponse, ServiceResponse,
        server_reflection_request::MessageRequest, server_reflection_response::MessageResponse,
    },
    schema::{self, File},
};
use tokio_stream::Stream;
use tonic::{Code, Status};

use crate::admission::long_work::Paced;

/// One answer for each request of a stream.
#[derive(Debug)]
pub(crate) struct Reflection<S>(pub(crate) S);

impl<S> Paced for Reflection<S> {}

impl<S: Stream<Item = Result<ServerReflectionRequest, Status>> + Unpin> Stream for Reflection<S> {
    type Item = Result<ServerReflectionResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Pin::new(&mut self.0).poll_next(cx).map_ok(answer)
    }
}

fn answer(request: ServerReflectionRequest) -> ServerReflectionResponse {
    let response = request.message_request.as_ref().and_then(look_up).unwrap_or_else(|| {
        let error_message = "no such file, symbol or extension".to_owned();
        MessageResponse::ErrorResponse(ErrorResponse {
            error_code: Code::NotFound.into(),
            error_message,
        })
    });
    ServerReflectionResponse {
        valid_host: request.host.clone(),
        original_request: Some(request),
        message_response: Some(response),
    }
}

fn look_up(request: &MessageRequest) -> Option<MessageResponse> {
    let mut files = schema::files().iter();
    match request {
        MessageRequest::FileByFilename(name) => named(name).map(with_imports),
        MessageRequest::FileContainingSymbol(symbol) => {
            files.find(|file| declares(file, symbol)).map(with_imports)
        }
        MessageRequest::FileContainingExtension(_) => None,
        MessageRequest::AllExtensionNumbersOfType(name) => {
            let base_type_name = schema::message(name)?.name.to_owned();
            let none = ExtensionNumberResponse { base_type_name, extension_number: Vec::new() };
            Some(MessageResponse::AllExtensionNumbersResponse(none))
        }
        MessageRequest::ListServices(_) => {
            let names = files.flat_map(|file| file.services);
            let service = names.map(|&name| ServiceResponse { name: name.into() }).collect();
            Some(MessageResponse::ListServicesResponse(ListServiceResponse { service }))
        }
    }
}

fn named(name: &str) -> Option<&'static File> {
    schema::files().iter().find(|file| file.name == name)
}

/// Whether `symbol` is one of a file's declarations, or lies in one.
fn declares(file: &File, symbol: &str) -> bool {
    let messages = file.messages.iter().map(|message| &message.name);
    let names = messages.chain(file.services).chain(file.enums);
    names
        .filter_map(|name| symbol.strip_prefix(name))
        .any(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// A file followed by its transitive imports, each once.
fn with_imports(file: &'static File) -> MessageResponse {
    let mut file_descriptor_proto = Vec::new();
    let mut wanted = vec![file];
    while let Some(file) = wanted.pop() {
        let descriptor = Bytes::from_static(file.descriptor);
        if !file_descriptor_proto.contains(&descriptor) {
            file_descriptor_proto.push(descriptor);
            wanted.extend(file.imports.iter().copied().filter_map(named));
        }
    }
    MessageResponse::FileDescriptorResponse(FileDescriptorResponse { file_descriptor_proto })
}
