// The narration of `quorate demo --show`. The story keeps it in a key, and begins when another key is written.

import { etcd } from "./api.js";
import { h, patch } from "./dom.js";
import { readable } from "./regions/names.js";
import { state } from "./state.js";
import { button, repeat } from "./widgets.js";

/** @typedef {{seconds: number, text: string, link: {label: string, url: string} | null}} StoryEvent */
/** @typedef {{name: string, summary: string, began: number | null, events: StoryEvent[], result: string | null}} Narration */

const NARRATION_KEY = "/story/narration";
const START_KEY = "/story/start";
const REFRESH_MS = 500;
/** Events that are so close to the newest stand out with it. */
const FRESH_SECONDS = 3;

/** @type {(panel: HTMLElement) => Promise<void>} */
export function narrate(panel) {
    let shown = "";
    new ResizeObserver(() => scrollToFresh(panel)).observe(panel);
    return repeat(null, REFRESH_MS, async () => {
        try {
            // The story may have just taken the leader away.
            const { kvs } = await etcd("kv/range", { key: btoa(NARRATION_KEY), serializable: true });
            if (!kvs || kvs[0].value === shown) return;
            shown = kvs[0].value;
            show(panel, JSON.parse(new TextDecoder().decode(Uint8Array.from(atob(shown), (byte) => byte.charCodeAt(0)))));
        } catch {
            // The frame reports an outage. The narration stays as it was.
        }
    });
}

/** @type {(panel: HTMLElement, narration: Narration) => void} */
function show(panel, { name, summary, began, events, result }) {
    state.storyBegan = began;
    const start = () => etcd("kv/put", { key: btoa(START_KEY), value: btoa("yes") });
    const freshFrom = result ? Infinity : (events.at(-1)?.seconds ?? 0) - FRESH_SECONDS;
    const ending = result && [...result.split("\n"), "The cluster runs until you press Ctrl-C in the terminal."];
    const hadFocus = panel.contains(document.activeElement);
    patch(
        panel,
        h("div", h("small", `Story ${name}`), h("h2", summary)),
        h(
            "div.told",
            { role: "log", "aria-label": "Narration", tabindex: 0 },
            events.map((event) => item(event, event.seconds >= freshFrom)),
            ending &&
                h(
                    "div.fresh.good",
                    h("strong", "Result"),
                    ending.map((line) => h("p", line)),
                ),
        ),
        !began && [h("p.quiet", "The members are up, and the story waits for you."), button("Start", start, { class: "primary" })],
    );
    scrollToFresh(panel);
    // The Start button is gone once it has been pressed.
    if (hadFocus && !panel.contains(document.activeElement)) /** @type {HTMLElement} */ (panel.querySelector(".told")).focus();
}

/** @type {(panel: HTMLElement) => void} */
function scrollToFresh(panel) {
    /** @type {HTMLElement | null} */
    const fresh = panel.querySelector(".fresh");
    fresh?.parentElement.scrollTo(0, fresh.offsetTop);
}

/** @type {(event: StoryEvent, isFresh: boolean) => Node} */
function item({ seconds, text, link }, isFresh) {
    return h(
        "div",
        { class: isFresh && "fresh" },
        h("small", `${seconds.toFixed(1)} s`),
        h("p", readable(text)),
        link && h("p", h("a", target(link.url), link.label)),
    );
}

/**
 * Any client can write the key, so a link leads only to a console on this host.
 * @type {(url: string) => object}
 */
function target(url) {
    const { port, hash } = new URL(url);
    return hash ? { href: hash } : { href: `//${location.hostname}:${port}/ui/`, target: "_blank" };
}
