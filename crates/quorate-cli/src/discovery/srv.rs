//! SRV records (RFC 2782), for which the standard library has no call: asked of the name servers in `/etc/resolv.conf`.

use std::{
    fs,
    hash::{BuildHasher, RandomState},
    io::{self, Read, Write},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket},
    time::Duration,
};

use anyhow::{anyhow, ensure};
use simple_dns::{
    CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE, header_buffer, rdata::RData,
};

const HEADER_BYTES: usize = 12;
const PORT: u16 = 53;
/// How long one answer is waited for.
const PATIENCE: Duration = Duration::from_secs(3);

/// The name servers, and what to append to a name, in order: nothing, then each search domain.
pub(super) fn servers_and_endings() -> (Vec<SocketAddr>, Vec<String>) {
    let settings = fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let values = |key| {
        settings
            .lines()
            .filter_map(move |line| line.strip_prefix(key))
            .flat_map(str::split_whitespace)
    };
    let searched = values("search").map(|domain| format!(".{domain}"));
    let servers = values("nameserver").filter_map(|server| server.parse().ok());
    let servers: Vec<_> = servers.map(|server| SocketAddr::new(server, PORT)).collect();
    (servers, [String::new()].into_iter().chain(searched).collect())
}

/// `host:port` of each record of this name, from the first server that answers; none if it says so.
///
/// # Errors
/// No server says whether there are any.
pub(super) fn look_up(servers: &[SocketAddr], name: &str) -> anyhow::Result<Vec<String>> {
    let mut failure = anyhow!("/etc/resolv.conf names no name server");
    for server in servers {
        match ask(*server, name) {
            Ok(targets) => return Ok(targets),
            Err(error) => failure = error.context(format!("{name} at {server}")),
        }
    }
    Err(failure)
}

fn ask(server: SocketAddr, name: &str) -> anyhow::Result<Vec<String>> {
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
    // A part of the records would make another cluster than all of them.
    let is_whole = |answer: &[u8]| {
        answer.len() >= HEADER_BYTES
            && matches!(header_buffer::has_flags(answer, PacketFlag::TRUNCATION), Ok(false))
    };
    let answer = match over_udp(server, &bytes) {
        Ok(answer) if is_whole(&answer) => answer,
        Ok(_) | Err(_) => over_tcp(server, &bytes)?,
    };
    let answer = Packet::parse(&answer)?;
    ensure!(answer.id() == query.id(), "the answer is to another question");
    let code = answer.rcode();
    ensure!(matches!(code, RCODE::NoError | RCODE::NameError), "the answer is {code:?}");
    let targets = answer.answers.iter().filter_map(|record| {
        let RData::SRV(srv) = &record.rdata else { return None };
        Some(format!("{}:{}", srv.target, srv.port))
    });
    Ok(targets.collect())
}

fn over_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    socket.send(query)?;
    let mut answer = vec![0; u16::MAX.into()];
    let length = socket.recv(&mut answer)?;
    answer.truncate(length);
    Ok(answer)
}

fn over_tcp(server: SocketAddr, query: &[u8]) -> anyhow::Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&server, PATIENCE)?;
    stream.set_read_timeout(Some(PATIENCE))?;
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

    /// What comes of a server's reply.
    fn answered(fill: impl FnOnce(&mut Packet<'_>)) -> anyhow::Result<Vec<String>> {
        let server = UdpSocket::bind("127.0.0.1:0").unwrap();
        let (address, mut query) = (server.local_addr().unwrap(), [0; 512]);
        let asking = std::thread::spawn(move || ask(address, "_etcd-server._tcp.example.com"));
        let (length, client) = server.recv_from(&mut query).unwrap();
        let mut reply = Packet::parse(&query[..length]).unwrap().into_reply();
        fill(&mut reply);
        server.send_to(&reply.build_bytes_vec_compressed().unwrap(), client).unwrap();
        asking.join().unwrap()
    }

    #[test]
    fn a_server_that_fails_does_not_say_that_there_is_no_record() {
        assert!(answered(|reply| *reply.rcode_mut() = RCODE::NameError).unwrap().is_empty());
        answered(|reply| *reply.rcode_mut() = RCODE::ServerFailure).unwrap_err();
    }

    #[test]
    fn records_become_addresses() {
        let found = answered(|reply| {
            let srv = SRV {
                priority: 0,
                weight: 0,
                port: 2380,
                target: Name::new("a.example.com").unwrap(),
            };
            let name = reply.questions[0].qname.clone();
            reply.answers.push(ResourceRecord::new(name, CLASS::IN, 60, RData::SRV(srv)));
        });
        assert_eq!(found.unwrap(), ["a.example.com:2380"]);
    }
}
