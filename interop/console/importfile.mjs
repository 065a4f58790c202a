// The reader of import files. It needs no browser.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";

// Node takes a .js file outside of a package for CommonJS.
const source = await readFile(new URL("../../crates/extensions/console/console/assets/keys/importfile.js", import.meta.url));
const { readImport } = await import(`data:text/javascript;base64,${source.toString("base64")}`);

const file = (entries) => Buffer.from(`{"kvs": [${entries}]}`);

export default {
  "an import file is read in every encoding of an editor"() {
    const text = '\ufeff{"header": {"revision": 2}, "more": true,\r\n"kvs": [{"key": "YQ==", "value": "/w==", "lease": "7"}]}\r\n';
    for (const bytes of [Buffer.from(text), Buffer.from(text, "utf16le"), Buffer.from(text, "utf16le").swap16()]) {
      assert.deepEqual(readImport(bytes), { pairs: [{ key: "a", value: "\xff", wasLeased: true }], isPartial: true });
    }
  },

  "an import file that could be misread is refused"() {
    for (const [entries, why] of [
      ['{"key": "YQ==", "Value": "YQ=="}', /entry 1: the field "Value"/],
      ['{"key": "YQ=="}, {"key": "app", "value": "YQ=="}', /entry 2: the key is not/],
      ['{"key": "YQ==", "value": "on off"}', /the value is not/],
      ['{"key": "YQ==", "value": 1234}', /the value is not/],
      ['{"key": "YQ==", "value": null}', /the value is not/],
      ['{"key": "YQ==", "value": "YQ=="}, {"key": "YQ=="}', /entry 2: an earlier entry/],
      ['{"key": "YQ==", "key": "Yg=="}', /same field twice/],
      ['{"key": ""}', /no key/],
      ["", /no keys/],
    ]) {
      assert.throws(() => readImport(file(entries)), why);
    }
  },
};
