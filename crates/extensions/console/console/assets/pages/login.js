// Shown in place of any page while the member wants to know who asks.

import { logIn } from "../api.js";
import { h } from "../dom.js";
import { refreshState } from "../state.js";
import { field, form, heading, note, prose, textInput } from "../widgets.js";

export default () =>
    form(
        "stack.card.login",
        // Also after a refusal: authentication may have been switched off meanwhile.
        ({ user, password }) => logIn(user, password).finally(refreshState),
        heading("Log in", "With a user of this cluster, as for etcdctl."),
        field("User", textInput("user", "", { required: true, autofocus: true, autocomplete: "username" })),
        field("Password", textInput("password", "", { type: "password", autocomplete: "current-password" })),
        h("button.primary", "Log in"),
        note(prose("A certificate names no user here. For one with a password, run `quorate ctl user add NAME` and grant it a role.")),
    );
