// Requests to the member that served the page. The token lives in this tab's session storage; there is no cookie.

const REQUEST_MS_MAX = 300_000;
const LOGIN_NEEDED = /^etcdserver: (user name is empty|invalid auth token|revision of auth store is old)/;

const token = () => sessionStorage.getItem("token");

/** An answer was longer than its `bytesMax`, and was not read to its end. */
export class TooLarge extends Error {}

/** A request that failed indefinitely may have been carried out. */
const failure = (message, isIndefinite) => Object.assign(new Error(message), { isIndefinite });

const headers = () => ({ "x-quorate-console": "1", ...(token() && { authorization: token() }) });

async function post(path, body, { patienceMs = REQUEST_MS_MAX, bytesMax = Infinity, more = {} } = {}) {
    const signal = AbortSignal.timeout(patienceMs);
    const options = { method: "POST", headers: { ...headers(), ...more }, body: JSON.stringify(body), signal };
    let response, text;
    try {
        response = await fetch(path, options);
        text = await read(response.body.getReader(), bytesMax);
    } catch (error) {
        throw error instanceof TooLarge ? error : failure("The member did not answer.", true);
    }
    if (response.ok) return JSON.parse(text);
    const isJson = response.headers.get("content-type") === "application/json";
    throw failure(isJson ? JSON.parse(text).message : text, response.status >= 500);
}

async function read(reader, bytesMax) {
    const decoder = new TextDecoder();
    for (let text = ""; text.length <= bytesMax;) {
        const { done, value } = await reader.read();
        if (done) return text;
        text += decoder.decode(value, { stream: true });
    }
    await reader.cancel();
    throw new TooLarge("The answer is too large for the console.");
}

/** A call of etcd's API, through the JSON gateway. */
export const etcd = (route, request = {}, bytesMax = Infinity) => post(`../v3/${route}`, request, { bytesMax });

/**
 * Has the server remove a member and add its successor, once it has checked both steps.
 * @type {(member: {ID: string}, peerUrls: string[]) => Promise<{members: object[]}>}
 */
export const replaceMember = (member, peerUrls) =>
    post("../v3/cluster/member/remove", member, { more: { "grpc-metadata-quorate-successor": peerUrls.join() } });

/** The results of a call of etcd's API that answers with a stream. The gateway sends a line for each. */
export async function* stream(route, signal) {
    const response = await fetch(`../v3/${route}`, { method: "POST", headers: headers(), body: "{}", signal });
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = "", done = false; !done;) {
        const piece = await reader.read();
        const lines = (rest + (piece.value ?? "\n")).split("\n");
        [rest, done] = [lines.pop(), piece.done];
        for (const line of lines.filter(Boolean)) {
            const { result, error, message } = line.startsWith("{") ? JSON.parse(line) : { message: line };
            if (!result) throw new Error(error?.message ?? message);
            yield result;
        }
    }
}

/** A call of the console's own. */
export const call = (request, patienceMs) => post("api", request, { patienceMs });

/** The codes and severities of the serving member's findings, which need neither a login nor a quorum. */
export const ownFindings = (patienceMs) => post("findings", {}, { patienceMs });

/** A question to any member. */
export const ask = (member, question) => call({ ask: { member, question } });

export const needsLogin = (error) => LOGIN_NEEDED.test(error?.message);

export const isCatchingUp = (error) => /^etcdserver: member is catching up/.test(error?.message);

export async function logIn(name, password) {
    sessionStorage.setItem("token", (await etcd("auth/authenticate", { name, password })).token);
}

export function logOut() {
    sessionStorage.removeItem("token");
    location.reload();
}

/**
 * Runs watches until `signal` aborts. Rejects when the member ends one.
 * A websocket takes none of the six connections that a browser allows itself for all tabs of a host.
 */
export function watch(requests, signal, onResult) {
    const url = new URL("../v3/watch", location.href).href.replace(/^http/, "ws");
    const socket = new WebSocket(url, token() ? ["Bearer", token()] : []);
    const ended = new Promise((resolve, reject) => {
        signal.addEventListener("abort", resolve);
        socket.onopen = () => requests.forEach((create_request) => socket.send(JSON.stringify({ create_request })));
        socket.onclose = () => reject(new Error("The connection was lost."));
        socket.onmessage = ({ data }) => {
            const { result, error } = JSON.parse(data);
            if (error) reject(new Error(error.message));
            else if (result.canceled)
                reject(new Error(result.cancel_reason ?? `Revisions before ${result.compact_revision} are compacted.`));
            else onResult(result);
        };
    });
    return ended.finally(() => socket.close());
}
