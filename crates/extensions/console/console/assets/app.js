// The frame around the pages: navigation, the cluster's health, who is logged in.
//
// A page is a module under `pages/` whose default export takes the parameters of its address, and a signal that aborts when the
// page is left, and gives its content.

import { isCatchingUp, logOut, needsLogin } from "./api.js";
import { banners, ownBanners } from "./banner.js";
import { fill, h, patch } from "./dom.js";
import { clock, plural } from "./format.js";
import { TITLES, menu, tabs } from "./menu.js";
import { LATE_MS, members, nameOf, refreshState, state, updates } from "./state.js";
import { troubles } from "./troubles.js";
import { address, badge, button, heading, problem, repeat } from "./widgets.js";

const REFRESH_MS = 1000;

const part = (id) => document.getElementById(id);
const focusPage = () => document.querySelector("h1")?.focus();

/** The page that is open, and what ends its work. */
let present = { name: null, leaving: new AbortController() };
/** The dialogs that were open when a login expired, and whose they are. */
let suspended = { dialogs: [], user: null };
/** The loop that shows a story's narration, once there is one. */
let narration = null;

function wantedPage() {
    if (needsLogin(state.error)) return "login";
    if (!state.cluster) return null;
    const name = location.hash.slice(2).split("?")[0];
    return Object.hasOwn(TITLES, name) ? name : "cluster";
}

/** Takes the dialogs out of sight, with what was typed into them. */
function suspendDialogs() {
    const dialogs = [...document.querySelectorAll("dialog")];
    if (dialogs.length) suspended = { dialogs, user: state.visitor.user };
    dialogs.forEach((dialog) => dialog.remove());
}

/** Closes the dialogs of the page that is left, unless text was typed into them. Suspended ones return, for the same user only. */
function replaceDialogs() {
    document.querySelectorAll("dialog:not([data-typed])").forEach((dialog) => dialog.close());
    for (const dialog of suspended.dialogs.splice(0)) {
        dialog.open = false;
        document.body.append(dialog);
        dialog.showModal();
        if (suspended.user !== state.visitor.user) dialog.close();
    }
}

async function openPage() {
    const [name, focused] = [wantedPage(), present.name && document.activeElement];
    present.leaving.abort();
    present = { name, leaving: new AbortController() };
    if (!name) return;
    part("menu").ariaExpanded = "false";
    const { signal } = present.leaving;
    const params = Object.fromEntries(new URLSearchParams(location.hash.split("?")[1]));
    document.title = `${TITLES[name] ?? "Log in"} · Quorate`;
    if (name === "login") suspendDialogs();
    else replaceDialogs();
    navigation();
    const content = await import(`./pages/${name}.js`)
        .then((page) => signal.aborted || page.default(params, signal), notLoaded)
        .catch(problem);
    if (signal.aborted) return;
    fill(part("page"), content);
    if (focused?.id) part(focused.id)?.focus();
    else if (focused) focusPage();
}

/** The member was away, or has become another version. A browser does not ask again for a module that it failed to load. */
function notLoaded() {
    return [
        heading("Not loaded"),
        h(
            "p.notice.bad.row",
            "This page did not load.",
            button("Reload", () => location.reload()),
        ),
    ];
}

function navigation() {
    const hasMenu = present.name && present.name !== "login";
    patch(part("pages"), hasMenu && menu(present.name));
    patch(part("tabs"), hasMenu && tabs(present.name));
}

function health() {
    if (state.findings.some(({ severity }) => severity === "critical")) return badge("bad", "Critical");
    if (isCatchingUp(state.error)) return badge("warn", "Catching up");
    if (state.error) return badge("bad", "Disconnected");
    const found = troubles();
    const tone = found.some((trouble) => trouble.tone === "bad") ? "bad" : "warn";
    return h(
        "a",
        { href: address("alarms") },
        found.length ? badge(tone, plural(found.length, "alarm")) : badge("good", "Healthy"),
    );
}

function visitor() {
    const { user } = state.visitor;
    const place = `Served by ${nameOf(state.cluster.serving)}${user ? "" : " · authentication is off"}`;
    return [h("span.quiet.wide-only", place), user && [h("strong", user), button("Log out", logOut)]];
}

/** The page can talk to its own member only. When that is gone, it points to those that last answered. */
function outage() {
    if (!state.cluster) return h("p.notice.bad", state.error.message);
    const { serving } = state.cluster;
    const others = members()
        .filter(({ id, report }) => id !== serving && report)
        .map(({ name, client_urls }) => {
            const url = client_urls.find((candidate) => /^https?:\/\//.test(candidate));
            return url && h("a", { href: `${url}/ui/${location.hash}` }, `Continue on ${name}`);
        });
    return h(
        "p.notice.bad.row",
        h("span", `${nameOf(serving)}: ${state.error.message} This page is as of ${clock(state.at)}.`),
        others,
    );
}

function update() {
    const isLocked = needsLogin(state.error);
    patch(part("health"), !isLocked && health());
    patch(part("visitor"), !isLocked && state.visitor && visitor());
    patch(part("outage"), !isLocked && (state.error ? [outage(), ownBanners()] : banners()));
    // A site is a cluster of its own, without the story's key.
    if (state.cluster?.has_story && !state.cluster.uplinks?.is_site)
        narration ??= import("./story.js").then(({ narrate }) => narrate(part("story")));
    if (!present.name || isLocked !== (present.name === "login")) openPage();
    else navigation();
}

function applyTheme() {
    document.documentElement.style.colorScheme = localStorage.getItem("theme") ?? "";
}

/** Switching back to the system's theme follows the system again. */
function switchTheme() {
    const [system, other] = matchMedia("(prefers-color-scheme: dark)").matches ? ["dark", "light"] : ["light", "dark"];
    if ((localStorage.getItem("theme") ?? system) === system) localStorage.setItem("theme", other);
    else localStorage.removeItem("theme");
    applyTheme();
}

applyTheme();
part("theme").onclick = switchTheme;
part("menu").onclick = ({ target }) => (target.ariaExpanded = String(target.ariaExpanded !== "true"));
part("skip").onclick = focusPage;
addEventListener("hashchange", openPage);
addEventListener("beforeunload", (event) => document.querySelector("[data-typed]") && event.preventDefault());
updates.addEventListener("update", update);
repeat(null, REFRESH_MS, () => needsLogin(state.error) || refreshState(), LATE_MS);
