// The sites of a parent with their health and backlog, and who owns what; at a site, its own link.

import { call } from "../api.js";
import { h } from "../dom.js";
import { duration, size, whole } from "../format.js";
import { state } from "../state.js";
import { badge, card, empty, heading, note, polled, prose, rootOnly, stat, table, warning } from "../widgets.js";

/**
 * @typedef {{name: string, silent_seconds: number | null, backlog_writes: number, backlog_bytes: number}} Linked
 * @typedef {{code: string, severity: string, what: string}} Finding
 * @typedef {{age_seconds: number, findings: Finding[], omitted: number}} Report
 * @typedef {{condition: string, findings: Finding[], report: Report | null}} Health
 * @typedef {Linked & Health & {stranded_writes: number, caches: string[]}} SiteRow
 * @typedef {{prefix: string, site: string, epoch: string, term_seconds: number, state: string}} GrantRow
 * @typedef {{prefix: string, is_owned: boolean, is_moving: boolean, is_contested: boolean, is_withheld: boolean}} HoldingRow
 * @typedef {Linked & {refusal: string, backlog_bytes_max: number, holdings: HoldingRow[]}} OwnLink
 */

/** Each condition's tone and text, in the order in which the sites are listed. */
const CONDITIONS = {
    "not-added": ["bad", "Not added"],
    silent: ["bad", "Silent"],
    troubled: ["warn", "In trouble"],
    unknown: ["neutral", "Unknown"],
    healthy: ["good", "Healthy"],
};

/** @type {(silentSeconds: number | null) => boolean} */
const isHeard = (silentSeconds) => silentSeconds !== null && silentSeconds < state.cluster.uplinks?.silent_from_seconds;

/**
 * The page shows a silence sooner than the parent's findings do.
 * @type {(site: SiteRow) => string}
 */
const conditionOf = (site) => (site.condition === "not-added" || isHeard(site.silent_seconds) ? site.condition : "silent");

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
    const groups = Object.keys(CONDITIONS).map((condition) => sites.filter((site) => conditionOf(site) === condition));
    const counts = Object.values(CONDITIONS).map(([, text], at) => stat(text, whole(groups[at].length)));
    const listed = groups.flat();
    const columns = ["Site", "Health", "Uplink", ">Backlog", ">Backlog size", ">Stranded", "Caches", "Findings"];
    const names = listed.map(({ name }) => name);
    const grantRows = grants.map((grant) => [
        h("code", grant.prefix),
        grant.site,
        badge(grant.state === "active" ? "good" : "warn", grant.state),
        grant.epoch,
        grant.term_seconds ? duration(grant.term_seconds) : "none",
    ]);
    return [
        h("dl.stats", counts),
        card(
            "Sites",
            table("Sites", columns, listed.map(siteRow), names),
            note("Backlogs and a site's own findings are those of its last contact. Its console shows the present ones."),
        ),
        card(
            "Owners",
            table("Owners", ["Prefix", "Site", "State", ">Epoch", ">Term"], grantRows),
            note("The parent owns every other key."),
        ),
    ];
}

/** @type {(site: SiteRow) => unknown[]} */
function siteRow(site) {
    const condition = conditionOf(site);
    const isKnown = !["silent", "not-added"].includes(condition);
    const backlog = [whole(site.backlog_writes), size(site.backlog_bytes)].map((told) =>
        isKnown ? told : ["unknown", site.silent_seconds !== null && h("small", `${told} when last heard`)],
    );
    return [
        site.name,
        badge(...CONDITIONS[condition]),
        condition === "not-added" ? badge("bad", "refused") : contact(site.silent_seconds),
        ...backlog,
        site.stranded_writes ? badge("bad", whole(site.stranded_writes)) : "0",
        site.caches.join(" "),
        findingsOf(site, isKnown),
    ];
}

/**
 * A site's text is never prose, which would let it show commands.
 * @type {(site: SiteRow, isKnown: boolean) => unknown[]}
 */
function findingsOf({ findings, report }, isKnown) {
    /** @type {(finding: Finding, text: unknown) => Node} */
    const line = ({ code, severity }, text) => h("small.prose", badge(severity === "critical" ? "bad" : "warn", code), " ", text);
    // Both sides report some troubles, which are shown once.
    const own = report?.findings.filter(({ code }) => findings.every((it) => it.code !== code));
    return [
        findings.map((it) => line(it, prose(it.what))),
        own?.map((it) => line(it, `Reported ${duration(report.age_seconds)} ago, by ${it.what}`)),
        report?.omitted > 0 && h("small", `And ${whole(report.omitted)} more.`),
        !report && isKnown && h("small", "The site's own findings are not reported."),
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

/** @type {(held: HoldingRow) => Node} */
function holdingState({ is_contested, is_withheld, is_moving }) {
    if (is_contested || is_withheld) return badge("bad", is_contested ? "contested" : "withheld");
    return is_moving ? badge("warn", "moving") : badge("good", "loaded");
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
        holdingState(it),
    ]);
    return [
        link.refusal ? warning(prose(link.refusal)) : null,
        card("This site", table("This site", ["Site", "Uplink", ">Backlog", ">Backlog size"], [own])),
        card("Prefixes", table("Prefixes", ["Prefix", "Role", "State"], held)),
    ];
}
