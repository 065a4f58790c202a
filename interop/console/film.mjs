// Records the lesson "An election" from the book's page, as the README's GIF.
//
// usage: npm install --no-save gifenc@1 pngjs@7 && node film.mjs

import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import gifenc from "gifenc";
import { PNG } from "pngjs";
import { launch } from "./tab.mjs";

const FOLDER = new URL("../../docs/book/playground/", import.meta.url);
const VIEWPORT = { width: 960, height: 800 };
const COLOURS = 63;
const FRAME_MS = 110;
/** The simulated time between frames, with messages in flight and without. */
const STEP_MS = { busy: 4, idle: 25 };

const browser = await launch();
const page = await browser.newPage({ viewport: VIEWPORT });
await page.goto(`${FOLDER}lessons.html#lesson=election&at=100`);
await page.locator(".node").first().waitFor();
await page.addStyleTag({ content: "#inspector { display: none } #ring { height: 385px; min-height: 0 !important } #rule, #event-panel { display: none } #narration { min-height: 4.35em }" });
const { y, height } = await page.locator("main").boundingBox();
const clip = { x: 0, y: y - 8, width: VIEWPORT.width, height: Math.round(height) + 16 };
assert(clip.y + clip.height <= VIEWPORT.height, "the frames would be cut short, which breaks the GIF: raise VIEWPORT");

/** Runs in the browser. Returns whether the lesson goes on. */
function advance({ busy, idle }) {
  const slider = document.getElementById("time");
  const goesOn = slider.value !== slider.max;
  slider.valueAsNumber += document.querySelector(".message") ? busy : idle;
  slider.dispatchEvent(new Event("input"));
  return goesOn;
}

const frames = [];
do frames.push(new Uint8Array(PNG.sync.read(await page.screenshot({ clip })).data));
while (await page.evaluate(advance, STEP_MS));
await browser.close();

const sample = new Uint8Array(Buffer.concat(frames.filter((_, place) => place % 12 === 0)));
const palette = gifenc.quantize(sample, COLOURS);
const gif = gifenc.GIFEncoder();
let before;
frames.forEach((frame, place) => {
  const pixels = gifenc.applyPalette(frame, palette);
  // An unchanged pixel is transparent, which compresses well.
  const changed = before ? pixels.map((colour, at) => (colour === before[at] ? COLOURS : colour)) : pixels;
  const delay = place === frames.length - 1 ? 2000 : FRAME_MS;
  const settings = { delay, transparent: true, transparentIndex: COLOURS, dispose: 1, colorDepth: 6 };
  gif.writeFrame(changed, clip.width, clip.height, before ? settings : { ...settings, palette: [...palette, [0, 0, 0]] });
  before = pixels;
});
gif.finish();
await writeFile(new URL("election.gif", FOLDER), gif.bytes());
