// The page of one key, and links to such pages.

import { spell, toArray } from "../bytes.js";
import { h } from "../dom.js";
import { NONE, leaseName, size, whole } from "../format.js";
import {
    badge,
    button,
    card,
    checkbox,
    download,
    empty,
    form,
    go,
    heading,
    link,
    polled,
    staleness,
    stat,
    warning,
} from "../widgets.js";
import { copy, edit, erase, rename } from "./edit.js";
import { FORMATS, SHOWN_BYTES_MAX, beginning, flaw, guess } from "./formats.js";
import { KeyHistory } from "./history.js";
import { decode, described } from "./kubernetes.js";
import { momentField } from "./past.js";
import { mayWrite, mayWriteSome } from "./rights.js";
import { get } from "./store.js";
import { undo } from "./undo.js";

const REFRESH_MS = 2000;
const CRUMBS_MAX = 32;

export const keyLink = (key, text = spell(key), at = "") => h("code.bytes", link(text, "keys", { key: spell(key), at }));
export const leaseLink = (id) => (id ? h("code", link(leaseName(id), "leases", { id: leaseName(id) })) : NONE);

/** Links to the folders that a key or a prefix lies in. `at` is the revision that they show. */
export function crumbs(key, page = "keys", at = "") {
    const folders = [...key.matchAll(/(?:^\/)?[^/]*\//gy)]
        .slice(0, CRUMBS_MAX)
        .map(({ 0: name, index }) => link(spell(name), page, { prefix: spell(key.slice(0, index) + name), at }));
    return h("nav.crumbs", { "aria-label": "Folders" }, link("All keys", page, { at }), folders);
}

/** `past` is what `pages/keys.js` makes of the parameter `at`. */
export function detail(key, past, signal) {
    const history = new KeyHistory(key, () => area.refresh());
    const view = { isRaw: false, isRevealed: false };
    const toggle = (label, name) => {
        const onchange = () => {
            view[name] = !view[name];
            return area.refresh();
        };
        return checkbox(label, { checked: view[name], onchange });
    };
    let checked = null;
    const area = polled(signal, REFRESH_MS, async () => {
        const pair = await get(key, past.revision);
        const changes = await history.render(view.isRevealed);
        if (!pair)
            return [card("Value", empty(past.revision ? "This key did not exist then." : "This key does not exist.")), changes];
        if (checked?.value !== pair.value || checked.isRevealed !== view.isRevealed) checked = await check(pair, view.isRevealed);
        return [facts(pair), card(["Value", actions(pair, past)], content(checked, view.isRaw, toggle)), changes];
    });
    const reading = form(
        "filters",
        ({ at }) => go("keys", { key: spell(key), at }),
        momentField("As of", past.text),
        h("button", "Read"),
        mayWrite(key) && button("Undo…", () => undo({ key }, past.revision)),
    );
    const title = heading(h("span.bytes", spell(key)), crumbs(key, "keys", past.revision), reading);
    return [title, staleness(signal), past.notice, !past.isRefused && area];
}

async function check({ key, value }, isRevealed) {
    const decoded = await decode(value);
    const plain = { value, isRevealed, decoded, stored: beginning(value), isWhole: value.length <= SHOWN_BYTES_MAX };
    const wrong = decoded?.problem && `Not decoded as a value of Kubernetes: ${decoded.problem}.`;
    if (decoded) return { ...plain, wrong, fields: described(decoded, isRevealed), shown: plain.stored };
    const format = guess(key, value);
    const flawed = await flaw(format, value);
    return { ...plain, format, wrong: flawed, shown: flawed || !plain.isWhole ? plain.stored : FORMATS[format].show(value) };
}

function facts({ value, version, create_revision, mod_revision, lease }) {
    const all = {
        Size: size(value.length),
        Version: whole(version),
        "Changed at revision": whole(mod_revision),
        "Created at revision": whole(create_revision),
        Lease: leaseLink(lease),
    };
    return h(
        "dl.stats.small",
        Object.entries(all).map(([label, text]) => stat(label, text)),
    );
}

function actions(pair, past) {
    const saving = button("Download", () => download(spell(pair.key).split("/").at(-1) || "value", toArray(pair.value)));
    if (past.revision) return saving;
    const copying = mayWriteSome() && button("Copy", () => copy(pair));
    if (!mayWrite(pair.key)) return [badge("neutral", "Read-only"), saving, copying];
    return [
        saving,
        button("Delete", () => erase(pair)),
        button("Rename", () => rename(pair)),
        copying,
        button("Edit", () => edit(pair), { class: "primary" }),
    ];
}

function content({ format, wrong, stored, shown, isWhole, decoded, fields, isRevealed }, wantsRaw, toggle) {
    const isHidden = decoded?.is_secret && !isRevealed;
    const isRaw = wantsRaw && !isHidden;
    const name = decoded?.title ?? (format === "Base64" && isWhole && !isRaw ? "Base64, decoded" : format);
    const switches = [
        decoded?.is_secret && toggle("Show the Secret's data", "isRevealed"),
        !isHidden && (fields ?? shown) !== stored && toggle("As stored", "isRaw"),
    ];
    const showsFields = fields && !isRaw;
    return h(
        "div.padded.stack",
        wrong && warning(wrong),
        (decoded || !wrong) && h("div.row", badge("accent", name), switches),
        h("pre.stored", { tabindex: 0 }, showsFields ? fields.slice(0, SHOWN_BYTES_MAX) : isRaw ? stored : shown),
        (showsFields ? fields.length > SHOWN_BYTES_MAX : !isWhole) &&
            h("p.quiet", "This is its beginning. Download it to see all."),
    );
}
