// One row for each part that the cluster runs: etcd's keys, regions, sites, a standby, the archive, scheduled backups.

import { h } from "../dom.js";
import { NONE, duration, figure, plural, size, whole } from "../format.js";
import { answering, leader, nameOf, newest, state, total } from "../state.js";
import { troubles } from "../troubles.js";
import { badge, link, table } from "../widgets.js";
import { greatest, tikvRate } from "./figures.js";

/** @typedef {import("./figures.js").Details} Details */
/** @typedef {unknown[] | false} Row */

const PHASES = {
    following: ["good", "Following"],
    loading: ["warn", "Loading the source's data"],
    halted: ["bad", "Halted"],
};

/** A standby that hears its source records that every 10 s. An older lag is not the present one. */
const LAG_LIFE_SECONDS = 15;

/** @type {(details: Details) => Node} */
export function parts(details) {
    const rows = [keys(), regions(details), sites(details), standby(), archive(), backups()].filter(Boolean);
    return table("Services", ["Service", "State", "Activity", "Holds"], rows);
}

/** @type {(text: unknown, detail?: unknown) => unknown[]} */
const cell = (text, detail) => [text, h("small", detail)];

/** @type {(writes: number, reads: number) => unknown[]} */
const rates = (writes, reads) => cell(`${figure(writes + reads)} requests/s`, `${figure(writes)} writes, ${figure(reads)} reads`);

/**
 * The gravest finding whose code matches, which takes the place of a part's own state.
 * @type {(codes: RegExp) => Node | undefined}
 */
function finding(codes) {
    const found = troubles().filter(({ code }) => code && codes.test(code));
    const gravest = found.find(({ tone }) => tone === "bad") ?? found[0];
    return gravest && link(badge(gravest.tone, gravest.code), "alarms");
}

/** @type {() => boolean} */
const standsBy = () => Boolean(state.cluster.standby) && state.cluster.standby.phase !== "serving";

/** @type {() => Row} */
function keys() {
    const {
        alarms: [alarm],
        keys: count,
        revision,
    } = state.cluster;
    const counts = [count !== null && plural(count, "key"), `revision ${whole(revision)}`];
    const working = standsBy() ? badge("neutral", "Read-only") : badge("good", "Serving");
    const condition = !leader() ? badge("bad", "No leader") : alarm ? badge("bad", alarm.kind) : working;
    return [
        cell(h("strong", link("etcd's keys", "keys")), leader() && `${nameOf(leader())} leads term ${newest("term")}`),
        condition,
        rates(total("writes"), total("reads")),
        cell(size(greatest((report) => report.data_bytes)), counts.filter(Boolean).join(", ")),
    ];
}

/** @type {(details: Details) => Row} */
function regions(details) {
    const { sharding } = state.cluster;
    if (!sharding) return false;
    const name = h("strong", link("TiKV's regions", "regions"));
    const { census, stores, obstacle } = sharding;
    if (!census) return [name, badge("warn", "Unknown"), h("p.prose.sentence.quiet", obstacle)];
    const trouble = [
        census.is_placement_unavailable && badge("bad", "No placement"),
        census.unavailable > 0 && badge("bad", `${whole(census.unavailable)} without a quorum`),
        census.degraded > 0 && badge("warn", `${whole(census.degraded)} degraded`),
    ];
    return [
        cell(name, `${plural(census.regions, "region")} on ${plural(stores.length, "store")}`),
        trouble.find(Boolean) ?? badge("good", "Serving"),
        rates(tikvRate(details, "writes"), tikvRate(details, "reads")),
        cell(size(census.bytes), `about ${plural(census.keys, "key")}`),
    ];
}

/** @type {(details: Details) => Row} */
function sites({ sites: answer }) {
    if (!state.cluster.has_sites && !state.cluster.uplinks) return false;
    const { is_site, count, silent, troubled, not_added, listed } = state.cluster.uplinks ?? {};
    const name = h("strong", link("Sites", "sites"));
    const trouble = finding(/^site-|^writes-stranded$/);
    if (count === undefined) return [name, trouble ?? badge("neutral", "Unknown"), ""];
    const linked = `${count - silent - not_added} of ${count} linked${troubled ? `, ${troubled} of them in trouble` : ""}`;
    const head = [
        cell(name, is_site ? `this is the site ${listed[0].name}` : linked),
        trouble ?? (silent ? badge("warn", `${silent} cut off`) : badge("good", "Linked")),
    ];
    if (!answer?.sites)
        return [...head, h("span.quiet", state.visitor.is_root ? answer?.error.message : "The figures need the role root.")];
    /** @type {(field: string) => number} */
    const sum = (field) => (answer.link ? [answer.link] : answer.sites).reduce((before, site) => before + site[field], 0);
    const prefixes = (answer.link?.holdings ?? answer.grants).length;
    const writes = plural(sum("backlog_writes"), "write");
    return [
        ...head,
        // A parent has only what its sites last reported.
        (silent || not_added) && !is_site
            ? cell("Backlog unknown", !not_added && `${writes} when last heard`)
            : cell(`${writes} waiting`, `a backlog of ${size(sum("backlog_bytes"))}`),
        `${whole(prefixes)} ${prefixes === 1 ? "prefix" : "prefixes"}`,
    ];
}

/** @type {() => Row} */
function standby() {
    const trouble = finding(/^standby-/);
    if (!standsBy()) return Boolean(trouble) && [h("strong", "Standby"), trouble, ""];
    const { phase, source_kind, lag_entries, lag_age, compared_age, compared, agreeing, differing } = state.cluster.standby;
    const [tone, text] = PHASES[phase];
    // Before a copy is loaded, the lag does not count what that holds.
    const hasLag = lag_age !== null && phase !== "loading";
    const lag = `${whole(lag_entries)} ${lag_entries === 1 ? "entry" : "entries"} behind`;
    const lagCell =
        lag_age > LAG_LIFE_SECONDS
            ? cell("Lag unknown", `last heard ${duration(lag_age)} ago, ${lag}`)
            : cell(lag, `${duration(lag_age)} ago`);
    const agreement = differing
        ? badge("bad", `Hash differs at ${differing} of ${compared}`)
        : `Hash agrees at ${agreeing} of ${compared}`;
    return [
        cell(h("strong", "Standby"), `of ${source_kind === "etcd" ? "an etcd" : "a Quorate"} cluster`),
        trouble ?? badge(tone, text),
        hasLag ? lagCell : NONE,
        compared_age === null ? h("span.quiet", "Hash not compared yet") : cell(agreement, `${duration(compared_age)} ago`),
    ];
}

/**
 * Each leader archives for its own time, so the newest figures of any member count.
 * @type {() => Row}
 */
function archive() {
    const all = answering().flatMap(({ report }) => report.archive ?? []);
    if (!all.length) return false;
    /** @type {(field: string) => any} */
    const latest = (field) => all.filter((it) => it[field] !== null).sort((one, other) => one[field] - other[field])[0];
    const [ofKeys, ofRegions] = [latest("age"), latest("regions_age")];
    // Only a leader has findings about the archive.
    const isWritten = answering().some(({ id, report }) => id === leader() && report.archive);
    const working = ofKeys ? badge("good", "Archiving") : badge("neutral", standsBy() ? "Idle on a standby" : "Starting");
    return [
        cell(h("strong", "Archive"), "continuous backup"),
        finding(/^archive-/) ?? (isWritten ? working : badge("warn", "Not written")),
        ofKeys
            ? cell(`up to ${duration(ofKeys.age)} ago`, ofRegions && `regions up to ${duration(ofRegions.regions_age)} ago`)
            : NONE,
        ofKeys ? `up to revision ${whole(ofKeys.revision)}` : NONE,
    ];
}

/** @type {() => Row} */
function backups() {
    const [newestAt, trouble] = [greatest((report) => report.backup_seconds), finding(/^backup-/)];
    if (!newestAt && !trouble) return false;
    return [
        cell(h("strong", link("Backups", "maintenance")), "scheduled"),
        trouble ?? badge("good", "Verified"),
        newestAt ? `the newest ${duration(Math.max(0, state.at / 1000 - newestAt))} ago` : "none yet",
        "",
    ];
}
