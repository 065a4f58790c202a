// What the scheduler proposes, does and has done, and its settings.

import { h } from "../dom.js";
import { clock, whole } from "../format.js";
import { readable } from "../regions/names.js";
import { boundary, obstacle, placement } from "../regions/shared.js";
import { action, badge, card, empty, field, heading, link, polled, select, stat, table, textInput } from "../widgets.js";

/** @typedef {Record<string, any>} Plan */
/** @typedef {{mode: string, plans_per_minute: number, moves: number}} Scheduler */

const REFRESH_MS = 1000;
const MODES = {
    auto: ["Automatic", "plans run by themselves"],
    ask: ["Ask first", "plans wait for approval"],
    paused: ["Paused", "no plans are made"],
};
const KINDS = { split: "Split", merge: "Merge", move: "Move", "transfer-leader": "Transfer the leader of" };
const STATES = {
    proposed: ["warn", "Awaits approval"],
    running: ["accent", "Running"],
    "rolling-back": ["warn", "Rolling back"],
    done: ["good", "Done"],
    "rolled-back": ["neutral", "Rolled back"],
    cancelled: ["neutral", "Cancelled"],
    failed: ["bad", "Failed"],
};

/** @type {(plan: Plan) => boolean} */
const isOpen = ({ state }) => ["proposed", "running", "rolling-back"].includes(state);

/** @type {(params: object, signal: AbortSignal) => unknown[]} */
export default (_, signal) => [
    heading("Plans", "Each split, merge and move, with its reason and its expected effect."),
    obstacle(true) || polled(signal, REFRESH_MS, content),
];

/** @type {(refresh: () => void) => Promise<unknown[]>} */
async function content(refresh) {
    const { scheduler, plans } = await placement("quorate/plans");
    const [open, ended] = [plans.filter(isOpen), plans.filter((plan) => !isOpen(plan))];
    /** @type {(state: string) => string} */
    const count = (state) => whole(open.filter((plan) => plan.state === state).length);
    /** @type {(title: string, last: string, plans: Plan[], cell: (plan: Plan) => unknown) => Node} */
    const list = (title, last, plans, cell) => {
        if (!plans.length) return empty("None.");
        const rows = plans.map((plan) => [...cells(plan), cell(plan)]);
        const ids = plans.map(({ id }) => id);
        return table(title, ["Plan", "State", "Why", "Steps", last], rows, ids);
    };
    const pace = scheduler.plans_per_minute
        ? `${whole(scheduler.plans_per_minute)} plans a minute at most`
        : "no limit of plans a minute";
    return [
        h(
            "dl.stats",
            stat("Scheduler", ...MODES[scheduler.mode]),
            stat("Awaiting approval", count("proposed"), "nothing has moved for them yet"),
            stat("Running", count("running"), `${count("rolling-back")} rolling back`),
            stat("Moves at a time", whole(scheduler.moves), pace),
        ),
        card(
            ["Open plans", settingsButton(scheduler, refresh)],
            list("Open plans", ">Actions", open, (plan) => h("div.chips.end", buttons(plan, refresh))),
        ),
        card(
            "Ended plans",
            list("Ended plans", ">Made at", ended, ({ created }) => clock(created * 1000)),
        ),
    ];
}

/**
 * A split names region keys in hexadecimal, and the other steps name stores by id.
 * @type {(text: string) => unknown}
 */
function step(text) {
    const keys = text.match(/^split at ([0-9A-F ]+)$/)?.[1].split(" ");
    return keys ? ["Split at", keys.map((key) => boundary(key))] : sentence(text);
}

/**
 * A store's name keeps its case at the start of a sentence.
 * @type {(text: string | null) => string}
 */
const sentence = (text) => readable((text ?? "").replace(/^(?!stores? \d)./, (first) => first.toUpperCase()));

/** @type {(plan: Plan) => Node} */
const steps = (plan) =>
    h(
        "ol.steps",
        plan.steps.map((text, index) => h("li", { class: index < plan.step && "done" }, step(text))),
    );

/** @type {(plan: Plan) => unknown[]} */
function cells(plan) {
    const [tone, text] = STATES[plan.state] ?? ["neutral", plan.state];
    return [
        [
            link(`${KINDS[plan.kind] ?? plan.kind} region ${plan.region}`, "regions", { id: plan.region }),
            h("small.chips", "from", boundary(plan.start_key)),
            h("small", `plan ${plan.id} · ${plan.cause}`),
        ],
        badge(tone, text),
        [h("p.prose", sentence(plan.reason)), [plan.effect, plan.note].map((text) => h("small.prose", sentence(text)))],
        steps(plan),
    ];
}

/** @type {(plan: Plan, refresh: () => void) => unknown[]} */
function buttons(plan, refresh) {
    /** @type {(route: string) => () => Promise<void>} */
    const post = (route) => () => placement(`quorate/plans/${plan.id}/${route}`, {}).then(refresh);
    const about = () => [h("p", `${sentence(plan.reason)}.`), steps(plan), h("p.quiet", sentence(plan.effect))];
    const cancel = {
        title: `Cancel plan ${plan.id}`,
        verb: "Cancel the plan",
        dismiss: "Keep it",
        tone: "danger",
        submit: post("cancel"),
    };
    return [
        plan.state === "proposed" && action("Approve", { title: `Approve plan ${plan.id}`, submit: post("approve") }, about),
        plan.state !== "rolling-back" && action("Cancel", cancel, () => [about(), h("p", "If it has begun, it is rolled back.")]),
    ];
}

/** @type {(scheduler: Scheduler, refresh: () => void) => Node} */
function settingsButton({ mode, plans_per_minute, moves }, refresh) {
    /** @type {(values: Record<string, string>) => Promise<void>} */
    const submit = ({ mode, pace, moves }) =>
        placement("quorate/scheduler", { mode, plans_per_minute: Number(pace), moves: Number(moves) }).then(refresh);
    const modes = Object.entries(MODES).map(([value, words]) => [value, words.join(": ")]);
    return action("Set the scheduler", { title: "Set the scheduler", verb: "Save", submit }, () => [
        field("Mode", select(modes, mode, { name: "mode" })),
        field("Plans a minute; 0 is no limit", textInput("pace", plans_per_minute, { type: "number", min: 0, required: true })),
        field("Moves at a time", textInput("moves", moves, { type: "number", min: 1, required: true })),
    ]);
}
