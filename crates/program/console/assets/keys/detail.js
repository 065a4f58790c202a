// The page of one key, and links to such pages.

import { spell, toArray } from "../bytes.js";
import { h } from "../dom.js";
import { NONE, leaseName, size, whole } from "../format.js";
import { badge, button, card, checkbox, download, empty, heading, link, polled, staleness, stat, warning } from "../widgets.js";
import { copy, edit, erase, rename } from "./edit.js";
import { FORMATS, SHOWN_BYTES_MAX, beginning, flaw, guess } from "./formats.js";
import { KeyHistory } from "./history.js";
import { mayWrite, mayWriteSome } from "./rights.js";
import { get } from "./store.js";

const REFRESH_MS = 2000;
const CRUMBS_MAX = 32;

export const keyLink = (key, text = spell(key)) => h("code.bytes", link(text, "keys", { key: spell(key) }));
export const leaseLink = (id) => (id ? h("code", link(leaseName(id), "leases", { id: leaseName(id) })) : NONE);

/** Links to the folders that a key or a prefix lies in. */
export function crumbs(key) {
    const folders = [...key.matchAll(/(?:^\/)?[^/]*\//gy)]
        .slice(0, CRUMBS_MAX)
        .map(({ 0: name, index }) => link(spell(name), "keys", { prefix: spell(key.slice(0, index) + name) }));
    return h("nav.crumbs", { "aria-label": "Folders" }, link("All keys", "keys"), folders);
}

export function detail(key, signal) {
    const history = new KeyHistory(key, signal, () => area.refresh());
    let [checked, isRaw] = [null, false];
    const toggle = () => {
        isRaw = !isRaw;
        return area.refresh();
    };
    const area = polled(signal, REFRESH_MS, async () => {
        const pair = await get(key);
        if (!pair) return [card("Value", empty("This key does not exist.")), await history.render(pair)];
        if (checked?.value !== pair.value) checked = await check(pair);
        return [facts(pair), card(["Value", actions(pair)], content(checked, isRaw, toggle)), await history.render(pair)];
    });
    return [heading(h("span.bytes", spell(key)), crumbs(key)), staleness(signal), area];
}

async function check({ key, value }) {
    const [format, stored, isWhole] = [guess(key, value), beginning(value), value.length <= SHOWN_BYTES_MAX];
    const wrong = await flaw(format, value);
    return { value, format, wrong, stored, isWhole, shown: wrong || !isWhole ? stored : FORMATS[format].show(value) };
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

function actions(pair) {
    const saving = button("Download", () => download(spell(pair.key).split("/").at(-1) || "value", toArray(pair.value)));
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

function content({ format, wrong, stored, shown, isWhole }, isRaw, toggle) {
    const switching = shown !== stored && checkbox("As stored", { checked: isRaw, onchange: toggle });
    const name = format === "Base64" && isWhole && !isRaw ? "Base64, decoded" : format;
    return h(
        "div.padded.stack",
        wrong ? warning(wrong) : h("div.row", badge("accent", name), switching),
        h("pre.stored", { tabindex: 0 }, isRaw ? stored : shown),
        !isWhole && h("p.quiet", "This is its beginning. Download it to see all."),
    );
}
