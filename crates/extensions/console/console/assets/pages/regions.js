// The regions in key order, a page at a time; splitting and moving one by hand.

import { call } from "../api.js";
import { h } from "../dom.js";
import { NONE, figure, plural, size, whole } from "../format.js";
import { storeName, stores } from "../regions/names.js";
import { boundary, keyspaceField, obstacle, placement, typedRegionKey } from "../regions/shared.js";
import { state } from "../state.js";
import { action, badge, card, checkbox, empty, field, form, go, heading, link, meter, note } from "../widgets.js";
import { polled, select, table, textInput, toast } from "../widgets.js";

/** @typedef {{key?: string, keyspace?: string, id?: string, store?: string, health?: string, from?: string}} Filters `from` is a region key. */
/** @typedef {Record<string, any>} Region */

const REFRESH_MS = 3000;
/** How many regions' load is asked for, and how many of them are listed as the hottest. */
const [LOADS_ASKED, HOTTEST_SHOWN] = [1000, 5];
const COLUMNS = ["Region", "Key range", "State", "Replicas", ">Size", ">Keys", ">Load", ">Actions"];
const HEALTH = { healthy: ["good", "Healthy"], degraded: ["warn", "Degraded"], unavailable: ["bad", "No quorum"] };

/** @type {(params: Filters, signal: AbortSignal) => unknown[]} */
export default ({ key, keyspace, id, store, health, from }, signal) => {
    const filters = { key, keyspace, id, store, health, from };
    const subtitle = "Ranges of TiKV's keys, each replicated by a Raft group of its own.";
    if (obstacle(true)) return [heading("Regions", subtitle), obstacle(true)];
    const area = polled(signal, REFRESH_MS, (refresh) => content(filters, refresh));
    return [heading("Regions", subtitle, splitButton()), filterBar(filters), area];
};

/** @type {(filters: Filters) => Node} */
function filterBar({ key, keyspace, id, store, health }) {
    const storeOptions = [["", "Any"], ...stores().map(({ id, name }) => [String(id), name])];
    const healthOptions = [["", "Any"], ...Object.entries(HEALTH).map(([value, [, text]]) => [value, text])];
    return form(
        "filters",
        (values) => go("regions", values),
        keyspaceField(keyspace),
        field("From key", textInput("key", key)),
        field("Region ID", textInput("id", id, { pattern: "[0-9]{1,15}" })),
        field("On store", select(storeOptions, store, { name: "store" })),
        field("State", select(healthOptions, health, { name: "health" })),
        h("button", "Find"),
    );
}

/** @type {(filters: Filters, refresh: () => void) => Promise<unknown[]>} */
async function content(filters, refresh) {
    const { id, store, health, from } = filters;
    if ([id, store].some((text) => text && !/^\d{1,15}$/.test(text))) throw new Error("The ID of a region or store is a number.");
    const start = from ?? typedRegionKey(filters);
    const query = { id: id ? Number(id) : undefined, store: store ? Number(store) : undefined, health, from: start };
    const [{ regions, next }, load] = await Promise.all([call({ regions: query }), placement(`quorate/load?limit=${LOADS_ASKED}`)]);
    const loads = new Map(load.regions.map((region) => [region.id, region.load]));
    // A region that is missing from a full list is cooler than all of those, but may not be idle.
    const unlisted = loads.size < LOADS_ASKED ? "0" : `≤ ${figure(load.regions.at(-1).load)}`;
    const rows = regions.map((region) => row(region, loads.has(region.id) ? figure(loads.get(region.id)) : unlisted, refresh));
    const ids = regions.map((region) => region.id);
    const isAll = Object.values(filters).every((value) => !value);
    const count = state.cluster.sharding.census?.regions ?? regions.length;
    return [
        isAll && load.regions.length > 0 && hottest(load.regions),
        card(
            [
                regions.length < count
                    ? `${whole(regions.length)} of ${plural(count, "region")}`
                    : plural(regions.length, "region"),
                Boolean(from) && link("First page", "regions", { ...filters, from: "" }),
                Boolean(next) && link("Next page", "regions", { ...filters, from: next }),
            ],
            rows.length ? table("Regions", COLUMNS, rows, ids) : empty("No such region."),
            note("★ marks the leader. A degraded region has a replica that is down, damaged or missing. Sizes are estimates."),
        ),
    ];
}

/** @type {(regions: Region[]) => Node} */
function hottest(regions) {
    const rows = regions
        .slice(0, HOTTEST_SHOWN)
        .map(({ id, start_key, end_key, leader, load, reads, writes }) => [
            link(`Region ${id}`, "regions", { id }),
            boundary(start_key),
            boundary(end_key, true),
            leader ? storeName(leader) : NONE,
            meter(load / regions[0].load, figure(load)),
            figure(reads),
            figure(writes),
        ]);
    const columns = ["Region", "From key", "Up to key", "Leader", "Load", ">Reads/s", ">Writes/s"];
    return card("Hottest regions", table("Hottest regions", columns, rows));
}

/** @type {(region: Region, load: string, refresh: () => void) => unknown[]} */
function row(region, load, refresh) {
    const replicas = region.replicas.map(({ store, is_learner }) => {
        const isDown = stores().find(({ id }) => id === store)?.down_seconds !== null;
        const text = `${store === region.leader ? "★ " : ""}${storeName(store)}${isDown ? " down" : is_learner ? " learner" : ""}`;
        return badge(isDown ? "bad" : store === region.leader ? "accent" : "neutral", text);
    });
    const [tone, text] = HEALTH[region.health];
    return [
        h("strong", { title: `version ${region.version}, conf_version ${region.conf_version}` }, String(region.id)),
        region.has_range
            ? [boundary(region.start_key), h("small.chips", "up to", boundary(region.end_key, true))]
            : h("span.quiet", "placement's own"),
        badge(tone, text),
        h("div.chips", replicas),
        size(region.bytes),
        whole(region.keys),
        load,
        h("div.chips.end", leaderButton(region, refresh), moveButton(region, refresh)),
    ];
}

/** @type {() => Node} */
function splitButton() {
    /** @type {(values: {key: string, keyspace: string}) => Promise<void>} */
    const submit = async (values) => {
        await placement("operators", { name: "split-region", keys: [typedRegionKey(values)] });
        go("regions", values);
    };
    return action("Split", { title: "Split a region", submit }, () => [
        h("p", "A region will start at this key. No data moves."),
        keyspaceField(),
        field("Key", textInput("key", "", { required: true })),
    ]);
}

/** @type {(region: Region, refresh: () => void) => Node | false} */
function leaderButton({ id, replicas, leader }, refresh) {
    const others = replicas.filter(({ store, is_learner }) => store !== leader && !is_learner);
    const options = others.map(({ store }) => [store, storeName(store)]);
    /** @type {(values: {store: string}) => Promise<void>} */
    const submit = ({ store }) =>
        placement("operators", { name: "transfer-leader", region_id: id, to_store_id: Number(store) }).then(refresh);
    const content = () => field("New leader", select(options, null, { name: "store" }));
    return others.length > 0 && action("Leader", { title: `Change the leader of region ${id}`, verb: "Transfer", submit }, content);
}

/** @type {(region: Region, refresh: () => void) => Node} */
function moveButton({ id, replicas }, refresh) {
    /** @type {(values: object) => Promise<void>} */
    const submit = async (values) => {
        await placement("operators", { name: "transfer-region", region_id: id, to_store_ids: Object.keys(values).map(Number) });
        toast(`Region ${id} has moved.`);
        refresh();
    };
    return action("Move", { title: `Move region ${id}`, submit }, () => [
        h("p", "It gets a replica on each of these stores, and on no other. The Plans page shows the progress, and cancels it."),
        h("p", "A move that would leave it with fewer replicas or zones is refused."),
        stores().map((store) => checkbox(store.name, { name: store.id, checked: replicas.some((it) => it.store === store.id) })),
    ]);
}
