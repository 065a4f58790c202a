// Chromium opens the console of a parent, checks which sites it shows in trouble, and takes pictures. interop/fleet.py runs it.
//
// usage: node fleet.mjs ORIGIN DIRECTORY STAGE [SITE...]

import assert from "node:assert/strict";
import { Tab, launch } from "./tab.mjs";

const [origin, screenshots, stage, ...troubled] = process.argv.slice(2);
const tab = new Tab();
const browser = await launch();
try {
  await tab.start(browser, { nodes: [{ origin }] }, { screenshots });
  await tab.page.goto(`${origin}/ui/`);
  await tab.seeRow("Services", /^Sites /);
  await tab.photograph(`${stage}-overview`);
  await tab.open("sites");
  await tab.seeRow("Sites", /^shop/);
  await tab.page.waitForFunction((wanted) => {
    const rows = [...document.querySelectorAll('[aria-label="Sites"] tbody tr')];
    const isOnlySlow = (row) => [...row.querySelectorAll("small .badge")].every((code) => code.textContent === "disk-slow");
    const isWell = (row) => row.cells[1].textContent === "Healthy" || (row.cells[1].textContent === "In trouble" && isOnlySlow(row));
    const names = rows.filter((row) => !isWell(row)).map((row) => row.dataset.id);
    return names.sort().join() === wanted;
  }, troubled.sort().join());
  await tab.audit(`${stage}-sites`);
  assert.deepEqual(tab.complaints, []);
} finally {
  await browser.close();
}
