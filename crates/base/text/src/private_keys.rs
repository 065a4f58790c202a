//! Private keys that were typed where a file's name belongs, and so end up in messages.

use std::{borrow::Cow, ops::Range};

const HIDDEN: &str = "(a private key, hidden)";
const PEM_BEGIN: &str = "-----BEGIN ";
const PEM_LABEL_END: &str = "PRIVATE KEY-----";
/// A shorter run of characters is prose about keys.
const KEY_CHARACTERS_MIN: usize = 16;

/// The prefixes of single-word keys: age's, ours, and PEM in Base64, as Kubernetes shows secrets.
const PREFIXES: [&str; 5] = [
    "AGE-SECRET-KEY-",
    "age-secret-key-pq-1",
    "age-secret-key-1",
    "QUORATE-MCELIECE-SECRET-KEY-V1:",
    "LS0tLS1CRUdJTi",
];

/// The prefixes of DER keys in Base64, with `?` for the characters that hold lengths.
const DER_STARTS: [&str; 8] = [
    "MC4CAQAwBQYDK2V", // PKCS#8: Ed25519, X25519
    "MIG?AgEAMB",      // PKCS#8: EC
    "ME?CAQAwE",       // PKCS#8: EC without the public key
    "MII???IBADA",     // PKCS#8: RSA, ML-DSA
    "MII???IBAAK",     // PKCS#1
    "MH?CAQEEI",       // SEC1: P-256
    "MI??AgEBB",       // SEC1: P-384, P-521
    "b3BlbnNzaC1rZXk", // OpenSSH
];

/// Whether `text` holds a private key, or the start of one.
pub fn has_private_key(text: &str) -> bool {
    first_key(text).is_some()
}

/// `text` with a placeholder for each private key.
pub fn hide_private_keys(text: &str) -> Cow<'_, str> {
    let mut hidden = String::new();
    let mut rest = text;
    while let Some(key) = first_key(rest) {
        hidden.extend([rest.split_at(key.start).0, HIDDEN]);
        rest = rest.split_at(key.end).1;
    }
    if hidden.is_empty() { text.into() } else { (hidden + rest).into() }
}

fn first_key(text: &str) -> Option<Range<usize>> {
    text.match_indices(['-', 'A', 'a', 'Q', 'L', 'M', 'b']).find_map(|(start, _)| {
        let rest = text.split_at(start).1;
        pem_bytes(rest).or_else(|| word_bytes(rest)).map(|bytes| start..start + bytes)
    })
}

/// The length of the PEM key that `text` begins with. One that is cut short ends at a quote.
fn pem_bytes(text: &str) -> Option<usize> {
    let (label, body) = text.strip_prefix(PEM_BEGIN)?.split_once("-----")?;
    if !label.ends_with("PRIVATE KEY") {
        return None;
    }
    let unquoted = body.split(['"', '\'']).next()?;
    let end = unquoted.find(PEM_LABEL_END).map_or(unquoted.len(), |at| at + PEM_LABEL_END.len());
    Some(text.len() - body.len() + end)
}

/// The length of the key in Bech32 or Base64 that `text` begins with.
fn word_bytes(text: &str) -> Option<usize> {
    let fits = |start: &str| {
        let mut pairs = start.bytes().zip(text.bytes());
        text.len() >= start.len() && pairs.all(|(wanted, found)| wanted == b'?' || wanted == found)
    };
    let prefix = PREFIXES.into_iter().chain(DER_STARTS).find(|start| fits(start))?;
    let is_part = |it: char| it.is_ascii_alphanumeric() || "+/=-".contains(it);
    let mut rest = text.get(prefix.len()..)?;
    let mut characters = 0;
    loop {
        let after = rest.trim_start_matches(is_part);
        characters += rest.len() - after.len();
        // Base64 is wrapped, and its line ends may have become blanks or escapes.
        let next =
            ["\r\n", "\n", "\\r\\n", "\\n", " "].iter().find_map(|it| after.strip_prefix(it));
        let run = |next: &str| next.len() - next.trim_start_matches(is_part).len();
        match next.filter(|next| {
            run(next) >= KEY_CHARACTERS_MIN || next.split_at(run(next)).0.ends_with('=')
        }) {
            Some(next) if characters >= KEY_CHARACTERS_MIN => rest = next,
            _ => return (characters >= KEY_CHARACTERS_MIN).then(|| text.len() - after.len()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BODY: &str =
        "MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQg\nsecretsecretsecretsecret\nab==";

    #[test]
    fn private_keys_are_hidden_in_every_form() {
        let pem = |label: &str| format!("-----BEGIN {label}-----\n{BODY}\n-----END {label}-----");
        for key in [
            "AGE-SECRET-KEY-PQ-1SECRETSECRETSECRETSECRET".to_owned(),
            "age-secret-key-1secretsecretsecretsecret".to_owned(),
            "QUORATE-MCELIECE-SECRET-KEY-V1:secret+secret/secretsecret".to_owned(),
            "LS0tLS1CRUdJTiBQUklWQVRFIEtFWS0tLS0tCg==".to_owned(),
            pem("PRIVATE KEY"),
            pem("QUORATE ROOT PRIVATE KEY").escape_debug().to_string(),
            "-----BEGIN EC PRIVATE KEY-----\nsecret".to_owned(),
            BODY.to_owned(),
            BODY.replace('\n', " "),
        ] {
            let message = format!("read '{key}': no such file; '{key}'");
            let expected = format!("read '{HIDDEN}': no such file; '{HIDDEN}'");
            assert_eq!(hide_private_keys(&message), expected);
        }
    }

    #[test]
    fn other_text_is_unchanged() {
        for text in [
            "a private key begins with AGE-SECRET-KEY-PQ-1",
            "-----BEGIN CERTIFICATE-----\nMIIBszCCAVmgAwIBAgIUcertificate",
            "/keys/age-secret-key-of-the-production-cluster.txt",
            "M\u{e9}\u{e9}\u{e9}\u{e9}\u{e9} MII\u{e9}\u{e9}IBADA",
        ] {
            assert_eq!(hide_private_keys(text), text);
        }
    }
}
