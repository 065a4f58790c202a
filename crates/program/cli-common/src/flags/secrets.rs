//! Hides secret values of settings. Warnings, errors and the console show a value only through this
//! module.

/// The suffixes of flags whose values are secret. A URL of `--discovery` holds a token.
const SECRET_ENDINGS: [&str; 6] = ["password", "token", "secret", "user", "headers", "discovery"];

/// The placeholder for a secret in a message.
pub const HIDDEN: &str = "(hidden)";

/// Whether `value` must not be shown: by its flag, or because it may hold credentials of a URL or a
/// key.
pub fn is_secret(flag: &str, value: &str) -> bool {
    SECRET_ENDINGS.iter().any(|ending| flag.ends_with(ending))
        || value.contains('@')
        || (value.contains("://") && value.contains('?'))
        || is_key_material(value)
}

/// Whether `value` is the content of a certificate or key file.
pub fn is_key_material(value: &str) -> bool {
    value.contains("-----BEGIN") || quorate_text::has_private_key(value)
}

/// `value` for a message.
pub fn shown<'v>(flag: &str, value: &'v str) -> &'v str {
    if is_secret(flag, value) { HIDDEN } else { value }
}

/// `value` in quotes, for a message.
pub fn quoted(flag: &str, value: &str) -> String {
    if is_secret(flag, value) { HIDDEN.to_owned() } else { format!("{value:?}") }
}

/// An unknown name without the value that a wrong separator may have joined to it.
pub fn name_only(word: &str) -> String {
    match word.split_once(|c: char| c == '=' || c == ':' || c.is_whitespace()) {
        Some((name, _)) => format!("{}...", name.escape_debug()),
        None => word.escape_debug().to_string(),
    }
}
