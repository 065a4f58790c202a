//! What a stranger says to the JSON gateway: one request of HTTP/1.1, whose body is JSON or nearly so.

use arbitrary::{Result, Unstructured};

/// Routes with a request for each, in which `$` stands for any value. None of them locks other clients out.
const REQUESTS: [(&str, &str); 10] = [
    ("kv/put", r#"{"key":"YQ==","value":$,"lease":$}"#),
    ("kv/range", r#"{"key":$,"rangeEnd":$,"limit":$,"sort_order":$}"#),
    ("kv/txn", r#"{"compare":[{"key":"YQ==","version":$}],"success":[{"request_txn":$}]}"#),
    ("watch", r#"{"create_request":{"key":$,"filters":$}} {"cancel_request":$}"#),
    ("lease/grant", r#"{"TTL":$,"ID":$}"#),
    ("lease/keepalive", r#"{"ID":$}$"#),
    ("election/proclaim", r#"{"leader":{"name":$,"key":$,"rev":$}}"#),
    ("election/observe", r#"{"name":$}"#),
    ("auth/user/get", r#"{"name":$}"#),
    ("maintenance/status", "$"),
];

const VALUES: [&str; 8] =
    ["null", "\"YQ==\"", "1", "\"-1e2\"", "true", "{}", "[0,1]", "\"ASCEND\""];

const UPGRADE: &str = "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\nsec-websocket-key: a";

/// A request with a length, in chunks or over a websocket, and some bytes behind it.
pub(crate) fn request(input: &mut Unstructured<'_>) -> Result<Vec<u8>> {
    let (route, pattern) = *input.choose(&REQUESTS)?;
    let body = filled(pattern, input)?;
    let mut said: Vec<u8> = Vec::new();
    match input.int_in_range(0..=2_u8)? {
        0 => {
            said.extend(
                format!("POST /v3/{route} HTTP/1.1\r\ncontent-length: {}\r\n\r\n", body.len())
                    .bytes(),
            );
            said.extend(body);
        }
        1 => {
            said.extend(
                format!("POST /v3/{route} HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n").bytes(),
            );
            for chunk in body.chunks(input.int_in_range(1..=64_usize)?) {
                said.extend(format!("{:x}\r\n", chunk.len()).bytes());
                said.extend_from_slice(chunk);
                said.extend_from_slice(b"\r\n");
            }
            said.extend_from_slice(b"0\r\n\r\n");
        }
        _ => {
            said.extend(format!("GET /v3/{route} HTTP/1.1\r\n{UPGRADE}\r\n\r\n").bytes());
            for message in body.chunks(125) {
                said.extend_from_slice(&[0x82, 0x80 | message.len() as u8, 0, 0, 0, 0]);
                said.extend_from_slice(message);
            }
        }
    }
    said.extend_from_slice(input.bytes(input.len().min(16))?);
    Ok(said)
}

fn filled(pattern: &str, input: &mut Unstructured<'_>) -> Result<Vec<u8>> {
    let mut body = Vec::new();
    for byte in pattern.bytes() {
        if byte != b'$' {
            body.push(byte);
        } else if input.arbitrary::<u8>()? < 192 {
            body.extend(input.choose(&VALUES)?.bytes());
        } else {
            body.extend_from_slice(crate::said::short(input)?);
        }
    }
    Ok(body)
}
