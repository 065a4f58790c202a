// What is wrong now, with what to do about it.

import { etcd } from "../api.js";
import { bundleButton } from "../bundle.js";
import { h } from "../dom.js";
import { may } from "../state.js";
import { causeLink, checked, troubles } from "../troubles.js";
import { badge, button, card, dialog, heading, live, prose } from "../widgets.js";

export default (_, signal) => {
    return [
        heading("Alarms", "The cluster's alarms, and the findings that its members report.", bundleButton()),
        live(signal, () => (troubles().length ? troubles().map(raised) : h("p.notice.good", "No alarm is raised."))),
        live(signal, () => card("What is checked", h("div.padded.stack", h("p", checked().join(", "))))),
    ];
};

function raised({ tone, code, title, detail, effect, remedy, command, alarm }) {
    return card(
        [
            title,
            badge(tone, tone === "bad" ? "Critical" : "Warning"),
            alarm && may("maintenance") && button("Disarm", () => disarm(alarm)),
        ],
        h(
            "div.padded.stack",
            h("p", prose(`${detail} ${effect}`)),
            h("p", h("strong", "What to do: "), prose(remedy)),
            causeLink(code),
            command && h("pre", command),
        ),
    );
}

function disarm({ kind, member }) {
    const submit = () => etcd("maintenance/alarm", { action: "DEACTIVATE", alarm: kind, memberID: String(BigInt(`0x${member}`)) });
    return dialog(
        { title: `Disarm ${kind}`, verb: "Disarm", tone: "danger", submit },
        h("p", "The cluster takes writes again. Remove the cause first."),
    );
}
