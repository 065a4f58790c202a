//! Opens the client port of a member.

use std::sync::atomic::Ordering::Relaxed;

use quorate_etcd_api::serve::{Running, ServeConfig, ServeError, serve};

use crate::handle::Handle;

/// Serves etcd's API of the member behind `handle`, and [`ServeConfig::services`] on the same
/// addresses. The function is not generic, so the backend is compiled here and not in callers.
///
/// # Errors
/// [`ServeError::Listen`] names the address that failed; nothing is left open then.
pub fn serve_clients(handle: Handle, config: &ServeConfig) -> Result<Running, ServeError> {
    handle.0.redirect.has_port.store(true, Relaxed);
    serve(handle, config)
}
