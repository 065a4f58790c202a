//! Tells a URL from a local path.

/// A scheme of RFC 3986, and the text after its colon. The colon of a time of day, as in
/// `backup-14:05.db`, ends no scheme.
pub fn split_scheme(text: &str) -> Option<(&str, &str)> {
    let (scheme, rest) = text.split_once(':')?;
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "+-.".contains(it);
    let is_scheme =
        scheme.starts_with(|it: char| it.is_ascii_alphabetic()) && scheme.chars().all(is_allowed);
    let is_time = scheme.ends_with(|it: char| it.is_ascii_digit())
        && rest.starts_with(|it: char| it.is_ascii_digit())
        && !scheme.eq_ignore_ascii_case("s3");
    let is_misspelt = rest.starts_with("//") && !scheme.contains('/');
    ((is_scheme && !is_time) || is_misspelt).then_some((scheme, rest))
}

/// Rejects a URL in place of a local path.
///
/// # Errors
/// `path` begins with a scheme. The text gives the way out.
pub fn check_local_path(path: &str) -> Result<(), String> {
    match split_scheme(path) {
        None => Ok(()),
        Some((scheme, _)) => Err(format!(
            "{scheme}: begins a URL, but this takes a local path: use `quorate backup` for a \
             bucket; for a local path of that name, write ./{scheme}:…"
        )),
    }
}
