//! The variables of etcd's process that are not its settings.

/// They tune Go's runtime.
const OF_GO: [&str; 5] = ["GODEBUG", "GOGC", "GOMAXPROCS", "GOMEMLIMIT", "GOTRACEBACK"];

/// Whether a variable is one of etcd's settings, which the configuration file takes over.
pub(super) fn is_setting(name: &str) -> bool {
    name.starts_with("ETCD_")
}

/// Whether a variable means the same to Quorate's process, which has other files and programs.
pub(super) fn is_portable(name: &str, value: &str) -> bool {
    !OF_GO.contains(&name)
        && !["ETCDCTL_", "LD_", "PATH"].iter().any(|prefix| name.starts_with(prefix))
        && !value.starts_with('/')
        && !value.contains(char::is_control)
}
