//! The links between a parent and its sites, for the overview.
//!
//! The finding `site-cut-off` waits until a silence deserves an alert. The pages must not call the
//! cluster healthy meanwhile, so the silence comes with every overview. Like that finding, the
//! summary names sites to any user, and has no keys.

use quorate_sorted::SharedSort;
use serde_json::{Value, json};

/// A site calls every second, so it has missed two calls by then.
const SILENT_SECONDS: u64 = 3;
/// The most sites that the overview lists. Those in trouble come first.
const UPLINKS_LISTED_MAX: usize = 6;

/// Summarises the answer of [`crate::SitesView::sites`].
pub(crate) fn summary(answer: &Value) -> Value {
    let own = answer.get("link").filter(|link| !link.is_null());
    let sites = answer.get("sites").and_then(Value::as_array).into_iter().flatten();
    let mut all: Vec<&Value> = own.map_or_else(|| sites.collect(), |link| vec![link]);
    all.shared_sort_by_key(|link| {
        (!is_silent(link), !is_troubled(link), link.get("name").and_then(Value::as_str))
    });
    let count = |matches: fn(&Value) -> bool| all.iter().filter(|link| matches(link)).count();
    let row = |link: &&Value| {
        json!({
            "name": link.get("name"),
            "silent_seconds": link.get("silent_seconds"),
            "is_silent": is_silent(link),
            "condition": link.get("condition"),
        })
    };
    json!({
        "is_site": own.is_some(),
        "count": all.len(),
        "silent": count(is_silent),
        "troubled": count(is_troubled),
        "not_added": count(is_not_added),
        "silent_from_seconds": SILENT_SECONDS,
        "listed": all.iter().take(UPLINKS_LISTED_MAX).map(row).collect::<Value>(),
    })
}

/// A site that was never heard is silent too.
fn is_silent(link: &Value) -> bool {
    let seconds = link.get("silent_seconds").and_then(Value::as_u64);
    let is_overdue = seconds.is_none_or(|it| it >= SILENT_SECONDS);
    (is_overdue && !is_not_added(link)) || condition(link) == Some("silent")
}

/// Whether a site that is heard has a finding.
fn is_troubled(link: &Value) -> bool {
    condition(link) == Some("troubled") && !is_silent(link)
}

/// Whether it is a caller that the parent does not know.
fn is_not_added(link: &Value) -> bool {
    condition(link) == Some("not-added")
}

fn condition(link: &Value) -> Option<&str> {
    link.get("condition")?.as_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_site_counts_under_one_kind_of_trouble() {
        let site = |name: &str, condition: &str, seconds: Option<u64>| {
            let seconds = Value::from(seconds);
            json!({ "name": name, "condition": condition, "silent_seconds": seconds })
        };
        let sites = [
            site("a", "healthy", Some(0)),
            site("b", "troubled", Some(0)),
            site("c", "troubled", Some(SILENT_SECONDS)),
            site("d", "not-added", None),
        ];
        let told = summary(&json!({ "sites": sites }));
        assert_eq!([&told["silent"], &told["troubled"], &told["not_added"]], [1, 1, 1]);
        let listed = told["listed"].as_array().unwrap();
        assert!(listed.iter().map(|it| &it["name"]).eq(&["c", "b", "a", "d"]));
    }

    #[test]
    fn silent_sites_are_listed_first_and_the_list_is_bounded() {
        let site = |name: &str, seconds| json!({ "name": name, "silent_seconds": seconds });
        let mut sites = vec![site("heard", Some(SILENT_SECONDS - 1)); UPLINKS_LISTED_MAX];
        sites.extend([site("silent", Some(SILENT_SECONDS)), site("new", None)]);
        let told = summary(&json!({ "sites": sites, "link": null }));
        let listed = told["listed"].as_array().unwrap();
        assert_eq!(told["count"], UPLINKS_LISTED_MAX + 2);
        assert_eq!(told["silent"], 2);
        assert_eq!(listed.len(), UPLINKS_LISTED_MAX);
        assert!(listed.iter().take(3).map(|it| &it["name"]).eq(&["new", "silent", "heard"]));
    }
}
