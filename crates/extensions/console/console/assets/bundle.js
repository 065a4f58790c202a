// The button that saves a support bundle. `quorate ctl support-bundle` makes the same call.

import { call } from "./api.js";
import { plural } from "./format.js";
import { state } from "./state.js";
import { button, download, toast } from "./widgets.js";

/** @type {() => Node | false} */
export const bundleButton = () => state.visitor.is_root && button("Support bundle", save);

/** @type {() => Promise<void>} */
async function save() {
    const { name, file, missing } = await call("support_bundle");
    download(name, file);
    const gaps = missing.length ? ` It names ${plural(missing.length, "missing part")}.` : "";
    toast(`Downloaded ${name}, without secrets or values.${gaps}`);
}
