//! The description of a gRPC method.

use crate::Rules;

/// The sides of a call that send more than one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MethodKind {
    /// Neither.
    Unary,
    /// The client.
    ClientStream,
    /// The server.
    ServerStream,
    /// Both.
    BidiStream,
}

/// A gRPC method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MethodSpec {
    /// `/package.Service/Method`.
    pub path: &'static str,
    /// The sides that stream.
    pub kind: MethodKind,
    /// Its treatment in each mode.
    pub rules: Rules,
    /// See [`blocking`](Self::blocking).
    pub is_blocking: bool,
    /// See [`timed_by_service`](Self::timed_by_service).
    pub is_timed_by_service: bool,
    /// The method's name in the log; `None`: the last part of its path.
    pub log_name: Option<&'static str>,
}

impl MethodSpec {
    const fn new(path: &'static str, kind: MethodKind, rules: Rules) -> Self {
        Self { path, kind, rules, is_blocking: false, is_timed_by_service: false, log_name: None }
    }

    /// One request, one response.
    pub const fn unary(path: &'static str, rules: Rules) -> Self {
        Self::new(path, MethodKind::Unary, rules)
    }

    /// Many requests, one response.
    pub const fn client_stream(path: &'static str, rules: Rules) -> Self {
        Self::new(path, MethodKind::ClientStream, rules)
    }

    /// One request, many responses.
    pub const fn server_stream(path: &'static str, rules: Rules) -> Self {
        Self::new(path, MethodKind::ServerStream, rules)
    }

    /// Many requests, many responses.
    pub const fn bidi_stream(path: &'static str, rules: Rules) -> Self {
        Self::new(path, MethodKind::BidiStream, rules)
    }

    /// Marks a method that waits for other clients, as a lock does. Its calls are not logged as
    /// slow, and a shutdown does not wait for them.
    #[must_use]
    pub const fn blocking(self) -> Self {
        Self { is_blocking: true, ..self }
    }

    /// Marks a method whose handler times each call. The
    /// server then logs no line of its own, which would lack the user and the key.
    #[must_use]
    pub const fn timed_by_service(self) -> Self {
        Self { is_timed_by_service: true, ..self }
    }

    /// `package.Service`.
    pub fn service(&self) -> &'static str {
        split_path(self.path).unwrap_or_default().0
    }

    /// The last part of the path.
    pub fn name(&self) -> &'static str {
        split_path(self.path).unwrap_or_default().1
    }

    /// Whether the client sends more than one message.
    #[inline]
    pub fn is_request_stream(&self) -> bool {
        matches!(self.kind, MethodKind::ClientStream | MethodKind::BidiStream)
    }

    /// Whether the server sends more than one message.
    #[inline]
    pub fn is_response_stream(&self) -> bool {
        matches!(self.kind, MethodKind::ServerStream | MethodKind::BidiStream)
    }

    /// Its name in the log.
    #[inline]
    pub fn log_name(&self) -> &'static str {
        self.log_name.unwrap_or_else(|| self.name())
    }

    /// The labels of its metrics.
    pub fn labels(&self) -> String {
        let service = self.service();
        let name = self.name();
        let kind = match self.kind {
            MethodKind::Unary => "unary",
            MethodKind::ClientStream => "client_stream",
            MethodKind::ServerStream => "server_stream",
            MethodKind::BidiStream => "bidi_stream",
        };
        format!("grpc_method=\"{name}\",grpc_service=\"{service}\",grpc_type=\"{kind}\"")
    }
}

/// The service and the method that a path names.
pub fn split_path(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix('/').unwrap_or(path).rsplit_once('/')
}
