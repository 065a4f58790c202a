// A person's hands. Playwright's fill(), selectOption() and setInputFiles() set a value without a key or a click, so they
// pass on a page that takes neither. `.ci/eslint.config.mjs` keeps them out of the tests.

import assert from "node:assert/strict";

/** Clicks into a field, and types over what it holds. */
export async function type(field, text) {
  const { keyboard } = field.page();
  await field.click();
  await keyboard.press("ControlOrMeta+A");
  await keyboard.press("Backspace");
  await keyboard.type(text);
  assert.equal(await field.inputValue(), text, `${field} does not take the keyboard`);
}

/** Opens a list, and walks to the last option whose value or text is `wanted`. */
export async function choose(list, wanted) {
  const { keyboard } = list.page();
  await list.click();
  const place = await list.evaluate((it, name) => [...it.options].findLastIndex(({ value, text }) => [value, text].includes(name)), wanted);
  assert(place >= 0, `${list} has no option ${wanted}`);
  for (const key of ["Home", ...Array(place).fill("ArrowDown"), "Enter"]) await keyboard.press(key);
}

/** Clicks on a slider near `wanted`, and goes the rest of the way with the arrow keys. `settle` waits for the page after each. */
export async function slide(slider, wanted, settle = async () => {}) {
  const read = () => slider.evaluate((it) => ({ min: Number(it.min), max: Number(it.max), value: it.valueAsNumber }));
  const thumb = 16;
  for (let { min, max, value } = await read(), clicked; value !== wanted; ) {
    const before = value;
    // A slider's range may grow when it comes near its end.
    if (clicked !== max) {
      const { width, height } = await slider.boundingBox();
      const share = Math.min(1, (wanted - min) / (max - min));
      await slider.click({ position: { x: thumb / 2 + share * (width - thumb), y: height / 2 } });
    } else await slider.press(value < wanted ? "ArrowRight" : "ArrowLeft");
    await settle();
    const wasKey = clicked === max;
    clicked = max;
    ({ min, max, value } = await read());
    assert(!wasKey || Math.abs(value - wanted) < Math.abs(before - wanted), `${slider} does not take the keyboard`);
  }
}

/** Clicks on a control that asks for a file, and picks `file`. */
export async function pick(control, file) {
  const [chooser] = await Promise.all([control.page().waitForEvent("filechooser"), control.click()]);
  await chooser.setFiles(file);
}
