//! The manual, from a first cluster to its operation. Read it in this order: [`start`],
//! [`machines`], [`running`], [`deploys`], [`groups`], [`recovery`], [`storage`].

// The pages are symbolic links to the book's, which `cargo package` copies. A link's first
// definition counts, so those here replace the ones at the end of each page.

#[doc = "[state machines]: crate::guide::machines"]
#[doc = "[running a cluster]: crate::guide::running"]
#[doc = "[many groups]: crate::guide::groups"]
#[doc = "[a log of your own]: crate::guide::storage"]
#[doc = "[session]: crate::guide::machines#exactly-once"]
#[doc = include_str!("../guide/embed.md")]
pub mod start {}

#[doc = "[first example]: crate::guide::start"]
#[doc = "[counter]: crate::guide::start#write-a-state-machine"]
#[doc = include_str!("../guide/embed-machines.md")]
pub mod machines {}

#[doc = "[replace the member]: crate::guide::running"]
#[doc = "[crash point]: crate::guide::machines#crashes-inside-apply"]
#[doc = include_str!("../guide/embed-storage.md")]
pub mod storage {}

#[doc = "[embed the library]: crate::guide::start"]
#[doc = "[further group]: crate::guide::groups"]
#[doc = include_str!("../guide/embed-running.md")]
pub mod running {}

#[doc = "[session]: crate::guide::machines#exactly-once"]
#[doc = "[many groups]: crate::guide::groups"]
#[doc = "[workload]: crate::guide::start#test-it"]
#[doc = include_str!("../guide/embed-deploys.md")]
pub mod deploys {}

#[doc = include_str!("../guide/embed-groups.md")]
pub mod groups {}

#[doc = include_str!("../guide/embed-recovery.md")]
pub mod recovery {}
