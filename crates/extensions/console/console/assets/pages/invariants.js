// The live check: the rules of `quorate ctl endpoint invariants`.

import { call } from "../api.js";
import { fill, h } from "../dom.js";
import { clock, plural } from "../format.js";
import { badge, button, card, empty, heading, problem, table } from "../widgets.js";

const VERDICTS = { ok: ["good", "Holds"], broken: ["bad", "Broken"], unknown: ["warn", "Unknown"] };
const MEANINGS = {
    "election safety": "At most one member leads a term.",
    "leader append-only": "A leader never removes or overwrites its own entries.",
    "log matching": "Logs that agree on an entry agree on all before it.",
    "leader completeness": "A leader has every entry that was committed in an earlier term.",
    "state machine safety": "No two members apply different entries at one index.",
    "equal applied, equal state": "The members' histories have the same hash at one revision.",
};

export default () => {
    const explanation =
        "Every member is asked twice what its Raft core knows. For root and the built-in roles, each also reads its whole state to hash it. Nothing is changed.";
    const result = h("div", { "aria-live": "polite" }, card("Not checked yet", empty(explanation)));
    const check = async () => {
        fill(result, card("Checking…", empty(explanation)));
        fill(result, await call("invariants").then(report, problem));
    };
    return [
        heading(
            "Invariants",
            "Raft's safety properties, checked on the running cluster.",
            button("Run the check", check, { class: "primary" }),
        ),
        result,
    ];
};

function report({ invariants, members }) {
    const holding = invariants.filter(({ verdict }) => verdict === "ok").length;
    const rows = invariants.map(({ name, verdict, why }) => [
        [h("p.sentence", name), h("small", MEANINGS[name])],
        [badge(...VERDICTS[verdict]), h("small.prose", why)],
    ]);
    return card(
        [
            `${holding} of ${invariants.length} invariants hold`,
            h("span.quiet", `${plural(members, "member")}, at ${clock(Date.now())}`),
        ],
        table("Invariants", ["Invariant", "Verdict"], rows),
    );
}
