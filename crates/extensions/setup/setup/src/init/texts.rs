//! The texts that all of `quorate init`'s directories have, and quoting.

/// The Debian package's unit, for hosts without it: a link, which `cargo package` follows.
pub(super) const UNIT: &str = include_str!("quorate.service");
pub(super) const INSTALL: &str = include_str!("install.sh");

/// A user's files, each after its variable.
pub(super) const CLIENT_FILES: [(&str, &str); 3] =
    [("CACERT", "ca.crt"), ("CERT", "tls.crt"), ("KEY", "tls.key")];

/// The variables for `ctl` and etcdctl, with `files` of `CLIENT_FILES` below `home`.
pub(super) fn profile(home: &str, endpoints: &str, files: &[(&str, &str)]) -> String {
    let files = files.iter().map(|(name, file)| (*name, format!("{home}/clients/root/{file}")));
    let all = [("ENDPOINTS", endpoints.to_owned())].into_iter().chain(files);
    let lines = all.map(|(name, value)| format!("export ETCDCTL_{name}={}\n", shell(&value)));
    lines.collect::<Vec<_>>().concat()
}

/// Text as a value of YAML, which takes JSON's strings.
pub(super) fn yaml(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Text as one word of a shell.
pub(super) fn shell(text: &str) -> String {
    if !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-:,".contains(c)) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
