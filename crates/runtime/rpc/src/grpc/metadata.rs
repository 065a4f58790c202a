//! Looks up a call's metadata.

use http::{HeaderMap, HeaderValue};

/// The first value with this name, which must be in lower case.
///
/// A call has a few headers and is asked for several that it lacks. Comparing lengths finds that
/// sooner than [`HeaderMap::get`], which validates and hashes the name.
#[inline]
pub fn metadata_value<'a>(metadata: &'a HeaderMap, name: &str) -> Option<&'a HeaderValue> {
    metadata.keys().find(|known| known.as_str() == name).and_then(|known| metadata.get(known))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_value_of_a_name_counts() {
        let mut metadata = HeaderMap::new();
        for (name, value) in [("te", "trailers"), ("token", "a"), ("token", "b")] {
            metadata.append(name, HeaderValue::from_static(value));
        }
        assert_eq!(metadata_value(&metadata, "token").unwrap(), "a");
        assert_eq!(metadata_value(&metadata, "taken"), None);
    }
}
