//! Finds members by DNS SRV records, for `--discovery-srv` of the server and of `ctl`.
//!
//! `resolver` reads the system's settings and `srv` sends the queries.
//!
//! Source: etcd `client/pkg/srv/srv.go` for the names of the records.

mod resolver;
mod srv;

use anyhow::ensure;

/// The URLs that a domain's records give for a service, those under TLS first.
pub fn urls_in_dns(service: &str, suffix: &str, domain: &str) -> anyhow::Result<Vec<String>> {
    let dash = if suffix.is_empty() { "" } else { "-" };
    let name = |ssl: &str| format!("_{service}{ssl}{dash}{suffix}._tcp.{domain}");
    let resolver = resolver::Resolver::of_system();
    let look_up = |ssl: &str, ending: &str| srv::look_up(&resolver, &(name(ssl) + ending));
    let urls = urls_of_both(&resolver.endings(&name("")), look_up)?;
    ensure!(!urls.is_empty(), "no SRV record of {} or {}", name("-ssl"), name(""));
    Ok(urls)
}

/// The URLs under the first of `endings` that has any.
///
/// Both lookups must succeed there, since a subset of the records would form a different cluster.
/// After a failure under an ending without records the search continues, as in the system's
/// resolver.
fn urls_of_both(
    endings: &[String],
    look_up: impl Fn(&str, &str) -> anyhow::Result<Vec<String>>,
) -> anyhow::Result<Vec<String>> {
    let mut first_failure = None;
    for ending in endings {
        let mut urls = Vec::new();
        let mut failure = None;
        for (ssl, scheme) in [("-ssl", "https"), ("", "http")] {
            match look_up(ssl, ending) {
                Ok(targets) => urls.extend(targets.iter().map(|it| format!("{scheme}://{it}"))),
                Err(error) => failure = Some(error),
            }
        }
        if !urls.is_empty() {
            return failure.map_or(Ok(urls), Err);
        }
        first_failure = first_failure.or(failure);
    }
    first_failure.map_or(Ok(Vec::new()), Err)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lookup_that_times_out_gives_no_partial_list() {
        for silent in ["", "-ssl"] {
            let look_up = |ssl: &str, _: &str| {
                ensure!(ssl != silent, "timed out");
                Ok(vec!["a:1".to_owned()])
            };
            urls_of_both(&[String::new()], look_up).unwrap_err();
        }
    }

    #[test]
    fn the_search_passes_a_domain_whose_server_fails() {
        let search = |endings: [&str; 2]| {
            urls_of_both(&endings.map(String::from), |ssl, ending| {
                ensure!(!ending.is_empty(), "server failure");
                Ok(if (ssl, ending) == ("", ".ours") { vec!["a:1".to_owned()] } else { Vec::new() })
            })
        };
        assert_eq!(search(["", ".ours"]).unwrap(), ["http://a:1"]);
        assert_eq!(search(["", ".empty"]).unwrap_err().to_string(), "server failure");
    }

    #[test]
    fn the_search_ends_at_the_first_domain_with_records() {
        let urls = urls_of_both(&["", ".ours", ".broken"].map(String::from), |ssl, ending| {
            ensure!(ending != ".broken", "server failure");
            Ok(if (ssl, ending) == ("", ".ours") { vec!["a:1".to_owned()] } else { Vec::new() })
        });
        assert_eq!(urls.unwrap(), ["http://a:1"]);
    }
}
