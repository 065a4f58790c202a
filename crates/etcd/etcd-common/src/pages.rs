//! Every HTTP route beside etcd's API, with its [`Rules`]. Those of the JSON gateway have the rules
//! of their [methods](crate::methods).

use quorate_calls::{Rules, rules};

macro_rules! pages {
    ($($variant:ident $($path:literal)|+ [$($rule:tt)+];)*) => {
        /// A route of a member, a joined store or a proxy. Each dispatches on this type alone.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Page {
            $(#[doc = concat!($("`", $path, "` "),+)] $variant,)*
        }

        impl Page {
            /// All of them, in the order in which they are tried.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// Its paths. A final `*` stands for any rest.
            pub fn paths(self) -> &'static [&'static str] {
                match self {
                    $(Self::$variant => &[$($path),+],)*
                }
            }

            /// Its treatment in each mode.
            pub fn rules(self) -> Rules {
                match self {
                    $(Self::$variant => rules!($($rule)+),)*
                }
            }
        }
    };
}

// In brackets: permission, audit, signing client, namespace, witness, site, rate.
pages! {
    Health "/health" [Anybody Never Believes Passed Serves Local Exempt];
    Metrics "/metrics" [Anybody Never Believes Passed Serves Local Exempt];
    Live "/livez" [Anybody Never Believes NotProxied Serves Local Exempt];
    Ready "/readyz" [Anybody Never Believes NotProxied Serves Local Exempt];
    Check "/livez/*" | "/readyz/*" [Anybody Never Believes NotProxied Serves Local Exempt];
    Version "/version" [Anybody Never Believes NotProxied Serves Local Exempt];
    Variables "/debug/vars" [Anybody Never Believes NotProxied Serves Local Exempt];
    // Each of the console's calls also declares whether it needs the role `root`.
    ConsoleCall "/ui/api" [User Changes Believes NotProxied Refuses Local Exempt];
    ConsoleFindings "/ui/findings" [Anybody Never Believes NotProxied Serves Local Exempt];
    ConsoleFile "/ui" | "/ui/*" | "/" [Anybody Never Believes NotProxied Serves Local Exempt];
    ProxyHealth "/proxy/health" [Anybody Never Believes Passed Refuses Local Exempt];
    ProxyMetrics "/proxy/metrics" [Anybody Never Believes Passed Refuses Local Exempt];
}

impl Page {
    /// The route of an HTTP path.
    pub fn from_path(path: &str) -> Option<Self> {
        let matches = |pattern: &&str| {
            pattern.strip_suffix('*').map_or(*pattern == path, |start| path.starts_with(start))
        };
        Self::ALL.iter().copied().find(|page| page.paths().iter().any(matches))
    }
}
