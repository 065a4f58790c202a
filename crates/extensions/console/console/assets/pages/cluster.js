// The overview: is it well, how busy, how full? Then a drawing of the cluster, and each of its parts, members and stores.

import { call } from "../api.js";
import { bundleButton } from "../bundle.js";
import { h, patch } from "../dom.js";
import { eventList } from "../events.js";
import { NONE, duration, figure, latency, percent, size, whole } from "../format.js";
import { answers } from "../overview/answers.js";
import { drawing } from "../overview/drawing.js";
import { heldBytes, presentStores, requestsOf } from "../overview/figures.js";
import { parts } from "../overview/parts.js";
import { plots } from "../overview/plots.js";
import { lagOf, members, state } from "../state.js";
import { badge, card, empty, heading, link, live, memberName, note, polled, repeat, roleOf, table } from "../widgets.js";

const REFRESH_MS = 5000;
const STORY_REFRESH_MS = 1000;
const [EVENTS_SHOWN, STORES_SHOWN] = [3, 8];
const MEMBER_COLUMNS = ["Member", "Role", ">Requests/s", ">Lag", ">Fsync p99", ">Round trip", ">CPU", ">Memory", ">Version"];
const STORE_COLUMNS = ["Store", "State", ">Requests/s", ">Regions", ">Leaders", ">Data", ">Free"];

export default (_, signal) => {
    /** The answers that take calls of their own. The page is drawn without those that have not come. */
    const details = {};
    const refreshMs = state.cluster.has_story ? STORY_REFRESH_MS : REFRESH_MS;
    // A story's drawing stands next to its narration.
    const top = () => (state.cluster.has_story ? [drawing, answers] : [answers, drawing]).map((part) => part(details));
    const rest = () => [
        h("div.columns", card("Services", parts(details)), recentEvents(details)),
        card(["Members", link("Manage", "members")], table("Members", MEMBER_COLUMNS, members().map(memberRow))),
        presentStores(details).length > 0 && storesCard(presentStores(details)),
    ];
    const areas = [top, rest].map((render) => live(signal, render));
    const poll = (name, isWanted) =>
        repeat(signal, refreshMs, async () => {
            details[name] = isWanted() ? await call(name).catch((error) => ({ error })) : undefined;
            [top, rest].forEach((render, index) => patch(areas[index], render()));
        });
    poll("events", () => true);
    poll("stores", () => state.cluster.sharding?.stores);
    poll("sites", () => state.cluster.uplinks && state.visitor.is_root);
    return [
        heading("Overview", ["Cluster ", h("code", state.cluster.id)], bundleButton()),
        areas[0],
        polled(signal, refreshMs, plots),
        areas[1],
    ];
};

/** A plan without its reason fits on a line. */
const brief = (event) => (event.kind === "move" ? { ...event, text: event.text.replace(/\): .*/, ").") } : event);

function recentEvents({ events }) {
    const list = events?.events
        ? eventList(events.events.slice(0, EVENTS_SHOWN).map(brief))
        : empty(events?.error.message ?? "Loading…");
    return card(["Recent events", link("All events", "events")], h("div.brief", list));
}

function memberRow(member) {
    const { id, report } = member;
    const name = h("div.chips", { title: `ID ${id}` }, h("strong", memberName(id)), h("small", member.client_urls[0]));
    if (!report) return [name, roleOf(member), h("span.quiet", member.silence)];
    const slowest = Math.max(0, ...report.links.filter((peer) => peer.is_connected).map((peer) => peer.round_trip_ns));
    return [
        name,
        roleOf(member),
        figure(requestsOf(report.load)),
        whole(lagOf(report)),
        latency(report.fsync_p99),
        slowest ? latency(slowest / 1e9) : NONE,
        percent(report.load.cpu_share),
        size(report.load.memory_bytes),
        h("div.chips.end", report.version, h("small", `up ${duration(report.uptime)}`)),
    ];
}

/** Those in trouble come first, since a large cluster's list is cut. */
function storesCard(all) {
    const isWell = (store) => Number(store.is_up && store.disk === "ok" && store.state === "serving");
    const sorted = all.toSorted(
        (one, other) => isWell(one) - isWell(other) || one.name.localeCompare(other.name, "en", { numeric: true }),
    );
    const rows = sorted
        .slice(0, STORES_SHOWN)
        .map((store) => [
            h("div.chips", h("strong", store.name), h("small", store.address)),
            storeState(store),
            figure(store.reads + store.writes),
            whole(store.regions),
            whole(store.leaders),
            size(heldBytes(store.id)),
            size(store.free_bytes),
        ]);
    return card(
        ["Stores", link("All stores", "stores")],
        table("Stores", STORE_COLUMNS, rows),
        all.length > rows.length && note(`And ${all.length - rows.length} more.`),
    );
}

function storeState({ is_up, disk, state: stage }) {
    if (!is_up) return badge("bad", "Down");
    if (disk !== "ok") return badge(disk === "full" ? "bad" : "warn", `Disk ${disk}`);
    return stage === "draining" ? badge("warn", "Draining") : badge("good", "Up");
}
