//! The command lines that a verb prints for the user to run next.

use std::path::PathBuf;

use quorate_cli_common::go;

use crate::{backup_source::SourceArgs, client::session::Session};

/// `quorate ctl` with the flags that connect as this session does, and no less safely. It has no
/// password or token.
pub(super) fn program(session: &Session) -> String {
    let global = &session.global;
    let name = match global.user.split_once(':') {
        Some((name, _)) if global.password.is_empty() => name,
        Some(_) | None => &global.user,
    };
    let endpoints = global.endpoints.join(",");
    let path = |it: &Option<PathBuf>| it.as_ref().map(|it| it.to_string_lossy().into_owned());
    let [signing_key, signing_cert, trusted_root, session_file] = [
        &global.signing_key_file,
        &global.signing_cert_file,
        &global.trusted_root_file,
        &global.session_file,
    ]
    .map(path);
    let request_bytes =
        (global.max_request_bytes > 0).then(|| global.max_request_bytes.to_string());
    let flags = [
        ("endpoints", Some(endpoints.as_str())),
        ("cacert", global.cacert.as_deref()),
        ("cert", global.cert.as_deref()),
        ("key", global.key.as_deref()),
        ("discovery-srv", Some(global.discovery_srv.as_str())),
        ("discovery-srv-name", Some(global.discovery_srv_name.as_str())),
        ("signing-key-file", signing_key.as_deref()),
        ("signing-cert-file", signing_cert.as_deref()),
        ("trusted-root-file", trusted_root.as_deref()),
        ("consistency-level", global.consistency_level.as_deref()),
        ("session-file", session_file.as_deref()),
        ("max-request-bytes", request_bytes.as_deref()),
        // A flag would hide the password in the variable.
        ("user", (std::env::var("ETCDCTL_USER").as_ref() != Ok(&global.user)).then_some(name)),
    ];
    let mut words = vec![session.program.name().to_owned()];
    for (name, value) in flags {
        words.extend(value.filter(|it| !it.is_empty()).map(|it| flag(name, it)));
    }
    let switches = [
        ("--insecure-skip-tls-verify", global.insecure_skip_tls_verify),
        ("--insecure-transport=false", !global.insecure_transport),
        ("--insecure-discovery=false", !global.insecure_discovery),
    ];
    words.extend(switches.into_iter().filter(|it| it.1).map(|it| it.0.to_owned()));
    words.join(" ")
}

/// The flags that read the same backup in the same scratch space.
pub(super) fn source_flags(source: &SourceArgs) -> Vec<String> {
    fn path(path: Option<&PathBuf>) -> Option<&[u8]> {
        path.map(|it| it.as_os_str().as_encoded_bytes())
    }
    let SourceArgs { from, copy, history, decryption, scratch_dir } = source;
    let flags = [
        ("from", path(from.as_ref())),
        ("copy", copy.as_deref().map(str::as_bytes)),
        ("history", history.as_deref().map(str::as_bytes)),
        ("decrypt-with", path(decryption.decrypt_with.as_ref())),
        ("scratch-dir", path(scratch_dir.as_ref())),
    ];
    flags.into_iter().filter_map(|(name, value)| Some(flag(name, value?))).collect()
}

/// A flag with its value.
pub(super) fn flag(name: &str, value: impl AsRef<[u8]>) -> String {
    let value = value.as_ref();
    format!("--{name}{}{}", if value.starts_with(b"-") { '=' } else { ' ' }, word(value))
}

/// A key as the last argument.
pub(super) fn operand(key: &[u8]) -> String {
    format!("{}{}", if key.starts_with(b"-") { "-- " } else { "" }, word(key))
}

/// Bytes as one word of a shell, without any invisible character.
fn word(bytes: &[u8]) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-:,".contains(c);
    match str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && text.chars().all(is_plain) => text.to_owned(),
        Ok(text) if !text.contains(go::is_invisible) => {
            format!("'{}'", text.replace('\'', r"'\''"))
        }
        Ok(_) | Err(_) => {
            let escaped = |byte: &u8| match char::from(*byte) {
                c if is_plain(c) => c.to_string(),
                _ => format!("\\{byte:03o}"),
            };
            format!("$'{}'", bytes.iter().map(escaped).collect::<String>())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_key_stays_one_visible_word() {
        assert_eq!(operand(b"/a/b"), "/a/b");
        assert_eq!(operand(b""), "''");
        assert_eq!(operand(b"-it's $x"), r"-- '-it'\''s $x'");
        assert_eq!(operand("a'\u{202e}1".as_bytes()), r"$'a\047\342\200\2561'");
        assert_eq!(flag("prefix", b"-\xff"), r"--prefix=$'-\377'");
    }
}
