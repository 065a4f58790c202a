//! The refusal of an unknown gRPC method.

use quorate_calls::split_path;
use tonic::Status;

/// The status for a path that names no method, with the text of Go's server.
pub fn unknown_method(path: &str, is_service: impl FnOnce(&str) -> bool) -> Status {
    Status::unimplemented(match split_path(path) {
        None => format!("malformed method name: {:?}", path.strip_prefix('/').unwrap_or(path)),
        Some((service, method)) if is_service(service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_paths_get_the_texts_of_go() {
        let text = |path| unknown_method(path, |service| service == "a.B").message().to_owned();
        assert_eq!(text("/a.B/Get"), "unknown method Get for service a.B");
        assert_eq!(text("/a.C/Get"), "unknown service a.C");
        assert_eq!(text("/x"), "malformed method name: \"x\"");
    }
}
