//! gRPC reflection.

use quorate_etcd_proto::{
    grpc_reflection::server_reflection_client::ServerReflectionClient,
    reflection::{
        ServerReflectionRequest, server_reflection_request::MessageRequest,
        server_reflection_response::MessageResponse,
    },
};

use crate::server::Home;

async fn ask(home: &Home, question: MessageRequest) -> MessageResponse {
    let request = ServerReflectionRequest { host: String::new(), message_request: Some(question) };
    let mut client = ServerReflectionClient::new(home.channel().await);
    let answers = client.server_reflection_info(tokio_stream::once(request)).await.unwrap();
    answers.into_inner().message().await.unwrap().unwrap().message_response.unwrap()
}

#[tokio::test]
async fn services_are_listed_and_files_come_with_their_imports() {
    let home = Home::open();
    let listed = ask(&home, MessageRequest::ListServices(String::new())).await;
    let MessageResponse::ListServicesResponse(list) = listed else { panic!("{listed:?}") };
    assert!(list.service.iter().any(|service| service.name == "etcdserverpb.KV"));
    let file_of = |symbol: &str| ask(&home, MessageRequest::FileContainingSymbol(symbol.into()));
    let found = file_of("v3electionpb.Election.Campaign").await;
    let MessageResponse::FileDescriptorResponse(files) = found else { panic!("{found:?}") };
    assert_eq!(files.file_descriptor_proto.len(), 4);
    assert!(matches!(file_of("etcdserverpb.KVs").await, MessageResponse::ErrorResponse(_)));
}
