// `.ci/lint` copies this file to where it installs the packages that it imports.
import js from "@eslint/js";
import globals from "globals";

const call = (names) => `CallExpression[callee.property.name=/^(${names})$/]`;
/** Ways to use a page without a key or a click. With them, a test passes on a page that a person cannot use. */
const SHORTCUTS = [
  `${call("fill")}:not([callee.object.name="demo"], [callee.object.callee.name="Array"])`,
  call("clear|selectOption|selectText|setInputFiles|insertText|dispatchEvent|focus|requestSubmit"),
  `${call("evaluate|evaluateAll|evaluateHandle|.eval|..eval|addInitScript|waitForFunction")} ${call("click|submit")}`,
  `${call("click")}[callee.object.callee.property.name=/^(querySelector|getElementById)$/]`,
  "AssignmentExpression[left.property.name=/^(value|valueAsNumber|checked|selected|selectedIndex|hash)$/]",
  `${call("click|dblclick|tap|check|uncheck|setChecked|hover")} Property[key.name="force"]`,
];
const message = "Type and click as a person does: see interop/console/person.mjs.";

export default [
  js.configs.recommended,
  { languageOptions: { globals: { ...globals.browser, ...globals.node } } },
  {
    files: ["interop/**/*.mjs"],
    // It records a film, and tests nothing.
    ignores: ["interop/console/film.mjs"],
    rules: { "no-restricted-syntax": ["error", ...SHORTCUTS.map((selector) => ({ selector, message }))] },
  },
];
