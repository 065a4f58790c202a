// The parts that pages are made of.

import { fill, h, patch } from "./dom.js";
import { moment, zone } from "./format.js";
import { colorOf, leader, members, nameOf, roleNameOf, state, updates } from "./state.js";

const TOAST_MS = 6000;
const ROLE_TONES = { "No answer": "bad", "Catching up": "warn", Leader: "accent", "Knows no leader": "warn" };

/** The address of a page. Empty parameters are left out. */
export function address(page, params = {}) {
    const query = String(new URLSearchParams(Object.entries(params).filter(([, value]) => value)));
    return `#/${page}${query && `?${query}`}`;
}

/** Opens a page, anew if it is the present one. */
export function go(page, params) {
    if (location.hash === address(page, params)) dispatchEvent(new Event("hashchange"));
    else location.hash = address(page, params);
}

export const link = (text, page, params) => h("a", { href: address(page, params) }, text);
export const badge = (tone, text) => h(`span.badge.${tone}`, text);
export const note = (...text) => h("p.note", text);
export const empty = (...text) => h("p.empty", text);
/** A member's sentence, which has its commands in backticks. */
export const prose = (text) => text.split(/`([^`]+)`/).map((piece, index) => (index % 2 ? h("code", piece) : piece));
export const problem = (error) => h("p.notice.bad", { role: "alert" }, error.message);
export const warning = (text) => h("p.notice.warn", text);
export const field = (label, control) => h("label.field", h("span", label), control);
export const textInput = (name, value, more) =>
    h("input", { name, value, autocomplete: "off", autocapitalize: "off", spellcheck: "false", ...more });
export const checkbox = (label, more) => h("label.check", h("input", { type: "checkbox", ...more }), label);
export const memberName = (id) => h("span.member", { style: colorOf(id) }, nameOf(id));
export const stat = (label, value, detail) => h("div", h("dt", label), h("dd.value", value), h("dd.quiet", detail));
/** A bar that is filled to `share`, and its text. */
export const meter = (share, text) => h("span.meter", { style: `--share: ${100 * share}%` }, text);
export const rootOnly = () => h("p.notice", "This page needs the role root.");
export const needsRole = (work) => h("p.notice", `This page needs the role root or builtin:${work}.`);

export function heading(title, subtitle, ...actions) {
    return h("div.heading", h("div", h("h1", { tabindex: -1 }, title), h("div.quiet", subtitle)), h("div.row", actions));
}

/** `title` may be a list: the title, then what stands to its right. */
export function card(title, ...content) {
    const [text, ...actions] = [title].flat();
    return h("section.card", h("div.card-head", h("h2", text), h("div.row", actions)), content);
}

/**
 * A column whose title begins with `>` holds numbers. The last cell of a short row takes the columns that are left.
 * `ids` tell apart rows that come and go.
 */
export function table(label, columns, rows, ids = []) {
    const align = (index) => columns[index].startsWith(">") && "number";
    const names = columns.map((title) => title.replace(/^>/, ""));
    const cell = (content, index, row) => {
        const isWide = index === row.length - 1 && row.length < columns.length;
        return h(
            "td",
            { "data-column": names[index], colspan: isWide && columns.length - index, class: !isWide && align(index) },
            content,
        );
    };
    const titles = names.map((title, index) => h("th", { scope: "col", class: align(index) }, title));
    const body = h(
        "tbody",
        rows.map((row, index) => h("tr", { "data-id": ids[index] }, row.map(cell))),
    );
    return h("div.scroll", { tabindex: 0, role: "group", "aria-label": label }, h("table", h("thead", h("tr", titles)), body));
}

/** `options` are pairs of value and text. */
export function select(options, chosen, attributes = {}) {
    return h(
        "select",
        attributes,
        options.map(([value, text]) => h("option", { value, selected: value === chosen }, text)),
    );
}

export function memberChoice(page, chosen) {
    const onchange = (event) => go(page, { member: event.target.value });
    return select(
        members().map(({ id, name }) => [id, name]),
        chosen,
        { id: "member", "aria-label": "Member", onchange },
    );
}

export function roleOf(member) {
    const role = roleNameOf(member);
    return badge(ROLE_TONES[role] ?? "neutral", role);
}

/** Times from `seconds` ago until now. */
export function timeAxis(seconds) {
    return h(
        "div.time-axis",
        [1, 0.5, 0].map((share) => h("span", moment(state.at - share * seconds * 1000, seconds), !share && ` ${zone(state.at)}`)),
    );
}

/** A handler that does not run twice at once, and whose failure is shown. */
function guarded(action, showError) {
    return async (event) => {
        event.preventDefault();
        const control = event.currentTarget;
        if (control.ariaBusy) return;
        control.ariaBusy = "true";
        try {
            await action(control);
        } catch (error) {
            showError(error);
        }
        control.ariaBusy = null;
    };
}

export function button(text, action, attributes) {
    return h("button", { type: "button", onclick: guarded(action, (error) => toast(error.message)), ...attributes }, text);
}

/** A form whose `submit` gets the values of its fields. What that throws is shown in the form, or as a toast if that is gone. */
export function form(layout, submit, ...content) {
    const failure = h("div.failure");
    const run = (element) => {
        fill(failure);
        return submit(Object.fromEntries(new FormData(element)));
    };
    const showError = (error) => (failure.isConnected ? fill(failure, problem(error)) : toast(error.message));
    return h(`form.${layout}`, { onsubmit: guarded(run, showError) }, content, failure);
}

/**
 * Opens a modal form. Resolves to true once `submit(values, signal)` has succeeded, to false if it is dismissed.
 * That aborts the signal. Once a text was typed it is marked `data-typed`, and no slip of a finger closes it.
 */
export function dialog({ title, verb, tone = "primary", dismiss = "Cancel", submit }, ...content) {
    const { promise, resolve } = Promise.withResolvers();
    const closing = new AbortController();
    const close = (isDone) => {
        closing.abort(new Error("Canceled."));
        element.close();
        element.remove();
        resolve(isDone);
    };
    const confirm = async (values) => {
        if ((await submit(values, closing.signal)) !== false) close(true);
    };
    const buttons = h("div.row.end", dismiss && button(dismiss, () => close(false)), h(`button.${tone}`, verb));
    const element = h("dialog", { "aria-label": title }, form("stack", confirm, h("h2", title), content, buttons));
    // What it says is about an earlier action.
    fill(document.getElementById("toast"));
    document.body.append(element);
    element.showModal();
    const cancel = (event) => {
        if (!element.hasAttribute("data-typed")) return;
        event.preventDefault();
        if (window.confirm("Discard what you have typed?")) close(false);
    };
    // Listeners, because a handler such as `onkeydown` cancels its event by returning false.
    element.addEventListener("close", () => close(false));
    element.addEventListener("input", ({ target }) => target.matches("textarea") && element.toggleAttribute("data-typed", true));
    element.addEventListener("cancel", cancel);
    // The event `cancel` can't be refused twice in a row.
    element.addEventListener("keydown", (event) => event.key === "Escape" && cancel(event));
    return promise;
}

/** A button that asks for confirmation in a dialog, whose `content()` is made when it opens. `options` are the dialog's. */
export function action(text, options, content) {
    const label = options.title.startsWith(text) ? options.title : `${text}: ${options.title}`;
    return button(text, () => dialog({ verb: text, ...options }, content()), { "aria-label": label });
}

/** The field of a dialog in which the `name` of what is lost for good must be typed. */
export const confirmation = (name) => field(`Type ${name} to confirm`, textInput("confirmed", "", { required: true }));

/** Throws unless that field holds the `name`. */
export function requireConfirmed(name, { confirmed }) {
    if (confirmed !== name) throw new Error(`That is not ${name}. Nothing was changed.`);
}

export function download(name, content) {
    const href = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
    h("a", { href, download: name }).click();
    URL.revokeObjectURL(href);
}

export function toast(text) {
    const message = h("p", text);
    fill(document.getElementById("toast"), message);
    setTimeout(() => message.remove(), TOAST_MS);
}

/** An area that is drawn again with every picture of the cluster. */
export function live(signal, render) {
    const area = h("div.stack", render());
    updates.addEventListener("update", () => patch(area, render()), { signal });
    return area;
}

/** For pages that read keys, which they also do without a leader. */
export function staleness(signal) {
    const text = () =>
        `No leader: this is what ${nameOf(state.cluster.serving)} has, and may be out of date. Nothing can be changed.`;
    return live(signal, () => !leader() && warning(text()));
}

/** Repeats `work` while the tab is visible. Slow work is repeated less often: a page never keeps a member busy. */
export async function repeat(signal, intervalMs, work, pauseMaxMs = Infinity) {
    while (!signal?.aborted) {
        const begun = performance.now();
        await work();
        const pauseMs = Math.min(pauseMaxMs, Math.max(intervalMs, 2 * (performance.now() - begun)));
        await new Promise((resolve) => setTimeout(resolve, pauseMs));
        if (document.hidden) await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
    }
}

/** An area that shows what `render(refresh)` resolves to, again and again; and at once on its `refresh()`. */
export function polled(signal, intervalMs, render) {
    const area = h("div.stack", empty("Loading…"));
    let newest = 0;
    area.refresh = async () => {
        const turn = ++newest;
        const content = await render(area.refresh).catch(problem);
        if (turn === newest) patch(area, content);
    };
    repeat(signal, intervalMs, area.refresh);
    return area;
}
