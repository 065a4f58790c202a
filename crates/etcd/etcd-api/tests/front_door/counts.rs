//! The limits on leases and connections, and long lists of leases and their keys.

use std::{
    io::{ErrorKind, Read, Write},
    net::TcpStream,
};

use quorate_etcd_api::{Limits, Settings, backend::Backend};
use quorate_etcd_kv::{Command, watch::WatchLimits};
use quorate_etcd_proto::{
    etcdserverpb::{
        AuthRoleAddRequest, AuthRoleDeleteRequest, LeaseGrantRequest, LeaseLeasesRequest,
        LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest,
    },
    grpc::{auth_client::AuthClient, lease_client::LeaseClient},
};
use quorate_test_support::Wait;
use tonic::Code;

use crate::{
    http::ask,
    server::{Home, assert_refused},
};

fn home(limits: Limits) -> Home {
    Home::with(Settings { limits, ..Settings::default() }, WatchLimits::default())
}

fn grant(id: i64) -> LeaseGrantRequest {
    LeaseGrantRequest { id, ttl: 1000 }
}

#[tokio::test]
async fn users_and_roles_fit_the_memory_limit() {
    let home = home(Limits { auth_bytes_max: 2_000, ..Limits::default() });
    let mut auth = AuthClient::new(home.channel().await);
    let role = |letter: &str| AuthRoleAddRequest { name: letter.repeat(1_000) };
    auth.role_add(role("a")).await.unwrap();
    let refusal = auth.role_add(role("b")).await.unwrap_err();
    assert_eq!(refusal.code(), Code::ResourceExhausted);
    assert!(refusal.message().contains("memory limit"), "{refusal}");
    auth.role_delete(AuthRoleDeleteRequest { role: role("a").name }).await.unwrap();
    auth.role_add(role("b")).await.unwrap();
}

#[tokio::test]
async fn leases_have_a_number_in_all_and_for_each_connection() {
    let home = home(Limits { leases_max: 3, leases_of_client_max: 2, ..Limits::default() });
    let mut clients = [home.channel().await, home.channel().await].map(LeaseClient::new);
    for (client, id, is_granted) in
        [(0, 1, true), (0, 2, true), (0, 3, false), (1, 3, true), (1, 4, false)]
    {
        let answer = clients[client].lease_grant(grant(id)).await;
        if is_granted {
            answer.unwrap();
        } else {
            assert_refused(answer, Code::ResourceExhausted, "etcdserver: too many leases");
        }
    }
    clients[1].lease_revoke(LeaseRevokeRequest { id: 2 }).await.unwrap();
    clients[0].lease_grant(grant(4)).await.unwrap();
}

#[tokio::test]
async fn leases_and_their_keys_are_listed_in_slices() {
    let home = home(Limits { slice_steps: 7, ..Limits::default() });
    let ids: Vec<i64> = (-50..50).filter(|id| *id != 0).collect();
    for id in &ids {
        home.server.apply(&Command::LeaseGrant(grant(*id))).unwrap();
    }
    for number in 0..600 {
        let put = PutRequest {
            key: format!("{number:2000}").into(),
            lease: 1 + number % 3,
            ..PutRequest::default()
        };
        home.server.apply(&Command::Put(put)).unwrap();
    }
    let mut client = LeaseClient::new(home.channel().await);
    let listed = client.lease_leases(LeaseLeasesRequest {}).await.unwrap().into_inner();
    assert!(listed.leases.iter().map(|lease| lease.id).eq(ids));
    let told = client.lease_time_to_live(LeaseTimeToLiveRequest { id: 2, keys: true }).await;
    let keys = told.unwrap().into_inner().keys;
    assert!(keys.len() == 200 && keys == home.server.reader().lease_keys(2).unwrap());
}

#[test]
fn connections_beyond_their_number_wait() {
    let home = home(Limits { connections_max: 1, ..Limits::default() });
    let mut holder = TcpStream::connect(home.address).unwrap();
    holder.write_all(b"GET /version HTTP/1.1\r\n\r\n").unwrap();
    holder.read_exact(&mut [0]).unwrap();
    let mut waiter = TcpStream::connect(home.address).unwrap();
    waiter.write_all(b"GET /version HTTP/1.1\r\nconnection: close\r\n\r\n").unwrap();
    // A probe is served meanwhile.
    let wait = Wait::begin();
    while !ask(home.address, "GET", "/metrics").1.contains("total{limit=\"connections\"} 1\n") {
        wait.pause("the second connection does not wait");
    }
    waiter.set_nonblocking(true).unwrap();
    assert_eq!(waiter.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
    waiter.set_nonblocking(false).unwrap();
    drop(holder);
    let mut page = String::new();
    waiter.read_to_string(&mut page).unwrap();
    assert!(page.starts_with("HTTP/1.1 200"), "{page}");
}
