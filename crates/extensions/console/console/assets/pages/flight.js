// A member's flight recording as a sequence chart: a lifeline for each member, time downwards.

import { ask } from "../api.js";
import { fill, h, patch } from "../dom.js";
import { duration, plural, size, whole } from "../format.js";
import { colorOf, members, nameOf, state } from "../state.js";
import { badge, button, card, empty, heading, memberChoice, memberName, problem, rootOnly, select, warning } from "../widgets.js";

/** How many steps the chart shows, and how many the member tells at once. */
const [STEPS_SHOWN, STEPS_TOLD] = [10, 100];

const withNames = (text) => text.replace(/\b[0-9a-f]{8,16}\b/g, nameOf);

/** `member` is an id or a name. A `term` opens the step at which the member learned its leader. */
export default ({ member: asked = state.cluster.serving, term }) => {
    const member = members().find(({ name }) => name === asked)?.id ?? asked;
    const explanation =
        "A member always remembers what its Raft core was last told: messages, proposals, completed writes and timers. No key or value is in it.";
    const result = h("div.stack", state.visitor.is_root ? card("No recording yet", empty(explanation)) : rootOnly());
    const play = (recording) => player(member, recording, term);
    const take = async () => fill(result, await ask(member, "record").then(play, problem));
    if (term && state.visitor.is_root) {
        fill(result, empty("Taking a recording…"));
        take();
    }
    const actions = [memberChoice("flight", member), button("Take a recording", take, { class: "primary" })];
    return [
        heading(
            "Flight recorder",
            "The last steps of a member's Raft core, replayed and checked.",
            state.visitor.is_root && actions,
        ),
        result,
    ];
};

function player(member, recording, wantedTerm) {
    const { length, marks, violations } = recording;
    const view = h("div.replay");
    const slider = h("input", { type: "range", min: 0, max: length - 1, "aria-label": "Step", onchange: () => show(position()) });
    const position = () => slider.valueAsNumber;
    const stepsAround = loader(member, recording.id);
    const show = async (wanted) => {
        slider.value = wanted;
        const at = position();
        const draw = (steps) => [chart(member, steps, at, show), details(steps.find((step) => step.at === at))];
        const content = await stepsAround(at).then(draw, problem);
        if (at === position()) patch(view, content);
    };
    const places = [
        ["", "Go to…"],
        ...violations.map((violation) => [violation.at, `Violation: ${violation.problem}`]),
        ...marks.map(({ at, role, term, leader }) => [
            at,
            `Term ${term}: ${role}${leader && leader !== member ? ` of ${nameOf(leader)}` : ""}`,
        ]),
    ];
    const onchange = ({ target }) => target.value && show(target.value);
    const wanted = marks.find(({ term, leader }) => term === wantedTerm && leader);
    show(violations[0]?.at ?? wanted?.at ?? marks.at(-1)?.at ?? length - 1);
    return card(
        [
            `${plural(length, "step")} of ${nameOf(member)}`,
            h("span.quiet", `${duration(recording.seconds)}, ${size(recording.bytes)}`),
            violations.length ? badge("bad", plural(violations.length, "violation")) : badge("good", "No violation"),
        ],
        wantedTerm && !wanted && h("div.padded", warning(`The beginning of term ${wantedTerm} is not in this recording.`)),
        h(
            "div.padded.row",
            button("Previous", () => show(position() - 1)),
            button("Next", () => show(position() + 1)),
            slider,
            select(places, "", { "aria-label": "Go to", onchange }),
        ),
        view,
    );
}

/** A function that gives the steps to show with one step. It keeps the last piece that it fetched. */
function loader(member, recording) {
    let piece = {};
    return async (at) => {
        const [from, first] = [at - (at % STEPS_TOLD), at - (at % STEPS_SHOWN)];
        if (piece.from !== from) piece = { from, steps: await ask(member, { steps: { recording, from } }) };
        return piece.steps.filter((step) => step.at >= first && step.at < first + STEPS_SHOWN);
    };
}

function chart(member, steps, at, show) {
    const heard = steps.flatMap((step) => [step.received ?? [], step.sent].flat()).map(({ peer }) => peer);
    const peers = [...new Set([...members().map(({ id }) => id), ...heard])].filter((id) => id !== member);
    const lanes = peers.toSpliced(Math.floor(peers.length / 2), 0, member);
    const middle = (id) => (100 * (lanes.indexOf(id) + 0.5)) / lanes.length;
    const arrow = (from, to, message) => {
        const [start, end] = [middle(from), middle(to)];
        const style = `${colorOf(from)}; margin-left: ${Math.min(start, end)}%; width: ${Math.abs(end - start)}%`;
        const direction = h("span.unseen", ` from ${nameOf(from)} to ${nameOf(to)}`);
        return h(
            `span.arrow.${start < end ? "right" : "left"}`,
            { style, title: message },
            message.match(/^\w+( granted| refused)?/)[0],
            direction,
        );
    };
    const row = ({ at: place, seconds, event, received, sent }) =>
        h(
            "button.step",
            { "aria-current": place === at && "step", onclick: () => show(place) },
            h("small", `+${seconds.toFixed(4)} s`),
            received
                ? arrow(received.peer, member, received.message)
                : h("span.event", { style: `margin-left: ${middle(member)}%` }, withNames(event)),
            sent.map(({ peer, message }) => arrow(member, peer, message)),
        );
    return h(
        "div.scroll",
        h("div.sequence", { style: `--lanes: ${lanes.length}` }, h("div.lifelines", lanes.map(memberName)), steps.map(row)),
    );
}

function details(step) {
    if (!step) return empty("This step is missing from the recording.");
    const [told, ...done] = step.lines.map(withNames);
    const part = (title, lines) =>
        h(
            "div",
            h("small", title),
            h(
                "ul",
                lines.map((line) => h("li", line)),
            ),
        );
    return h(
        "div.padded.stack",
        { "aria-live": "polite" },
        h("h3", `Step ${whole(step.at + 1)}`),
        part("Event", [told.replace(/^\S+ \S+ /, "")]),
        part("Effects", done.length ? done : ["none"]),
        part("State afterwards", withNames(step.state).split(", ")),
    );
}
