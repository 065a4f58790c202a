"""The JSON gateway: the same requests to etcd and to Quorate, every answer compared; and the client etcd3gw against both.

usage: gateway.py ETCD_ENDPOINT QUORATE_ENDPOINT SEED RANDOM_REQUESTS    (two new clusters of one member)
"""
import base64
import hashlib
import http.client
import json
import random
import sys

import etcd3gw
import websocket

WAIT_SECONDS = 30
# Fields whose values are each server's own. Their types are compared.
OWN = {"cluster_id", "member_id", "raft_term", "token"}
SPELLINGS = [
    "", " ", "{}", '{"key":"YQ"}', '{"key":"-_8="}', '{"key":"Y\\r\\nQ==\\r\\n"}', '{"key":"YQ=="} trailing', '{"key":"YQ=="}{"key":"Yg=="}',
    '{"key":null}', '{"Key":"YQ=="}', '{"key":"YQ==","rangeEnd":"AA==","keysOnly":true,"other":[{"x":"}"}]}',
    *('{"key":"YQ==","range_end":"AA==",%s}' % more for more in
      ['"limit":1e0', '"limit":"1.0"', '"limit":-1', '"sort_order":2', '"sort_order":"descend"', '"sort_order":9', '"revision":99999']),
]
MALFORMED = [
    "{", "[]", "null", "7", "key=a", '{"key":"!"}', '{"key":1}', '{"key":"YQ==","key":"YQ=="}',
    *('{"key":"YQ==",%s}' % more for more in
      ["", '"limit":1.5', '"limit":""', '"limit":" 1"', '"limit":"+1"', '"limit":9223372036854775808', '"limit":[1]', '"keys_only":"true"', '"keys_only":1']),
]


def b64(text):
    return base64.b64encode(text.encode()).decode()


def masked(value, own):
    if isinstance(value, dict):
        return [(name, type(inner).__name__ if name in own else masked(inner, own)) for name, inner in value.items()]
    return [masked(inner, own) for inner in value] if isinstance(value, list) else value


class Server:
    """Asks one server and keeps a transcript, with the order of the fields."""

    def __init__(self, endpoint):
        self.endpoint, self.transcript, self.headers = endpoint, [], {}
        self.connection = self.connect()

    def connect(self):
        return http.client.HTTPConnection(self.endpoint, timeout=WAIT_SECONDS)

    def note(self, asked, answer, own=()):
        self.transcript.append((asked, masked(answer, OWN | set(own))))

    def call(self, route, request="", own=(), skipped=(), method="POST", prefix="/v3/"):
        """`own` fields have each server's own values; `skipped` ones may be missing on one side."""
        body = request if isinstance(request, str) else json.dumps(request)
        self.connection.request(method, prefix + route, body, self.headers)
        response = self.connection.getresponse()
        lines = [json.loads(line) for line in response.read().splitlines()]
        lines = [{name: value for name, value in line.items() if name not in skipped} for line in lines]
        # etcd also sends CORS headers for every origin, and Quorate only for those in --cors.
        headers = [response.getheader(name) for name in ("content-type", "www-authenticate")]
        self.note(f"{method} {route} {body[:300]}", [response.status, headers, lines], own)
        return lines[0] if lines else None

    def stream(self, route, request):
        connection = self.connect()
        connection.request("POST", f"/v3/{route}", json.dumps(request), self.headers)
        try:
            yield from map(json.loads, connection.getresponse())
        finally:
            connection.close()

    def websocket(self, route, **options):
        return websocket.create_connection(f"ws://{self.endpoint}/v3/{route}", timeout=WAIT_SECONDS, http_no_proxy=["*"], **options)


def random_request(dice, depth=0):
    """The name of an operation and its request. Each list of a transaction has one operation: overlapping writes are judged otherwise."""
    def key():
        return b64(dice.choice("abcdef"))

    def number():
        return dice.choice([int, str])(dice.randrange(4))

    def some(**fields):
        return {name: value for name, value in fields.items() if dice.random() < 0.4}

    def operations():
        name, request = random_request(dice, depth + 1)
        return [{f"request_{name}": request}]

    name = dice.choice(["put", "put", "range", "delete_range"] + ["txn"] * (depth < 2))
    if name == "put":
        return name, {"key": key(), **some(value=base64.b64encode(dice.randbytes(dice.randrange(200))).decode(), prev_kv=True)}
    if name == "range":
        return name, {"key": key(), **some(range_end="AA==", limit=number(), sortOrder=dice.choice(["ASCEND", 2]), keys_only=True, count_only=True)}
    if name == "delete_range":
        return name, {"key": key(), **some(range_end=key(), prevKv=True)}
    target, field = dice.choice([("VERSION", "version"), ("CREATE", "create_revision"), ("MOD", "modRevision"), (4, "lease")])
    compare = {"key": key(), "target": target, field: number(), **some(result=dice.choice(["GREATER", "LESS", 3]))}
    return name, {"compare": [compare], "success": operations(), **some(failure=operations())}


def keys(server, seed, count):
    dice = random.Random(seed)
    for _ in range(count):
        name, request = random_request(dice)
        server.call("kv/" + name.replace("_", ""), request)
    for name in "ab":
        server.call("kv/put", {"key": b64(name), "value": b64(name)}, prefix="/v3beta/")
    for body in SPELLINGS:
        server.call("kv/range", body)
    for body in MALFORMED:
        server.call("kv/range", body, own=["message"])
    for size in (1_000_000, 1_600_000, 2_200_000):
        server.call("kv/put", {"key": b64("large"), "value": b64("x" * size)})
    server.call("kv/range", {"key": b64("large")})
    server.call("maintenance/hashkv")
    for revision in (5, 5, 99999):
        server.call("kv/compaction", {"revision": revision, "physical": True})
    for method, route in [("GET", "kv/range"), ("PUT", "watch"), ("OPTIONS", "kv/put"), ("POST", "kv/rangestream"), ("POST", "kv/range/"), ("GET", "")]:
        server.call(route, method=method)


def leases(server):
    for prefix in ("lease", "kv/lease"):
        for _ in range(2):
            server.call("lease/grant", {"ID": 2**63 - 1, "TTL": 600})
        server.call("kv/put", {"key": b64("leased"), "lease": str(2**63 - 1)})
        for _ in range(2):
            server.call(f"{prefix}/timetolive", {"ID": 2**63 - 1, "keys": True}, own=["TTL"])
            server.call(f"{prefix}/leases")
            server.call("lease/keepalive", '{"ID":"9223372036854775807"}\n{"ID":7}')
            server.call(f"{prefix}/revoke", {"ID": 2**63 - 1})
    server.call("lease/keepalive")


def watches(server, **options):
    create = {"create_request": {"key": b64("w"), "prev_kv": True, "watch_id": 5}}
    lines, socket = server.stream("watch", create), server.websocket("watch", **options)
    socket.send(json.dumps(create))
    for change in (None, "kv/put", "kv/put", "kv/deleterange"):
        if change:
            server.call(change, {"key": b64("w"), "value": b64("v")})
        server.note("watch", [next(lines), json.loads(socket.recv())])
    for request in ({"cancel_request": {"watch_id": 5}}, {"create_request": {"key": b64("w"), "range_end": b64("a"), "filters": ["NOPUT"]}}):
        socket.send(json.dumps(request))
        server.note(request, json.loads(socket.recv()))
    socket.close()


def locks(server):
    server.call("lease/grant", {"ID": 77, "TTL": 600})
    held = server.call("lock/lock", {"name": b64("lock"), "lease": 77}, skipped=["create_revision"])
    server.call("lock/unlock", {"key": held["key"]})
    name = {"name": b64("election")}
    server.call("election/leader", name)
    leader = server.call("election/campaign", {**name, "lease": 77, "value": b64("one")})["leader"]
    server.note("observe", next(server.stream("election/observe", name)))
    for _ in range(2):
        server.call("election/proclaim", {"leader": leader, "value": b64("two")})
        server.call("election/leader", name)
        server.call("election/resign", {"leader": leader})
    server.call("election/resign")


def cluster(server):
    own = ["ID", "peerURLs", "clientURLs"]
    server.call("cluster/member/list", own=own)
    server.call("cluster/member/add", {"peerURLs": ["nonsense"]})
    for verb in ("remove", "update", "promote"):
        server.call(f"cluster/member/{verb}", {"ID": 2**64 - 1, "peerURLs": ["http://127.0.0.1:1"]})
    # etcd learns its storage version some time after it has begun to serve.
    server.call("maintenance/status", skipped=["storageVersion"], own=["version", "dbSize", "dbSizeInUse", "leader", "raftIndex", "raftTerm", "raftAppliedIndex"])
    for action in ("ACTIVATE", "GET", "DEACTIVATE"):
        server.call("maintenance/alarm", {"action": action, "memberID": 1, "alarm": "NOSPACE"})
    server.call("maintenance/hash", own=["hash"])
    server.call("maintenance/defragment")
    server.call("maintenance/transfer-leadership", {"targetID": 1})
    for action in ("VALIDATE", "ENABLE", "CANCEL", 7):
        for version in ("nonsense", "3.5", "3.7.0"):
            server.call("maintenance/downgrade", {"action": action, "version": version})
    snapshot = b"".join(base64.b64decode(line["result"].get("blob", "")) for line in server.stream("maintenance/snapshot", {}))
    assert hashlib.sha256(snapshot[:-32]).digest() == snapshot[-32:]


def auth(server):
    def log_in(name):
        server.headers = {}
        server.headers = {"Authorization": server.call("auth/authenticate", {"name": name, "password": "secret"})["token"]}

    ann = 'ann "\u00e9\n'
    server.call("auth/enable")
    for name in ("root", ann):
        server.call("auth/user/add", {"name": name, "password": "secret"})
        server.call("auth/role/add", {"name": name})
        server.call("auth/user/grant", {"user": name, "role": name})
    server.call("auth/role/grant", {"name": ann, "perm": {"permType": "READWRITE", "key": b64("w")}})
    server.call("auth/enable")
    server.call("auth/authenticate", {"name": ann, "password": "wrong"})
    for server.headers in ({}, {"Authorization": "nonsense"}):
        server.call("kv/range", {"key": b64("w")})
    log_in(ann)
    server.call("kv/range", {"key": b64("a")})
    server.call("maintenance/snapshot")
    watches(server, subprotocols=["Bearer", server.headers["Authorization"]])
    log_in("root")
    for route in "status user/get user/list role/get role/list user/changepw role/revoke user/revoke role/delete user/delete disable".split():
        server.call(f"auth/{route}", {"name": ann, "role": ann, "key": b64("w"), "password": "other"})


def with_etcd3gw(endpoint):
    host, port = endpoint.split(":")
    client = etcd3gw.client(host, int(port), timeout=WAIT_SECONDS)
    assert client.status()["leader"] == client.members()[0]["ID"]
    assert client.create("gw/a", "1") and not client.create("gw/a", "2")
    assert client.replace("gw/a", "1", "2") and not client.replace("gw/a", "1", "3")
    [(value, pair)] = client.get("gw/a", metadata=True)
    events, cancel = client.watch_prefix("gw/", start_revision=int(pair["mod_revision"]))
    assert next(events)["kv"]["value"] == value == b"2"
    lease, large = client.lease(600), b"x" * 500_000
    client.put("gw/b", large, lease=lease)
    assert next(events)["kv"]["value"] == large
    assert [value for value, _ in client.get_prefix("gw/", sort_order="descend")] == [large, b"2"]
    assert lease.refresh() == 600 and lease.ttl() > 0 and lease.keys() == [b"gw/b"] and lease.revoke()
    assert next(events)["type"] == "DELETE" and lease.refresh() == -1
    cancel()
    with client.lock("gw") as lock:
        assert lock.is_acquired() and not client.lock("gw").acquire()
    assert client.delete_prefix("gw/") and not client.delete("gw/a")


def transcript(endpoint, seed, count):
    server = Server(endpoint)
    keys(server, seed, int(count))
    for part in (leases, watches, locks, cluster, auth):
        part(server)
    with_etcd3gw(endpoint)
    return server.transcript


def main(etcd, quorate, seed, count):
    pairs = list(zip(transcript(etcd, seed, count), transcript(quorate, seed, count), strict=True))
    different = [(asked, theirs, ours) for (asked, theirs), (_, ours) in pairs if theirs != ours]
    for asked, theirs, ours in different[:20]:
        print(f"{asked}\n  etcd:    {theirs!s:.700}\n  quorate: {ours!s:.700}")
    print(f"gateway: {len(pairs) - len(different)} of {len(pairs)} answers are equal")
    return 1 if different else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
