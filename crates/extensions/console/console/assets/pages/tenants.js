// The quotas of prefixes and the rates of users, with their use.
// The server lists only those that the visitor may see.

import { etcd } from "../api.js";
import { fromText, spell, unspell } from "../bytes.js";
import { h } from "../dom.js";
import { percent, plural, size, whole } from "../format.js";
import { may, nameOf, state } from "../state.js";
import { action, badge, card, empty, field, heading, link, meter, note, polled, staleness, table, textInput } from "../widgets.js";

/**
 * The gateway sends numbers as strings, and leaves out those that are 0.
 * @typedef {{prefix: string, bytes_max?: string, keys_max?: string}} Quota Its prefix is Base64.
 * @typedef {{user: string, requests_per_second?: string, bytes_per_second?: string}} Rate
 * @typedef {{quota: Quota, is_counted?: boolean, keys?: string, live_bytes?: string,
 *     history_bytes?: string, refused?: string}} QuotaUsage
 * @typedef {{rate: Rate, requests?: string, written_bytes?: string, refused?: string}} RateUsage
 * @typedef {(change: object) => Promise<void>} Change Changes a limit, and draws the page again.
 * @typedef {{quotas?: string, rates?: string}} Offsets
 */

const REFRESH_MS = 2000;
const PAGE_ROWS = 25;
/** The share from which the finding `tenant-quota-low` is reported. */
const LOW_SHARE = 0.8;
const LIMIT_MAX = 2n ** 64n - 1n;
/** The units that `ctl` takes, largest first. */
const UNITS = Object.entries({ TiB: 2 ** 40, TB: 1e12, GiB: 2 ** 30, GB: 1e9, MiB: 2 ** 20, MB: 1e6, KiB: 1024, kB: 1000, B: 1 });
const QUOTA_COLUMNS = ["Prefix", "Bytes used", ">Live", ">History", "Keys", ">Refused"];
const RATE_COLUMNS = ["User", ">Requests a second", ">Bytes a second", ">Admitted", ">Written", ">Refused"];

/** @type {(params: Offsets, signal: AbortSignal) => unknown[]} */
export default ({ quotas, rates }, signal) => [
    heading("Tenants", "A quota limits the space of a prefix, and a rate what a user asks of each member."),
    staleness(signal),
    polled(signal, REFRESH_MS, (refresh) => content({ quotas, rates }, refresh)),
];

/** @type {(offsets: Offsets, refresh: () => void) => Promise<unknown[]>} */
async function content(offsets, refresh) {
    /** @type {{quotas?: QuotaUsage[], rates?: RateUsage[]}} */
    const { quotas = [], rates = [] } = await etcd("quorate/tenants/list", { serializable: true });
    /** @type {Change} */
    const change = (request) => etcd("quorate/tenants/change", request).then(refresh);
    return [
        !may("monitoring") && h("p.notice", "These are your own rate, and the quotas of the prefixes that your roles permit."),
        quotaCard(quotas, offsets, change),
        rateCard(rates, offsets, change),
    ];
}

/**
 * One page of a list, and the links to its other pages.
 * @type {<T>(all: T[], kind: keyof Offsets, offsets: Offsets) => [T[], unknown[]]}
 */
function paged(all, kind, offsets) {
    const from = Number(offsets[kind]) || 0;
    const links = [
        from > 0 && link("First page", "tenants", { ...offsets, [kind]: 0 }),
        from + PAGE_ROWS < all.length && link("Next page", "tenants", { ...offsets, [kind]: from + PAGE_ROWS }),
    ];
    return [all.slice(from, from + PAGE_ROWS), links];
}

/** @type {(columns: string[]) => string[]} */
const withActions = (columns) => (state.visitor.is_root ? [...columns, ">Actions"] : columns);

/** @type {(used: number | string | undefined, most?: number | string) => number} */
const share = (used, most) => (most ? Number(used ?? 0) / Number(most) : 0);

/**
 * The bytes that are used and their limit: of the live keys, or with their history if that limit is nearer.
 * @type {(usage: QuotaUsage) => [number, number]}
 */
function usedBytes({ quota, live_bytes, history_bytes }) {
    const [live, history, most] = [live_bytes, history_bytes, quota.bytes_max].map((it) => Number(it ?? 0));
    return most > 0 && live >= history ? [live, most] : [live + history, 2 * most];
}

/** @type {(usage: QuotaUsage) => number} */
const fullness = (usage) => Math.max(share(...usedBytes(usage)), share(usage.keys, usage.quota.keys_max));

/** @type {(usage: QuotaUsage) => boolean} */
const isLow = (usage) => fullness(usage) >= LOW_SHARE;

/** @type {(quotas: QuotaUsage[], offsets: Offsets, change: Change) => Node} */
function quotaCard(quotas, offsets, change) {
    const [shown, links] = paged([...quotas.filter(isLow), ...quotas.filter((it) => !isLow(it))], "quotas", offsets);
    /** @type {(values: Record<string, string>) => Promise<void>} */
    const submit = async (values) => {
        const prefix = btoa(unspell(values.prefix));
        if (quotas.some(({ quota }) => quota.prefix === prefix)) throw new Error("This prefix has a quota already.");
        await change(quotaChange(prefix, values));
    };
    const add = action("Add a quota", { title: "Add a quota", verb: "Add", submit }, () => [
        field("Prefix", textInput("prefix", "", { required: true })),
        quotaFields({}),
    ]);
    const rows = shown.map((usage) => quotaRow(usage, change));
    const ids = shown.map(({ quota }) => quota.prefix);
    return card(
        [plural(quotas.length, "quota"), ...links, state.visitor.is_root && add],
        rows.length ? table("Quotas", withActions(QUOTA_COLUMNS), rows, ids) : empty("None."),
        note("Overwritten and deleted versions count as history until they are compacted. With its history, a prefix may take twice its quota. A full prefix can still be read and deleted."),
    );
}

/** @type {(usage: QuotaUsage, change: Change) => unknown[]} */
function quotaRow(usage, change) {
    const { quota, is_counted, keys = "0", live_bytes = "0", history_bytes = "0", refused = "0" } = usage;
    const name = spell(atob(quota.prefix));
    const remove = { title: `Remove the quota of ${name}`, tone: "danger", submit: () => change({ remove_quota: quota.prefix }) };
    const save = { title: `Change the quota of ${name}`, verb: "Save", submit: (it) => change(quotaChange(quota.prefix, it)) };
    const buttons = [
        action("Change", save, () => quotaFields(quota)),
        action("Remove", remove, () => h("p", "Its keys stay, and may then fill the cluster's whole quota.")),
    ];
    const level = isLow(usage) && badge(fullness(usage) < 1 ? "warn" : "bad", `${percent(fullness(usage))} full`);
    const figures = [gauge(...usedBytes(usage), size), size(live_bytes), size(history_bytes), gauge(keys, quota.keys_max, whole)];
    return [
        h("div.row", h("strong.bytes", name), level),
        ...(is_counted ? figures : [badge("neutral", "Counting"), null, null, null]),
        whole(refused),
        ...(state.visitor.is_root ? [h("div.chips.end", buttons)] : []),
    ];
}

/** @type {(used: number | string, most: number | string | undefined, format: typeof size) => unknown} */
const gauge = (used, most, format) =>
    most ? meter(Math.min(1, share(used, most)), `${format(used)} of ${format(most)}`) : [format(used), h("span.quiet", ", no limit")];

/** @type {(quota: Partial<Quota>) => Node[]} */
const quotaFields = ({ bytes_max, keys_max }) => [
    field("Bytes of live keys", textInput("bytes", exactSize(bytes_max), { placeholder: "such as 2GiB" })),
    field("Keys", textInput("keys", keys_max ?? "", { inputmode: "numeric" })),
    h("p.quiet", "An empty field means no limit. A quota without limits only measures its prefix."),
];

/** @type {(prefix: string, values: Record<string, string>) => {set_quota: Quota}} */
const quotaChange = (prefix, { bytes, keys }) => ({ set_quota: { prefix, bytes_max: parseSize(bytes), keys_max: parseCount(keys) } });

/** @type {(rates: RateUsage[], offsets: Offsets, change: Change) => Node} */
function rateCard(rates, offsets, change) {
    const [shown, links] = paged(rates, "rates", offsets);
    /** @type {(values: Record<string, string>) => Promise<void>} */
    const submit = async (values) => {
        if (rates.some(({ rate }) => rate.user === values.user)) throw new Error("This user has a rate already.");
        await change(rateChange(values.user, values));
    };
    const add = action("Add a rate", { title: "Add a rate", verb: "Add", submit }, () => [
        field("User", textInput("user", "", { required: true })),
        rateFields({}),
    ]);
    const rows = shown.map((usage) => rateRow(usage, change));
    const ids = shown.map(({ rate }) => rate.user);
    return card(
        [plural(rates.length, "rate"), ...links, state.visitor.is_root && add],
        rows.length ? table("Rates", withActions(RATE_COLUMNS), rows, ids) : empty("None."),
        note(`Each member applies a rate by itself. The counts are ${nameOf(state.cluster.serving)}'s, since it started or the rate was set.`),
    );
}

/** @type {(usage: RateUsage, change: Change) => unknown[]} */
function rateRow({ rate, requests = "0", written_bytes = "0", refused = "0" }, change) {
    const { user, requests_per_second, bytes_per_second } = rate;
    const name = spell(fromText(user));
    const remove = { title: `Remove the rate of ${name}`, tone: "danger", submit: () => change({ set_rate: { user } }) };
    const save = { title: `Change the rate of ${name}`, verb: "Save", submit: (it) => change(rateChange(user, it)) };
    const buttons = [
        action("Change", save, () => rateFields(rate)),
        action("Remove", remove, () => h("p", "The user stays, and may then send any number of requests.")),
    ];
    return [
        h("strong.bytes", name),
        requests_per_second ? whole(requests_per_second) : h("span.quiet", "no limit"),
        bytes_per_second ? size(bytes_per_second) : h("span.quiet", "no limit"),
        whole(requests),
        size(written_bytes),
        whole(refused),
        ...(state.visitor.is_root ? [h("div.chips.end", buttons)] : []),
    ];
}

/** @type {(rate: Partial<Rate>) => Node[]} */
const rateFields = ({ requests_per_second, bytes_per_second }) => [
    field("Requests a second", textInput("requests", requests_per_second ?? "", { inputmode: "numeric" })),
    field("Written bytes a second", textInput("bytes", exactSize(bytes_per_second), { placeholder: "such as 1MiB" })),
    h("p.quiet", "An empty field means no limit."),
];

/** @type {(user: string, values: Record<string, string>) => {set_rate: Rate}} */
function rateChange(user, { requests, bytes }) {
    const rate = { user, requests_per_second: parseCount(requests), bytes_per_second: parseSize(bytes) };
    if (rate.requests_per_second === "0" && rate.bytes_per_second === "0") throw new Error("A rate needs at least one limit.");
    return { set_rate: rate };
}

/**
 * A size that is not rounded, so that saving a form leaves it as it was.
 * @type {(bytes?: string) => string}
 */
function exactSize(bytes) {
    if (!bytes) return "";
    const [unit, unitBytes] = UNITS.find(([, each]) => BigInt(bytes) % BigInt(each) === 0n);
    return `${BigInt(bytes) / BigInt(unitBytes)}${unit}`;
}

/** @type {(text: string) => string} */
function parseCount(text) {
    const digits = text.trim();
    if (!/^\d*$/.test(digits) || BigInt(digits) > LIMIT_MAX) throw new Error(`"${text}" is no count such as 5000.`);
    return String(BigInt(digits));
}

/**
 * A lone `K` or `G` is refused as by `ctl`, since it may count in 1,000 or in 1,024.
 * @type {(text: string) => string}
 */
function parseSize(text) {
    const [, digits, fraction = "", unit = "B"] = (text.trim() || "0").match(/^(\d+)(?:\.(\d+))? ?([a-z]+)?$/i) ?? [];
    const [, unitBytes] = UNITS.find(([name]) => name.toLowerCase() === unit.toLowerCase().replace(/i$/, "ib")) ?? [];
    const wrong = new Error(`"${text}" is no size such as 4096, 512MiB or 1.5GB.`);
    if (!digits || !unitBytes) throw wrong;
    const scaled = BigInt(digits + fraction) * BigInt(unitBytes);
    const bytes = scaled / 10n ** BigInt(fraction.length);
    // Less than a byte would become 0, which lifts the limit.
    if (bytes > LIMIT_MAX || (scaled && !bytes)) throw wrong;
    return String(bytes);
}
