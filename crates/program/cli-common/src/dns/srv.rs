//! SRV records (RFC 2782), for which the standard library has no call.

use std::{
    hash::{BuildHasher, RandomState},
    io::{Read, Write},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket},
    time::{Duration, Instant},
};

use anyhow::{Context, anyhow, ensure};
use quorate_sorted::SharedSort;
use simple_dns::{
    CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE, header_buffer, rdata::RData,
};

use super::resolver::Resolver;

const HEADER_BYTES: usize = 12;

/// `host:port` of each record of this name, lowest priority first, from the first server that
/// answers; empty if that server reports none.
///
/// # Errors
/// No server gives a definite answer.
pub(super) fn look_up(resolver: &Resolver, name: &str) -> anyhow::Result<Vec<String>> {
    let mut failure = anyhow!("/etc/resolv.conf names no usable name server");
    for server in (0..resolver.attempts).flat_map(|_| &resolver.servers) {
        match ask(resolver, *server, name) {
            Ok(targets) => return Ok(targets),
            Err(error) => failure = error.context(format!("{name} at {server}")),
        }
    }
    Err(failure)
}

fn ask(resolver: &Resolver, server: SocketAddr, name: &str) -> anyhow::Result<Vec<String>> {
    let [low, high, ..] = RandomState::new().hash_one(name).to_le_bytes();
    let mut query = Packet::new_query(u16::from_le_bytes([low, high]));
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    query.questions.push(Question::new(
        Name::new(name)?,
        TYPE::SRV.into(),
        CLASS::IN.into(),
        false,
    ));
    let bytes = query.build_bytes_vec()?;
    let mut answer = Vec::new();
    if !resolver.is_tcp_only {
        answer = over_udp(server, &bytes, resolver.timeout)?;
    }
    // A subset of the records would form a different cluster.
    if resolver.is_tcp_only || header_buffer::has_flags(&answer, PacketFlag::TRUNCATION)? {
        answer = over_tcp(server, &bytes, resolver.timeout)?;
    }
    ensure!(is_reply(&answer, &bytes), "the reply does not match the query");
    targets(&Packet::parse(&answer)?)
}

fn targets(answer: &Packet<'_>) -> anyhow::Result<Vec<String>> {
    let code = answer.rcode();
    ensure!(matches!(code, RCODE::NoError | RCODE::NameError), "the answer is {code:?}");
    ensure!(!answer.has_flags(PacketFlag::TRUNCATION), "the reply is truncated");
    let is_final = code == RCODE::NameError
        || !answer.answers.is_empty()
        || answer.has_flags(PacketFlag::AUTHORITATIVE_ANSWER)
        || answer.has_flags(PacketFlag::RECURSION_AVAILABLE);
    ensure!(is_final, "the server refers to other servers");
    let mut records = Vec::new();
    for record in &answer.answers {
        let RData::SRV(srv) = &record.rdata else { continue };
        let host = srv.target.to_string();
        let is_host = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        ensure!(host.chars().all(is_host), "the target {host:?} is not a host name");
        // The target "." says that there is no such service.
        if !host.trim_matches('.').is_empty() {
            records.push((srv.priority, format!("{host}:{}", srv.port)));
        }
    }
    records.shared_sort_by_key(|(priority, _)| *priority);
    let mut targets = Vec::new();
    for (_, target) in records {
        if !targets.contains(&target) {
            targets.push(target);
        }
    }
    Ok(targets)
}

/// Whether `answer` has the id of `query` and, if it repeats a question, that of `query`.
fn is_reply(answer: &[u8], query: &[u8]) -> bool {
    let (Some((head, rest)), Some((asked, question))) =
        (answer.split_at_checked(HEADER_BYTES), query.split_at_checked(HEADER_BYTES))
    else {
        return false;
    };
    let repeats = rest.get(..question.len()).is_some_and(|it| it.eq_ignore_ascii_case(question));
    head.get(..2) == asked.get(..2)
        && matches!(header_buffer::has_flags(head, PacketFlag::RESPONSE), Ok(true))
        && (repeats || matches!(header_buffer::questions(head), Ok(0)))
}

/// Datagrams that are no reply to `query` are skipped.
fn over_udp(server: SocketAddr, query: &[u8], timeout: Duration) -> anyhow::Result<Vec<u8>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(server)?;
    socket.send(query)?;
    let mut buffer = vec![0; u16::MAX.into()];
    let sent = Instant::now();
    loop {
        let left = timeout.checked_sub(sent.elapsed()).context("no answer")?;
        socket.set_read_timeout(Some(left))?;
        let length = socket.recv(&mut buffer).context("no answer")?;
        if let Some(answer) = buffer.get(..length).filter(|answer| is_reply(answer, query)) {
            return Ok(answer.to_vec());
        }
    }
}

fn over_tcp(server: SocketAddr, query: &[u8], timeout: Duration) -> anyhow::Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&server, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    let mut length = u16::try_from(query.len())?.to_be_bytes();
    stream.write_all(&[&length, query].concat())?;
    stream.read_exact(&mut length)?;
    let mut answer = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut answer)?;
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use simple_dns::{ResourceRecord, rdata::SRV};

    use super::*;

    /// The result of a lookup whose reply `fill` builds.
    fn answered(fill: impl FnOnce(&mut Packet<'_>)) -> anyhow::Result<Vec<String>> {
        let server = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = server.local_addr().unwrap();
        let mut query = [0; 512];
        let mut resolver = Resolver::new(b"options timeout:30 attempts:1", "");
        resolver.servers = vec![address];
        let asking =
            std::thread::spawn(move || look_up(&resolver, "_etcd-server._tcp.example.com."));
        let (length, client) = server.recv_from(&mut query).unwrap();
        let mut reply = Packet::parse(&query[..length]).unwrap().into_reply();
        fill(&mut reply);
        server.send_to(b"a stray datagram", client).unwrap();
        server.send_to(&reply.build_bytes_vec_compressed().unwrap(), client).unwrap();
        asking.join().unwrap()
    }

    #[test]
    fn a_server_that_fails_does_not_say_that_there_is_no_record() {
        assert!(answered(|reply| *reply.rcode_mut() = RCODE::NameError).unwrap().is_empty());
        answered(|reply| *reply.rcode_mut() = RCODE::ServerFailure).unwrap_err();
        answered(|_| {}).unwrap_err();
    }

    fn found(records: &[(u16, &'static str)]) -> anyhow::Result<Vec<String>> {
        answered(|reply| {
            for &(priority, target) in records {
                let srv =
                    SRV { priority, weight: 0, port: 2380, target: Name::new_unchecked(target) };
                let name = reply.questions[0].qname.clone();
                reply.answers.push(ResourceRecord::new(name, CLASS::IN, 60, RData::SRV(srv)));
            }
        })
    }

    #[test]
    fn records_become_addresses() {
        let records = [(2, "a.example.com"), (1, "b.example.com"), (3, "a.example.com")];
        assert_eq!(found(&records).unwrap(), ["b.example.com:2380", "a.example.com:2380"]);
        assert_eq!(found(&[(0, ".")]).unwrap(), [""; 0]);
        found(&[(0, "a\n.example.com")]).unwrap_err();
    }
}
