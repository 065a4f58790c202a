// The stores, their share of regions and load, and draining one.

import { call } from "../api.js";
import { h } from "../dom.js";
import { duration, figure, plural, size, whole } from "../format.js";
import { heldBytes } from "../overview/figures.js";
import { stores, readable } from "../regions/names.js";
import { obstacle, placement } from "../regions/shared.js";
import { state } from "../state.js";
import { action, badge, card, confirmation, heading, link, meter, note, polled, prose } from "../widgets.js";
import { requireConfirmed, stat, table } from "../widgets.js";

/** @typedef {Record<string, any>} StoreLoad A store in placement's answer about load. */

const REFRESH_MS = 2000;
const COLUMNS = ["Store", "State", ">Regions", ">Leaders", "Load", ">Reads/s", ">Writes/s", ">Data", ">Free"];

/** @type {(params: object, signal: AbortSignal) => unknown[]} */
export default (_, signal) => [
    heading("Stores", "Each store holds replicas of regions, and serves those that it leads."),
    obstacle(false) || polled(signal, REFRESH_MS, content),
];

/** @type {(refresh: () => void) => Promise<unknown[]>} */
async function content(refresh) {
    const load = await call("stores");
    load.stores.sort((one, other) => one.name.localeCompare(other.name, "en", { numeric: true }));
    const { is_root } = state.visitor;
    const busiest = Math.max(1, ...load.stores.map((store) => store.load));
    const rows = load.stores.map(async (store) => {
        const drain =
            is_root && store.state === "draining" && (await placement(`quorate/stores/${store.id}/drain`).catch(() => null));
        return [...cells(store, busiest, drain?.obstacle), ...(is_root ? [drainButton(store, refresh)] : [])];
    });
    const ids = load.stores.map(({ id }) => id);
    return [
        summary(load),
        card(
            "Stores",
            table("Stores", is_root ? [...COLUMNS, ">Action"] : COLUMNS, await Promise.all(rows), ids),
            note(
                "Load is requests per second, plus one for every 4 KiB, of the regions that a store leads. The scheduler evens it out. ",
                "Data is the estimated size of its regions. Table files are compressed, and lack the newest writes, which are in the log.",
            ),
        ),
    ];
}

/** @type {(load: {stores: StoreLoad[], imbalance: number, mean_load: number}) => Node} */
function summary({ stores: all, imbalance, mean_load }) {
    const census = state.cluster.sharding.census ?? {};
    const present = all.filter((store) => store.state !== "retired");
    const draining = present.filter((store) => store.state === "draining").length;
    const troubled = [
        census.unavailable > 0 && `${whole(census.unavailable)} without a quorum`,
        census.degraded > 0 && `${whole(census.degraded)} degraded`,
    ];
    return h(
        "dl.stats",
        stat(
            "Stores up",
            `${present.filter((store) => store.is_up).length} of ${present.length}`,
            `${draining || "none"} draining`,
        ),
        stat("Regions", whole(census.regions), troubled.filter(Boolean).join(", ") || "all healthy"),
        stat("Data", size(census.bytes), `about ${plural(census.keys ?? 0, "key")}, without replicas`),
        stat("Busiest store", `${imbalance.toFixed(2)} ×`, `the mean load of ${figure(mean_load)}`),
    );
}

/** @type {(store: StoreLoad, busiest: number, drainObstacle?: string) => unknown[]} */
function cells(store, busiest, drainObstacle) {
    const labels = Object.entries(store.labels).map(([key, value]) => `${key}=${value}`);
    const downSeconds = stores().find(({ id }) => id === store.id)?.down_seconds;
    const isRetired = store.state === "retired";
    const conditions = [
        !isRetired && (store.is_up ? badge("good", "Up") : badge("bad", "Down")),
        store.state === "draining" && badge("warn", "Draining"),
        isRetired && badge("neutral", "Retired"),
        store.disk !== "ok" && badge(store.disk === "full" ? "bad" : "warn", `Disk ${store.disk}`),
    ];
    return [
        [h("strong", store.name), h("small", `store ${store.id} · ${store.address}`), h("small", labels.join(", "))],
        [
            h("div.row", conditions),
            !store.is_up && downSeconds > 0 && h("small", `for ${duration(downSeconds)}`),
            drainObstacle && h("small.prose", prose(readable(drainObstacle))),
        ],
        link(whole(store.regions), "regions", { store: store.id }),
        whole(store.leaders),
        meter(store.load / busiest, figure(store.load)),
        figure(store.reads),
        figure(store.writes),
        [size(heldBytes(store.id)), store.is_up && h("small", `${size(store.used_bytes)} in table files`)],
        store.is_up ? size(store.free_bytes) : ["unknown", store.free_bytes > 0 && h("small", `${size(store.free_bytes)} when last heard`)],
    ];
}

/** @type {(store: StoreLoad, refresh: () => void) => Node | false} */
function drainButton({ id, name, state: stage, regions }, refresh) {
    /** @type {(route: string) => () => Promise<void>} */
    const post = (route) => () => placement(`quorate/stores/${id}/${route}`, {}).then(refresh);
    if (stage === "draining") {
        const text = "The store takes replicas again. Those that have moved come back as the scheduler balances.";
        return action("Stop draining", { title: `Stop draining ${name}`, submit: post("undrain") }, () => h("p", text));
    }
    const text = `Its replicas of ${plural(regions, "region")} move to the other stores while clients are served. Once it is empty it is retired for good.`;
    /** @type {(values: {confirmed: string}) => Promise<void>} */
    const submit = async (values) => {
        requireConfirmed(name, values);
        await post("drain")();
    };
    return (
        stage === "serving" &&
        action("Drain", { title: `Drain ${name}`, tone: "danger", submit }, () => [h("p", text), confirmation(name)])
    );
}
