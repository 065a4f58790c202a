//! The finding codes of sites and their parent.

quorate_duties::finding_codes! {
    SITE_CUT_OFF = "site-cut-off",
        "A site cannot reach its parent. It serves its own prefixes until their terms end.",
        "Restore the uplink; `quorate ctl site status` at the site names the error. For a site that is lost, run `quorate ctl site remove NAME --force` at the parent.";

    SITE_TROUBLED = "site-troubled",
        "The members of a site have warnings or critical findings. The parent is not affected.",
        "`quorate ctl site list -w json` and the console's Sites page have each site's findings. \
         `quorate ctl doctor` at the site gives their remedies.";

    SITE_HEALTH_UNKNOWN = "site-health-unknown",
        "The parent hears a site, but has no report of its findings. A site of release 0.5.0 \
         sends none, and a parent below feature level 8 stores none.",
        "Upgrade the site, and run `quorate ctl upgrade finalize LEVEL` at the parent. Until \
         then, run `quorate ctl doctor` at the site.";

    SITE_CERTIFICATE = "site-certificate",
        "A site and its parent do not accept each other's certificates, so the uplink is down.",
        "Give the site a valid --site-cert-file whose common name is its name, and the parent's CA \
         as --site-trusted-ca-file. Renew whichever certificate has expired.";

    SITE_REFUSED = "site-refused",
        "The parent does not follow a site: it was never added, or one of the two was restored, wiped or started on an old copy. The site keeps its keys and serves none.",
        "At the parent, run `quorate ctl site remove NAME --force` if it lists the site, then `site add NAME`, `site grant PREFIX NAME` and `site share PREFIX NAME` with the flags that they had before. Keys that differ arrive as stranded writes. A site that was itself restored from a backup must first be started on empty directories.";

    SITE_KEEPS_KEYS = "site-keeps-keys",
        "A site has keys from before its parent stopped following it. They may be the only copy.",
        "Grant or share their prefixes to the site again, with `quorate ctl site grant` or `site share`. Keys that differ from the parent's arrive there as stranded writes.";

    SITE_TERM_ENDING = "site-term-ending",
        "A grant has not been renewed for half its term or more. At its end the site stops \
         serving the prefix until it reaches the parent again.",
        "Restore the uplink. To give the prefix to the parent now, run `quorate ctl site revoke PREFIX --force` there.";

    SITE_TERM_OVER = "site-term-over",
        "A site refuses requests for a prefix, since it has not renewed the grant within its term.",
        "Restore the uplink, and check the site's clock. The site then resumes by itself, unless \
         the parent has written the prefix meanwhile.";

    SITE_GRANT_LAPSED = "site-grant-lapsed",
        "A site was silent for the term of a grant, so the parent serves the prefix. Once the \
         parent has written there, the site does not resume by itself, and its backlog is \
         stranded.",
        "At the parent, run `quorate ctl site grant PREFIX NAME` to give the prefix back to the \
         site, or `site revoke PREFIX` to keep it.";

    SITE_PREFIX_WITHHELD = "site-prefix-withheld",
        "A site does not serve a prefix, since stranded writes may hold its newest values.",
        "At the parent, review them with `quorate ctl site stranded NAME PREFIX`. Apply them \
         with `site recover NAME PREFIX`, and delete the rest with `site discard NAME PREFIX`.";

    SITE_CACHE_FULL = "site-cache-full",
        "A site has no room for a shared prefix, so its cache is out of date. The last part of the \
         site's quota is kept for its own prefixes. Or a granted prefix is too large to load.",
        "Raise the site's quota with `quorate ctl settings set quota-backend-bytes SIZE` there. \
         Or, at the parent, delete keys of a shared prefix or run `site unshare PREFIX NAME`. For \
         a granted prefix, run `site revoke PREFIX`, delete keys, and grant it again.";

    SITE_BACKLOG_FULL = "site-backlog-full",
        "A site's backlog is near its bound, or at it. At the bound the site refuses puts.",
        "Restore the uplink or make room at the parent. `quorate ctl site add NAME --backlog-bytes BYTES` at the parent raises the bound.";

    SITE_HELD_BACK = "site-held-back",
        "A parent accepts no more of a site's writes: nine tenths of its quota are used, or the site's stranded writes are at their bound.",
        "Delete keys at the site or the parent and run `quorate ctl compact` at the parent, or raise its quota with `quorate ctl settings set quota-backend-bytes SIZE`. Recover or discard stranded writes, or raise their bound with `site add NAME --backlog-bytes BYTES`.";

    WRITES_STRANDED = "writes-stranded",
        "Writes that a site acknowledged were not applied at the parent.",
        "Look at them with `quorate ctl site stranded NAME`. Apply them with `site recover \
         NAME`, adding --regrant if the site serves the prefix again, or delete them with `site \
         discard NAME`.";
}
