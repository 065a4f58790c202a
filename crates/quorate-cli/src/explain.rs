//! `quorate explain`: the page of an error or a finding, found by its code or by etcd's words.

use std::collections::BTreeSet;

use quorate_cli_common::{CliError, error_code::ErrorCode, flags::suggestion, output};
use quorate_daemon::extension_codes;
use quorate_duties::{FindingCode, codes};

/// Each code with etcd's alarms for it, and with the names of etcd's errors in Go. The names lack
/// their prefix, `Err` or `ErrGRPC`.
const ETCD_NAMES: &[(&str, &[&str])] = &[
    ("frequent-elections", &["LeaderChanged"]),
    ("members-differ", &["CORRUPT"]),
    ("not-logged-in", &["AuthFailed", "InvalidAuthToken", "UserEmpty"]),
    ("not-the-leader", &["NotLeader"]),
    ("out-of-quota", &["NOSPACE"]),
    ("overloaded", &["TooManyRequests", "RequestTooManyRequests"]),
    ("peer-refused", &["ClusterIDMismatch"]),
    ("peer-url-invalid", &["MemberBadURLs"]),
    ("request-too-large", &["TooManyOps"]),
    ("revision-unavailable", &["Compacted", "FutureRev"]),
    ("root-missing", &["RootUserNotExist"]),
    ("timed-out", &["Timeout", "DeadlineExceeded", "TimeoutWaitAppliedIndex"]),
    ("timed-out", &["TimeoutDueToLeaderFail", "TimeoutDueToConnectionLost"]),
];

/// Each code with parts of etcd's log lines and errors, beyond the signs of [`ErrorCode`]. A line
/// with several usual causes is listed under each.
const ETCD_PHRASES: &[(&str, &[&str])] = &[
    ("certificate-expired", &["certificate has expired"]),
    ("clock-skew", &["high clock drift", "clock difference against peer"]),
    ("disk-slow", &["slow fdatasync", "failed to send out heartbeat on time"]),
    ("disk-slow", &["apply request took too long", "ReadIndex response took too long"]),
    ("frequent-elections", &["etcdserver: leader changed"]),
    ("link-slow", &["ReadIndex response took too long"]),
    ("member-behind", &["apply request took too long"]),
    ("members-differ", &["alarm:CORRUPT"]),
    ("not-the-leader", &["etcdserver: not leader"]),
    ("out-of-quota", &["alarm:NOSPACE"]),
    ("peer-refused", &["cluster ID mismatch"]),
    ("tls-mismatch", &["certificate signed by unknown authority", "tls: bad certificate"]),
    ("unreachable", &["connect: connection refused"]),
];

/// Prints the pages that `words` ask for, or all codes if there are no words.
///
/// # Errors
/// No page matches.
pub(crate) fn run(words: &[String]) -> Result<(), CliError> {
    if words.is_empty() {
        return Ok(output::line(Vec::from_iter(all_codes()).join("\n"))?);
    }
    let query = words.join(" ");
    let pages: Vec<_> = codes_of(&query).into_iter().filter_map(page).collect();
    if pages.is_empty() {
        let names = ETCD_NAMES.iter().flat_map(|it| it.1).copied();
        let known = all_codes().into_iter().chain(names).map(str::to_lowercase);
        let hint = suggestion(&query.to_lowercase(), known);
        return Err(CliError::Usage(format!(
            "unknown error code {query:?}{hint}\nquorate explain lists all codes."
        )));
    }
    Ok(output::line(pages.join("\n\n"))?)
}

/// The finding codes of the core and of this build's extensions.
fn finding_codes() -> impl Iterator<Item = &'static FindingCode> {
    codes::core().chain(extension_codes())
}

fn all_codes() -> BTreeSet<&'static str> {
    ErrorCode::all().map(|it| it.name).chain(finding_codes().map(|it| it.name)).collect()
}

/// The letters and digits of `text` in lower case, so that `no leader`, `NoLeader` and `no-leader`
/// are equal.
fn folded(text: &str) -> String {
    text.chars().filter(|it| it.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// The codes for a `query`, which is a code, one of etcd's names, or a message.
fn codes_of(query: &str) -> Vec<&'static str> {
    // A name in Go may come with its package, as in `rpctypes.ErrGRPCNoSpace`.
    let last = folded(query.rsplit('.').next().unwrap_or(query));
    let bare = last.strip_prefix("errgrpc").or_else(|| last.strip_prefix("err")).unwrap_or(&last);
    let message = folded(query);
    let is_name = |name: &str| [bare, &message].contains(&folded(name).as_str());
    let is_part = |phrase: &str| {
        message.contains(&folded(phrase)) || is_name(phrase.trim_start_matches("etcdserver: "))
    };
    let codes = all_codes().into_iter().filter(|code| is_name(code));
    let names = ETCD_NAMES.iter().filter(|row| row.1.iter().any(|it| is_name(it)));
    if let Some(code) = codes.chain(names.map(|row| row.0)).next() {
        return vec![code];
    }
    let phrases = ETCD_PHRASES.iter().filter(|row| row.1.iter().any(|it| is_part(it)));
    let error = ErrorCode::all().find(|code| code.signs.iter().any(|it| is_part(it)));
    let found: BTreeSet<_> = phrases.map(|row| row.0).chain(error.map(|it| it.name)).collect();
    Vec::from_iter(found)
}

/// The explanation of `code`. If an error and a finding share the code, it has both.
fn page(code: &str) -> Option<String> {
    let error = ErrorCode::all().find(|known| known.name == code).map(|it| it.page.trim_end());
    let finding = finding_codes()
        .find(|known| known.name == code)
        .map(|known| format!("{}\n\n**What to do.** {}", known.meaning, known.remedy));
    Some(match (error, finding) {
        (Some(page), None) => page.to_owned(),
        (Some(page), Some(finding)) => format!("{page}\n\n## As a finding of doctor\n\n{finding}"),
        (None, finding) => format!("# {code}\n\n{}", finding?),
    })
}

#[cfg(test)]
#[cfg(feature = "default")]
mod tests {
    use super::*;

    #[test]
    fn finding_codes_are_unique_and_in_kebab_case() {
        crate::extensions::install();
        let names: BTreeSet<_> = finding_codes().map(|code| code.name).collect();
        assert_eq!(names.len(), finding_codes().count());
        let is_kebab = |name: &&str| name.chars().all(|it| it.is_ascii_lowercase() || it == '-');
        assert!(names.iter().all(is_kebab));
    }

    #[test]
    fn every_code_and_term_leads_to_its_page() {
        crate::extensions::install();
        for code in all_codes() {
            assert_eq!(codes_of(code), [code]);
        }
        let signs = ErrorCode::all().map(|it| (it.name, it.signs));
        for (code, terms) in ETCD_NAMES.iter().chain(ETCD_PHRASES).copied().chain(signs) {
            assert!(page(code).is_some(), "{code}");
            for term in terms {
                assert!(codes_of(term).contains(&code), "{term}");
            }
        }
    }
}
