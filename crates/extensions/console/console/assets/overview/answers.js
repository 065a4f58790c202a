// The overview's three answers: is it well, how busy, how full?

import { h } from "../dom.js";
import { figure, latency, percent, plural, size } from "../format.js";
import { stores } from "../regions/names.js";
import { answering, members, state, total } from "../state.js";
import { troubles } from "../troubles.js";
import { link, meter } from "../widgets.js";
import { greatest, presentStores, tikvRate } from "./figures.js";

/** @typedef {import("./figures.js").Details} Details */

/** The share of the quota from which it is shown as a warning. */
const QUOTA_WARNED = 0.8;
const TROUBLES_NAMED = 2;

/** @type {(details: Details) => Node} */
export const answers = (details) => h("div.answers", health(), load(details), capacity(details));

/** @type {(title: string, more: Node, value: unknown, ...lines: unknown[]) => Node} */
function answer(title, more, value, ...lines) {
    return h(
        "section.card.answer",
        { "aria-label": title },
        h("div.row", h("h2.grow", title), more),
        value,
        lines.filter(Boolean).map((line) => h("p.quiet", line)),
    );
}

/** @type {() => Node} */
function health() {
    const found = troubles().toSorted((one, other) => Number(other.tone === "bad") - Number(one.tone === "bad"));
    const tone = state.error ? "warn" : (found[0]?.tone ?? "good");
    const verdict = state.error ? "Unknown" : { good: "Healthy", warn: "Needs attention", bad: "Critical" }[tone];
    const up = stores().filter((store) => store.down_seconds === null).length;
    const counts = [
        `${answering().length} of ${plural(members().length, "member")}`,
        stores().length > 0 && `${up} of ${plural(stores().length, "store")}`,
    ];
    const titles = [...new Set(found.map(({ title }) => title))];
    const more = titles.length > TROUBLES_NAMED ? `, and ${titles.length - TROUBLES_NAMED} more` : "";
    return answer(
        "Health",
        link(found.length ? "What to do" : "Checks", "alarms"),
        h(`p.value.verdict.${tone}`, verdict),
        `${counts.filter(Boolean).join(" and ")} up`,
        found.length ? titles.slice(0, TROUBLES_NAMED).join(", ") + more : margin(),
    );
}

/** @type {() => string} */
function margin() {
    const voters = members().filter((member) => !member.is_learner).length;
    const spare = voters - (state.cluster.quorum ?? Math.floor(voters / 2) + 1);
    return spare > 0 ? `The members keep a quorum if ${spare} ${spare === 1 ? "fails" : "fail"}` : "The quorum needs every voter";
}

/** @type {(details: Details) => Node} */
function load(details) {
    const [writes, reads] = ["writes", "reads"].map((kind) => total(kind) + tikvRate(details, kind));
    const slowest = greatest(({ load }) => Math.max(load.write_p99 ?? 0, load.read_p99 ?? 0, load.tikv_p99 ?? 0));
    return answer(
        "Load",
        link("Who loads it", "workload"),
        h("p.value", figure(writes + reads), h("span.unit", " requests/s")),
        `${figure(writes)} writes and ${figure(reads)} reads`,
        slowest > 0 && `99 % within ${latency(slowest)}`,
    );
}

/** @type {(details: Details) => Node} */
function capacity(details) {
    const keys = greatest((report) => report.data_bytes) ?? 0;
    const share = greatest((report) => (report.quota_bytes ? report.data_bytes / report.quota_bytes : null));
    const quota = greatest((report) => report.quota_bytes);
    const free = [
        ...answering().map(({ name, report }) => ({ name, bytes: report.disk_spare_bytes })),
        ...presentStores(details).map(({ name, is_up, free_bytes }) => ({ name, bytes: is_up && free_bytes })),
    ];
    const [tightest] = free.filter(({ bytes }) => typeof bytes === "number").sort((one, other) => one.bytes - other.bytes);
    const tone = share >= 1 ? "bad" : share >= QUOTA_WARNED ? "warn" : "accent";
    return answer(
        "Capacity",
        link("What fills it", "space"),
        h("p.value", size(keys + (state.cluster.sharding?.census?.bytes ?? 0)), h("span.unit", " of data")),
        share === undefined
            ? "No quota"
            : h(`span.${tone}`, meter(Math.min(1, share), `${percent(share)} of etcd's quota of ${size(quota)}`)),
        tightest && `${size(tightest.bytes)} left on the fullest disk, at ${tightest.name}`,
    );
}
