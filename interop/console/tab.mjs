// One tab of the browser, used by roles and labels as a screen reader would.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { readFile } from "node:fs/promises";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { PATIENCE_MS } from "./demo.mjs";
import { choose, type } from "./person.mjs";

export const WIDE = { width: 1360, height: 860 };
export const PHONE = { width: 390, height: 800 };

export function launch() {
  const executablePath = process.env.PATH.split(":")
    .map((dir) => `${dir}/chromium`)
    .find(existsSync);
  assert(executablePath, "chromium is not on PATH: install Debian's package chromium");
  return chromium.launch({ executablePath, args: ["--disable-gpu", "--host-resolver-rules=MAP site.test 127.0.0.1"] });
}

export class Tab {
  /** Errors in the browser's console, uncaught exceptions, and requests to anybody but a member. */
  complaints = [];

  async start(browser, demo, { assets, screenshots }) {
    const page = await browser.newPage({ viewport: WIDE, timezoneId: "Asia/Kolkata" });
    Object.assign(this, { page, screenshots, origins: demo.nodes.map(({ origin }) => origin) });
    page.setDefaultTimeout(PATIENCE_MS);
    const checkHost = (request) => {
      const { host } = new URL(request.url());
      if (!this.origins.includes(`http://${host}`)) this.complaints.push(`request to ${request.url()}`);
    };
    page.on("request", checkHost).on("websocket", checkHost);
    page.on("pageerror", (error) => this.complaints.push(error.stack));
    page.on("console", (message) => message.type() === "error" && this.complaints.push(message.text()));
    if (assets)
      await page.route(/\/ui\/.*\.(js|css)$/, (route) =>
        route.fulfill({ path: `${assets}/${route.request().url().split("/ui/")[1]}` }),
      );
  }

  /** The topmost dialog, or else the page. */
  get front() {
    return this.page.locator("body, dialog[open]").last();
  }

  async open(name, params = {}) {
    const hash = `#/${name}?${new URLSearchParams({ ...params, visit: performance.now() })}`;
    await this.leave(() => this.page.goto(new URL(hash, this.page.url()).href));
  }

  /** Does what leads to another page, and waits for that. */
  async leave(action) {
    const heading = await this.page.locator("h1").elementHandle();
    await action();
    await heading.waitForElementState("hidden");
  }

  role(role, name) {
    return this.front.getByRole(role, { name, exact: true });
  }

  press(name) {
    return this.role("button", name).click();
  }

  /** Presses a button that leads to another page. */
  submit(name) {
    return this.leave(() => this.press(name));
  }

  /** Presses a button that saves a file, and resolves to its content. */
  async download(name) {
    const [download] = await Promise.all([this.page.waitForEvent("download"), this.press(name)]);
    return readFile(await download.path());
  }

  follow(name) {
    return this.leave(() => this.role("link", name).click());
  }

  type(label, text) {
    return type(this.front.getByLabel(label, { exact: true }).and(this.front.locator("input")).or(this.role("textbox", label)), text);
  }

  choose(label, option) {
    return choose(this.role("combobox", label), option);
  }

  see(text) {
    return this.front.getByText(text).first().waitFor();
  }

  /** Waits for a row of the table with this label, whose cells read as `pattern` with blanks between them. */
  seeRow(label, pattern) {
    return this.role("group", label).getByRole("row", { name: pattern }).first().waitFor();
  }

  /** Holds what is shown to axe-core and to the width of the screen: wide and light, then on a dark phone. */
  async audit(name) {
    const { page } = this;
    if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
    for (const [colorScheme, viewport] of [
      ["light", WIDE],
      ["dark", PHONE],
    ]) {
      await this.display(colorScheme, viewport);
      if (this.screenshots) await this.photograph(name);
      const violations = await page.evaluate(findViolations);
      assert.deepEqual(violations, [], `${name}, ${colorScheme}: ${violations.join("\n")}`);
      assert(
        await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth),
        `${name} is wider than ${viewport.width}`,
      );
    }
    await this.display("light", WIDE);
  }

  /** The whole page at the present width, in both themes. */
  async photograph(name) {
    const { page } = this;
    const isDark = await page.evaluate(() => matchMedia("(prefers-color-scheme: dark)").matches);
    for (const colorScheme of isDark ? ["light", "dark"] : ["dark", "light"]) {
      await page.emulateMedia({ colorScheme });
      const path = `${this.screenshots}/${name}-${page.viewportSize().width}-${colorScheme}.png`;
      await page.screenshot({ path, caret: "initial", fullPage: !(await page.locator("dialog[open]").count()) });
    }
  }

  async display(colorScheme, viewport) {
    await this.page.emulateMedia({ colorScheme });
    await this.page.setViewportSize(viewport);
  }
}

/** Runs in the browser. A still copy stands in for the live page: axe-core can't judge nodes that change under it. */
async function findViolations() {
  document.getElementById("toast").replaceChildren();
  const live = document.getElementById("page");
  const still = live.cloneNode(true);
  live.replaceWith(still);
  const { violations } = await window.axe.run({ resultTypes: ["violations"], preload: false });
  still.replaceWith(live);
  const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
  return serious.map(({ id, nodes: [node] }) => `${id}: ${node.html} ${node.failureSummary}`);
}
