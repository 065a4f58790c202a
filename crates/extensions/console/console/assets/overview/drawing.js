// The drawing of the cluster: the members with their links, and beside them the sites and the stores' regions.
//
// Only the wires are SVG. The rest is ordinary text, which keeps its size on a phone.

import { h } from "../dom.js";
import { duration, latency, plural, whole } from "../format.js";
import { colorOf, lagOf, lastReports, leader, linkBetween, members, roleNameOf, state } from "../state.js";
import { address, card, link } from "../widgets.js";
import { presentStores } from "./figures.js";

/** @typedef {import("./figures.js").Details} Details */
/** @typedef {{member: Record<string, any>, x: number, y: number}} Placed */

const UPLINK_LABELS = { troubled: "in trouble", "not-added": "refused" };
const STORES_DRAWN = 5;
/** A store with more replicas has a tile for several. */
const TILES_MAX = 24;
/** The scheduler relieves a store from this multiple of the mean load, and from so many requests a second. */
const HOT = { ratio: 1.2, load: 100 };
/** With more members, the captions are narrow. */
const CROWD = 4;
/** With more members, labels of round trips would hide each other. */
const MEMBERS_WITH_TRIPS_MAX = 3;

/** @type {(details: Details) => Node} */
export function drawing(details) {
    const sides = [uplinks(details), stores(details)].filter(Boolean);
    return card(
        ["Cluster", state.error ? h("span.quiet", "Out of date") : link("Network", "network")],
        h("div.drawing", { class: state.error && "stale" }, ring(), sides.length > 0 && h("div.sides", sides)),
    );
}

/** @type {() => Node} */
function ring() {
    const placed = places();
    const pairs = placed.flatMap((one, index) => placed.slice(index + 1).map((other) => wire(one, other)));
    return h(
        placed.length > CROWD ? "div.ring.crowded" : "div.ring",
        { role: "group", "aria-label": "Members and their links", style: `--members: ${placed.length}` },
        h(
            "div.stage",
            h(
                "svg",
                { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" },
                pairs.map(({ path }) => path),
            ),
            placed.map(node),
            pairs.map(({ label }) => label),
        ),
    );
}

/**
 * The corners of a polygon, stretched to a square of 100. A member keeps its place whatever its role.
 * @type {() => Placed[]}
 */
function places() {
    const count = members().length;
    const angles = members().map((_, index) => (2 * Math.PI * (index - (count % 2 ? 0 : 0.5))) / count);
    /** @type {(values: number[]) => number[]} */
    const stretched = (values) => {
        const least = Math.min(...values);
        const span = Math.max(...values) - least;
        return values.map((value) => (span < 0.01 ? 50 : Math.round((100 * (value - least)) / span)));
    };
    const xs = stretched(angles.map(Math.sin));
    const ys = stretched(angles.map((angle) => -Math.cos(angle)));
    return members().map((member, index) => ({ member, x: xs[index], y: ys[index] }));
}

/** @type {(placed: Placed) => Node} */
function node({ member, x, y }) {
    const { id, name, report } = member;
    const role = roleNameOf(member);
    const leads = role === "Leader";
    const progress = leads ? `commit ${whole(report.commit)}` : lagText(member);
    const classes = [leads && "leads", !report && "silent", member.is_learner && "learner", y < 50 && "high"];
    return h(
        "a.node",
        {
            "data-id": id,
            href: address("groups"),
            class: classes.filter(Boolean).join(" "),
            style: `${colorOf(id)}; --x: ${x}%; left: ${x}%; top: ${y}%`,
        },
        h("span.caption", h("strong", { title: name }, name), " ", h("span.role", role), h("small", progress)),
        h("span.disc", { "aria-hidden": !report && "true" }, report ? [h("small", "term"), report.term] : "?"),
    );
}

/**
 * A member that has fallen silent may still get entries, so its last report gives only a bound.
 * @type {(member: Record<string, any>) => string}
 */
function lagText({ id, report }) {
    if (report) return `${whole(lagOf(report))} behind`;
    return lastReports.has(id) ? `up to ${whole(lagOf(lastReports.get(id)))} behind` : "lag unknown";
}

/** @type {(one: Placed, other: Placed) => {path: Node, label: Node | false}} */
function wire(one, other) {
    const { condition, roundTrip } = linkBetween(one.member, other.member);
    const isCut = condition === "cut" || condition === "silent";
    const replicates = condition === "up" && [one.member.id, other.member.id].includes(leader());
    const hasTrip = condition === "up" && roundTrip > 0 && members().length <= MEMBERS_WITH_TRIPS_MAX;
    // The diagonals of an even polygon share their middle.
    const share = members().length % 2 ? 0.5 : 0.38;
    const style = `left: ${one.x + share * (other.x - one.x)}%; top: ${one.y + share * (other.y - one.y)}%`;
    const name = `${one.member.name} to ${other.member.name}: ${isCut ? condition : latency(roundTrip)}`;
    const text = hasTrip ? latency(Number(roundTrip.toPrecision(2))) : members().length > MEMBERS_WITH_TRIPS_MAX ? "×" : condition;
    const kind = isCut ? "cut" : replicates ? "replicates" : condition;
    // In a crowd, a silent member's own mark stands for those of its links.
    const isMarked = isCut && (members().length <= CROWD || Boolean(one.member.report && other.member.report));
    return {
        path: h("path.wire", { class: kind, d: `M${one.x} ${one.y}L${other.x} ${other.y}` }),
        label: (isMarked || hasTrip) && h("span.tag", { class: isCut && "bad", style, role: "img", "aria-label": name }, text),
    };
}

/** @type {(details: Details) => Node | false} */
function uplinks({ sites }) {
    const { is_site, count, listed } = state.cluster.uplinks ?? {};
    if (!count) return false;
    const rows = listed.map(({ name, silent_seconds, is_silent, condition }) => {
        const silence = silent_seconds === null ? "never heard" : `silent for ${duration(silent_seconds)}`;
        const waiting = (sites?.link ?? sites?.sites?.find((site) => site.name === name))?.backlog_writes;
        const isDown = is_silent || condition === "not-added";
        const label = is_silent ? silence : (UPLINK_LABELS[condition] ?? "linked");
        // A parent has only what a site last reported.
        const backlog = isDown && !is_site ? "backlog unknown" : waiting !== undefined && `${plural(waiting, "write")} waiting`;
        return h(
            "li.uplink",
            { class: isDown && "cut" },
            h("span.cable", h("span.tag", { class: (isDown || condition === "troubled") && "bad" }, label)),
            " ",
            h("a.site", { href: address("sites") }, h("strong", is_site ? "Parent" : name), " ", h("small", backlog)),
        );
    });
    return h("div", h("ul", { "aria-label": "Uplinks" }, rows), more(count - listed.length, "site"));
}

/** @type {(details: Details) => Node | false} */
function stores(details) {
    const all = presentStores(details).toSorted((one, other) => one.name.localeCompare(other.name, "en", { numeric: true }));
    if (!all.length) return false;
    const byUrgency = all.toSorted((one, other) => one.is_up - other.is_up || other.load - one.load);
    const drawn = all.filter((store) => byUrgency.indexOf(store) < STORES_DRAWN);
    const mean = details.stores.mean_load;
    const top = Math.max(2 * mean, HOT.load, ...drawn.map(({ load }) => load));
    const perTile = Math.ceil(Math.max(1, ...drawn.map(({ regions }) => regions)) / TILES_MAX);
    const rows = drawn.map(({ name, is_up, regions, leaders, load }) => {
        const tiles = Array.from({ length: Math.ceil(regions / perTile) }, (_, at) => h(at * perTile < leaders ? "i.led" : "i"));
        const tone = !is_up ? "bad" : load >= HOT.load && load > HOT.ratio * mean ? "warn" : "accent";
        const style = `--share: ${(100 * load) / top}%; --mean: ${(100 * mean) / top}%`;
        return h(
            `li.store.${tone}`,
            h("strong", name),
            h("span.tiles", { role: "img", "aria-label": `leads ${whole(leaders)} of its ${plural(regions, "region")}` }, tiles),
            h("span.bar", { class: mean > 0 && "with-mean", style }),
            h("span.ratio", !is_up ? "down" : mean > 0 ? `${(load / mean).toFixed(2)} × mean` : "idle"),
        );
    });
    const tile = perTile > 1 ? `${whole(perTile)} regions` : "a region";
    return h(
        "div",
        h("ul", { "aria-label": "Regions by store" }, rows),
        h("small", `A tile is ${tile}, filled where the store leads. The bar is its load.`),
        more(all.length - drawn.length, "store"),
    );
}

/** @type {(count: number, noun: string) => Node | false} */
const more = (count, noun) => count > 0 && h("small", `And ${plural(count, `more ${noun}`)}.`);
