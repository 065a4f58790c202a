//! A small HTTP/1.1 server: a fixed number of threads, and one request on each connection. The
//! demo's process has no runtime for anything larger.

use std::{
    io::{self, ErrorKind, Read, Write},
    iter,
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use quorate_playground::{BODY_BYTES_MAX, Response, respond};
use quorate_rpc::{ClientInfo, web::WebAccess};

/// The most connections that are served at once. A browser opens up to six.
const CONNECTIONS_MAX: usize = 8;
/// The longest request line with its headers. The longest run has 6 KB of text.
const HEAD_BYTES_MAX: usize = 32 << 10;
const HEADERS_MAX: usize = 64;
/// The time in which a request must arrive, and the longest wait to write its response.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(10);
/// The pause after a failed `accept`, such as for a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The status of a redirect, whose body is its target.
const SEE_OTHER: u16 = 303;

/// No inline code, no other origins, no framing, and no parsing of strings as markup.
const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src data:; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// Serves `listener` until the process exits, and returns its address. The page's link
/// `/console` leads to the URL `console`.
pub(crate) fn spawn(listener: TcpListener, console: &str) -> io::Result<SocketAddr> {
    let address = listener.local_addr()?;
    for listener in iter::repeat_n(Arc::new(listener), CONNECTIONS_MAX) {
        let console = console.to_owned();
        thread::Builder::new().name("playground".to_owned()).spawn(move || {
            for stream in listener.incoming() {
                match stream {
                    // An error concerns only this connection.
                    Ok(stream) => drop(serve(&stream, &console)),
                    Err(_) => thread::sleep(ACCEPT_PAUSE),
                }
            }
        })?;
    }
    Ok(address)
}

fn serve(mut stream: &TcpStream, console: &str) -> io::Result<()> {
    let deadline = Instant::now() + REQUEST_WAIT_MAX;
    let mut received = Vec::new();
    let Response { status, content_type, body } = loop {
        read_more(stream, &mut received, deadline)?;
        if let Some(response) = answer(&received, console) {
            break response;
        }
    };
    let location =
        if status == SEE_OTHER { format!("Location: {body}\r\n") } else { String::new() };
    let response = format!(
        "HTTP/1.1 {status} \r\nContent-Type: {content_type}\r\nContent-Length: {}\r\n\
         Content-Security-Policy: {CONTENT_POLICY}\r\nX-Content-Type-Options: nosniff\r\n\
         Cache-Control: no-store\r\n{location}Connection: close\r\n\r\n{body}",
        body.len()
    );
    stream.set_write_timeout(Some(REQUEST_WAIT_MAX))?;
    stream.write_all(response.as_bytes())?;
    stream.shutdown(Shutdown::Write)?;
    // Closing with an unread body would reset the connection before the client has the refusal.
    while read_more(stream, &mut Vec::new(), deadline).is_ok() {}
    Ok(())
}

fn read_more(mut stream: &TcpStream, received: &mut Vec<u8>, deadline: Instant) -> io::Result<()> {
    let mut buffer = [0; 8 << 10];
    // A timeout of zero is an error, which ends the connection.
    stream.set_read_timeout(Some(deadline.saturating_duration_since(Instant::now())))?;
    match stream.read(&mut buffer)? {
        0 => return Err(ErrorKind::UnexpectedEof.into()),
        count => received.extend(buffer.iter().take(count)),
    }
    Ok(())
}

/// The response to the bytes of a request; `None` while they are incomplete.
fn answer(received: &[u8], console: &str) -> Option<Response> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    let head_bytes = match request.parse(received.get(..HEAD_BYTES_MAX).unwrap_or(received)) {
        Ok(httparse::Status::Complete(bytes)) => bytes,
        Ok(httparse::Status::Partial) if received.len() < HEAD_BYTES_MAX => return None,
        Ok(httparse::Status::Partial) => {
            return Some(Response::error(431, "the address or the headers are too long"));
        }
        Err(error) => return Some(Response::error(400, format!("bad request: {error}"))),
    };
    if let Some(refusal) = refuse_foreign_page(request.headers) {
        return Some(refusal);
    }
    let length = request.headers.iter().find(|it| it.name.eq_ignore_ascii_case("content-length"));
    let length = length.map_or(Some(0), |it| str::from_utf8(it.value).ok()?.parse().ok());
    let Some(length) = length.filter(|length| *length <= BODY_BYTES_MAX) else {
        let reason = format!("a counterexample has at most {} KiB", BODY_BYTES_MAX >> 10);
        return Some(Response::error(413, reason));
    };
    let body = received.get(head_bytes..head_bytes + length)?;
    Some(match (request.method?, request.path?) {
        ("GET", "/console") => {
            Response { status: SEE_OTHER, content_type: "text/plain", body: console.to_owned() }
        }
        (method, target) => respond(method, target, body),
    })
}

fn refuse_foreign_page(headers: &[httparse::Header<'_>]) -> Option<Response> {
    let head = headers
        .iter()
        .fold(http::Request::builder(), |it, header| it.header(header.name, header.value));
    let Ok((head, ())) = head.body(()).map(http::Request::into_parts) else {
        return Some(Response::error(400, "bad request: a header is malformed"));
    };
    let refusal = WebAccess::default().check(&head, &ClientInfo::default()).err()?;
    let reason = "the playground answers only its own page: open it at an IP address or localhost";
    Some(Response::error(refusal.status().as_u16(), reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn playground_refuses_long_requests_and_serves_beside_idle_connections() {
        let address = spawn(TcpListener::bind("127.0.0.1:0").unwrap(), "/ui").unwrap();
        let connect = || TcpStream::connect(address).unwrap();
        let _idle: Vec<_> = (1..CONNECTIONS_MAX).map(|_| connect()).collect();
        let post = |bytes| {
            let body = "a".repeat(bytes);
            format!("POST /counterexample HTTP/1.1\r\nContent-Length: {bytes}\r\n\r\n{body}")
        };
        for (request, status) in [
            ("GET / HTTP/1.1\r\n\r\n".to_owned(), 200),
            ("GET /console HTTP/1.1\r\n\r\n".to_owned(), 303),
            ("GET / HTTP/1.1\r\nOrigin: http://ads.example\r\n\r\n".to_owned(), 403),
            ("\u{1}\r\n\r\n".to_owned(), 400),
            (format!("GET /{} HTTP/1.1\r\n\r\n", "a".repeat(HEAD_BYTES_MAX)), 431),
            (post(BODY_BYTES_MAX), 400),
            (post(BODY_BYTES_MAX + 1), 413),
        ] {
            let mut stream = connect();
            stream.write_all(request.as_bytes()).unwrap();
            let response = io::read_to_string(stream).unwrap();
            assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{response}");
            assert_eq!(response.contains("\r\nLocation: /ui\r\n"), status == 303);
        }
    }
}
