// A plot of lines over time. The lines stretch with the page; the labels are ordinary text beside them.

import { h, patch } from "./dom.js";
import { moment } from "./format.js";
import { colorOf, nameOf, state } from "./state.js";
import { card, memberName, timeAxis } from "./widgets.js";

/** A sample that is further from the pointer says nothing of that moment, in seconds. */
const NEAR_SECONDS = 8;

/**
 * `lines` are `{ member, ages, values }`, oldest first, or have a `label` and a `color` in place of the member.
 * Units step by `base`: 1000, or 1024 for bytes. The scale reaches `top` at least.
 */
export function plot({ title, format, base = 1000, top: least = 0 }, lines, seconds) {
    const peaks = lines.map(({ values }) => Math.max(0, ...values));
    const top = ceiling(Math.max(least, ...peaks), base);
    const summary = lines.map(({ member, label }, index) => `${label ?? nameOf(member)} up to ${format(peaks[index])}`).join(", ");
    const point = (canvas, share) => {
        canvas.style.setProperty("--pointer", `${share * 100}%`);
        patch(canvas.closest(".card").querySelector(".legend"), legend(lines, format, (1 - share) * seconds, seconds));
    };
    const pointing = {
        onpointermove: ({ currentTarget, offsetX }) => point(currentTarget, offsetX / currentTarget.clientWidth),
        onpointerleave: ({ currentTarget }) => point(currentTarget, 1),
    };
    const drawing = h(
        "svg",
        { viewBox: "0 0 1000 100", preserveAspectRatio: "none", role: "img", "aria-label": `${title}: ${summary}` },
        h("path.grid", { d: "M0 0H1000M0 50H1000M0 100H1000" }),
        lines.map((line) => h("path", { d: path(line, seconds, top), style: line.color ?? colorOf(line.member) })),
    );
    const scale = h(
        "div.scale",
        [format(top), format(top / 2), "0"].map((text) => h("span", text)),
    );
    return card(
        title,
        h("div.plot", scale, h("div.canvas", pointing, drawing), timeAxis(seconds)),
        h("div.legend.row", legend(lines, format, 0, 0)),
    );
}

/** The next round number. */
function ceiling(value, base) {
    if (!value) return 1;
    const unit = base ** Math.floor(Math.log(value) / Math.log(base));
    return unit * [1, 2, 4, 6, 10, 20, 40, 60, 100, 200, 400, 600, base].find((step) => step * unit >= value || step === base);
}

/** A line breaks where there is no value; a value by itself is a dot. */
function path({ ages, values }, seconds, top) {
    const place = (index) =>
        `${(1000 - (1000 * ages[index]) / seconds).toFixed(1)} ${(100 - (100 * values[index]) / top).toFixed(1)}`;
    const piece = (index) => (index && values[index - 1] !== null ? `L${place(index)}` : `M${place(index)}h0`);
    return values.map((value, index) => (value === null ? "" : piece(index))).join("");
}

function legend(lines, format, age, seconds) {
    const entries = lines.map(({ member, label, color, ages, values }) => {
        const index = ages.findLastIndex((sampled) => sampled >= age && sampled < age + Math.max(NEAR_SECONDS, seconds / 450));
        const name = label ? h("span.member", { style: color }, label) : memberName(member);
        return h("span", name, " ", h("strong", format(values[index])));
    });
    return [entries, age > 0 && h("span.quiet", `at ${moment(state.at - age * 1000, seconds)}`)];
}
