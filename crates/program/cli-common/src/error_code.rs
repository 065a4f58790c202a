//! The kinds of errors that operators meet: each has a code, one line of advice, and a page.
//!
//! They are recognized by their text, as etcd's clients do
//! (`docs/decisions/0032-error-codes-are-found-by-their-words.md`). A code only adds advice, and
//! never affects control flow.

/// One kind of error.
#[derive(Debug)]
pub struct ErrorCode {
    /// The code, as `quorate explain` takes it.
    pub name: &'static str,
    /// Its page of the book; the folder `errors` is a link to those.
    pub page: &'static str,
    /// An error with any of these words is of this kind.
    pub signs: &'static [&'static str],
    /// One line on what to do.
    pub help: &'static str,
}

impl ErrorCode {
    /// The first code that matches the whole `text` of an error.
    pub fn of(text: &str) -> Option<&'static Self> {
        CODES.iter().find(|code| code.signs.iter().any(|sign| text.contains(sign)))
    }

    /// Every code.
    pub fn all() -> impl Iterator<Item = &'static Self> {
        CODES.iter()
    }
}

const CODES: &[ErrorCode] = &[
    ErrorCode {
        name: "endpoint-invalid",
        page: include_str!("../errors/endpoint-invalid.md"),
        signs: &["not a valid endpoint"],
        help: "write an endpoint as HOST:PORT, http://HOST:PORT, https://HOST:PORT or unix://PATH",
    },
    ErrorCode {
        name: "not-a-client-port",
        page: include_str!("../errors/not-a-client-port.md"),
        signs: &["no client port"],
        help: "give a port of the member's --listen-client-urls, 2379 by default",
    },
    ErrorCode {
        name: "tls-mismatch",
        page: include_str!("../errors/tls-mismatch.md"),
        signs: &[
            "closed before the server spoke",
            "invalid peer certificate",
            "received fatal alert",
            "received corrupt message",
        ],
        help: "compare the scheme, the port, --cacert, --cert and --key with the member's flags; its log says why it refused",
    },
    ErrorCode {
        name: "unreachable",
        page: include_str!("../errors/unreachable.md"),
        signs: &["can't connect", "no server has spoken"],
        help: "check that the member runs and listens there; with all members in --endpoints, another one is tried",
    },
    ErrorCode {
        name: "no-leader",
        page: include_str!("../errors/no-leader.md"),
        signs: &["etcdserver: no leader"],
        help: "start or reconnect a majority of the members; quorate top shows which are missing",
    },
    ErrorCode {
        name: "timed-out",
        page: include_str!("../errors/timed-out.md"),
        signs: &["context deadline exceeded", "request timed out"],
        help: "a write may still take effect, so read before you repeat it; quorate top shows a missing majority or a slow disk",
    },
    ErrorCode {
        name: "overloaded",
        page: include_str!("../errors/overloaded.md"),
        signs: &["etcdserver: too many requests"],
        help: "send fewer requests at once, and try again after a pause",
    },
    ErrorCode {
        name: "not-logged-in",
        page: include_str!("../errors/not-logged-in.md"),
        signs: &["authentication failed", "user name is empty", "invalid auth token"],
        help: "give a valid user and password with --user, or a client certificate",
    },
    ErrorCode {
        name: "permission-denied",
        page: include_str!("../errors/permission-denied.md"),
        signs: &["etcdserver: permission denied"],
        help: "have root grant the permission: quorate ctl user get NAME --detail shows what a user may do",
    },
    ErrorCode {
        name: "root-missing",
        page: include_str!("../errors/root-missing.md"),
        signs: &["root user does not exist"],
        help: "first make that user: quorate ctl user add root",
    },
    ErrorCode {
        name: "revision-unavailable",
        page: include_str!("../errors/revision-unavailable.md"),
        signs: &["required revision has been compacted", "required revision is a future revision"],
        help: "read the newest state without --rev, and go on from the revision in its header",
    },
    ErrorCode {
        name: "lease-not-found",
        page: include_str!("../errors/lease-not-found.md"),
        signs: &["requested lease not found"],
        help: "grant a new lease and put its keys again; ids are hexadecimal",
    },
    ErrorCode {
        name: "request-too-large",
        page: include_str!("../errors/request-too-large.md"),
        signs: &["request is too large", "message larger than max", "too many operations in txn"],
        help: "split the request, or raise --max-request-bytes or --max-txn-ops",
    },
    ErrorCode {
        name: "out-of-quota",
        page: include_str!("../errors/out-of-quota.md"),
        signs: &["database space exceeded"],
        help: "if quorate ctl quota list shows your prefix full, delete some of its keys. Old versions need an operator, who compacts the history or raises the quota: see quorate ctl settings for the cluster's",
    },
    ErrorCode {
        name: "members-differ",
        page: include_str!("../errors/members-differ.md"),
        signs: &["etcdserver: corrupt cluster"],
        help: "keep all data directories; quorate ctl alarm list names the member to replace",
    },
    ErrorCode {
        name: "member-not-found",
        page: include_str!("../errors/member-not-found.md"),
        signs: &[
            "etcdserver: member not found",
            "is not in the cluster",
            "bad member ID arg",
            "bad leader transferee",
        ],
        help: "take the id from the first column of quorate ctl member list",
    },
    ErrorCode {
        name: "not-the-leader",
        page: include_str!("../errors/not-the-leader.md"),
        signs: &["no leader endpoint given"],
        help: "name all members in --endpoints, so that the leader is among them",
    },
    ErrorCode {
        name: "catching-up",
        page: include_str!("../errors/catching-up.md"),
        signs: &["member is catching up"],
        help: "ask another member, or wait; if this one knows no leader, start or reconnect a majority of the members",
    },
    ErrorCode {
        name: "peer-url-invalid",
        page: include_str!("../errors/peer-url-invalid.md"),
        signs: &["given member URLs are invalid", "member peer urls not provided"],
        help: "write each of --peer-urls with its scheme and port, as http://HOST:2380",
    },
    ErrorCode {
        name: "output-format",
        page: include_str!("../errors/output-format.md"),
        signs: &["unsupported output format", "not supported as output format"],
        help: "-w takes simple, json, fields, table or protobuf; not every command has all",
    },
    ErrorCode {
        name: "directory-in-use",
        page: include_str!("../errors/directory-in-use.md"),
        signs: &["in use by another process", "etcd still runs on"],
        help: "stop the process that uses the directory, or give another --data-dir",
    },
    ErrorCode {
        name: "address-unusable",
        page: include_str!("../errors/address-unusable.md"),
        signs: &["Address already in use", "Address in use", "Cannot assign requested address"],
        help: "stop what listens there, or choose a free port at an address of this machine",
    },
    ErrorCode {
        name: "disk-full",
        page: include_str!("../errors/disk-full.md"),
        signs: &["No space left on device", "no space left"],
        help: "make room on that disk, without deleting anything in a data directory, and start again",
    },
    ErrorCode {
        name: "newer-format",
        page: include_str!("../errors/newer-format.md"),
        signs: &[
            "written by a later version",
            "unknown version of the log format",
            "a build that supports feature level",
            "and this program reads",
        ],
        help: "start the member with the version that ran it last",
    },
    ErrorCode {
        name: "directory-lost",
        page: include_str!("../errors/directory-lost.md"),
        signs: &["has already been bootstrapped", "in it is missing", "identity is missing"],
        help: "check --data-dir and that its disk is mounted; if the data is gone, use quorate ctl member replace",
    },
    ErrorCode {
        name: "directory-damaged",
        page: include_str!("../errors/directory-damaged.md"),
        signs: &["corrupt at offset", "logs are damaged"],
        help: "keep the directory, check the disk, and ask quorate ctl doctor whether the member repairs itself",
    },
    ErrorCode {
        name: "backup-damaged",
        page: include_str!("../errors/backup-damaged.md"),
        signs: &["expected sha256", "snapshot missing hash", "sha256 checksum not found"],
        help: "copy the backup again, or take another one",
    },
];

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use super::*;

    #[test]
    fn codes_and_pages_agree() {
        let pages = Path::new(env!("CARGO_MANIFEST_DIR")).join("errors");
        let index = fs::read_to_string(pages.join("README.md")).unwrap();
        for ErrorCode { name, page, signs, help } in CODES {
            let page = page.replace('`', "");
            assert!(page.contains(help) && index.contains(&format!("({name}.md)")), "{name}");
            for sign in *signs {
                assert!(page.contains(sign), "{name}: {sign}");
                assert_eq!(ErrorCode::of(sign).unwrap().name, *name);
            }
        }
        let pages = fs::read_dir(pages).unwrap().count() - 1;
        assert_eq!(pages, CODES.len(), "a page has no code");
    }
}
