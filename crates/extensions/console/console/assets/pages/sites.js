// The sites of a parent, who owns what, and each one's backlog; at a site, its own link.

import { call } from "../api.js";
import { h } from "../dom.js";
import { duration, size, whole } from "../format.js";
import { state } from "../state.js";
import { badge, card, empty, heading, note, polled, prose, rootOnly, table, warning } from "../widgets.js";

/**
 * @typedef {{name: string, silent_seconds: number | null, backlog_writes: number, backlog_bytes: number}} Linked
 * @typedef {Linked & {stranded_writes: number, caches: string[]}} SiteRow
 * @typedef {{prefix: string, site: string, epoch: string, term_seconds: number, state: string}} GrantRow
 * @typedef {{prefix: string, is_owned: boolean, is_moving: boolean}} HoldingRow
 * @typedef {Linked & {refusal: string, backlog_bytes_max: number, holdings: HoldingRow[]}} OwnLink
 */

/** @type {(silentSeconds: number | null) => boolean} */
const isHeard = (silentSeconds) => silentSeconds !== null && silentSeconds < state.cluster.uplinks?.silent_from_seconds;

/**
 * @param {unknown} _
 * @param {AbortSignal} signal
 * @returns {unknown[]}
 */
export default (_, signal) => [
    heading("Sites", "Clusters that own prefixes of a parent, and keep working when they are cut off."),
    state.visitor.is_root ? polled(signal, 1000, render) : rootOnly(),
];

/** @returns {Promise<unknown>} */
async function render() {
    /** @type {{sites: SiteRow[], grants: GrantRow[], link: OwnLink | null}} */
    const { sites, grants, link } = await call("sites");
    if (link) return ownLink(link);
    if (!sites.length) return empty(prose("This cluster has no sites. Add one with `quorate ctl site add`."));
    const siteRows = sites.map((site) => [
        site.name,
        contact(site.silent_seconds),
        ...[whole(site.backlog_writes), size(site.backlog_bytes)].map((told) =>
            isHeard(site.silent_seconds) ? told : ["unknown", h("small", `${told} when last heard`)],
        ),
        site.stranded_writes ? badge("bad", whole(site.stranded_writes)) : "0",
        site.caches.join(" "),
    ]);
    const grantRows = grants.map((grant) => [
        h("code", grant.prefix),
        grant.site,
        badge(grant.state === "active" ? "good" : "warn", grant.state),
        grant.epoch,
        grant.term_seconds ? duration(grant.term_seconds) : "none",
    ]);
    return [
        card(
            "Sites",
            table("Sites", ["Site", "Uplink", ">Backlog", ">Backlog size", ">Stranded", "Caches"], siteRows),
            note("A backlog is what the site last reported. The console of a site that is cut off shows its present one."),
        ),
        card(
            "Owners",
            table("Owners", ["Prefix", "Site", "State", ">Epoch", ">Term"], grantRows),
            note("The parent owns every other key."),
        ),
    ];
}

/**
 * @param {number | null} silentSeconds
 * @returns {unknown}
 */
function contact(silentSeconds) {
    if (silentSeconds === null) return badge("warn", "never heard");
    return isHeard(silentSeconds) ? badge("good", "up") : badge("bad", `silent for ${duration(silentSeconds)}`);
}

/**
 * @param {OwnLink} link
 * @returns {unknown[]}
 */
function ownLink(link) {
    const fill = `${size(link.backlog_bytes)} of ${size(link.backlog_bytes_max)}`;
    const own = [link.name, contact(link.silent_seconds), whole(link.backlog_writes), fill];
    const held = link.holdings.map((it) => [
        h("code", it.prefix),
        it.is_owned ? "owned" : "cached",
        it.is_moving ? badge("warn", "moving") : badge("good", "loaded"),
    ]);
    return [
        link.refusal ? warning(prose(link.refusal)) : null,
        card("This site", table("This site", ["Site", "Uplink", ">Backlog", ">Backlog size"], [own])),
        card("Prefixes", table("Prefixes", ["Prefix", "Role", "State"], held)),
    ];
}
