"""The processes, links and clients of the job `fleet`: a parent, and shops whose tenants keep writing."""
import base64
import json
import subprocess
import threading
import urllib.request
from pathlib import Path
from typing import Any

from harness.processes import member_flags, spawn, until
from sites import Proxy, Result, call, said

REQUEST_SECONDS = 10
WRITE_PAUSE_SECONDS = 1.5
TENANTS = ("till", "stock")
PASSWORD = "secret"


def post(port: int, path: str, body: object, token: str = "") -> Any:
    headers = {"x-quorate-console": "1"} | ({"authorization": token} if token else {})
    request = urllib.request.Request(f"http://127.0.0.1:{port}/{path}", json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request, timeout=REQUEST_SECONDS) as response:
        return json.load(response)


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def span(prefix: str) -> dict[str, str]:
    """The keys under a prefix that ends in a slash."""
    return {"key": encoded(prefix), "range_end": encoded(prefix[:-1] + "0")}


def read_prefix(port: int, prefix: str, token: str = "", serializable: bool = False) -> dict[str, str]:
    pairs = post(port, "v3/kv/range", span(prefix) | {"serializable": serializable}, token).get("kvs", [])
    return {base64.b64decode(it["key"]).decode(): base64.b64decode(it["value"]).decode() for it in pairs}


class Cluster:
    """A cluster of one member, on `port` and the next one."""

    def __init__(self, binary: Path, home: Path, name: str, port: int, *flags: str) -> None:
        self.binary = binary
        self.name = name
        self.port = port
        self.directory = home / name
        self.log = home / f"{name}.log"
        self.peer = f"http://127.0.0.1:{port + 1}"
        self.flags = flags
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        identity = member_flags(self.name, self.directory, f"http://127.0.0.1:{self.port}", self.peer)
        self.process = spawn([self.binary, "server", *identity, f"--initial-cluster={self.name}={self.peer}", *self.flags], self.log)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def ctl(self, *line: object) -> Result:
        return call(self.binary, "ctl", f"--endpoints=127.0.0.1:{self.port}", "--command-timeout=50s", *line)


class Shop(Cluster):
    """A site with its uplink, and a writer that notes which of its tenants' writes were acknowledged."""

    def __init__(self, parent: Cluster, name: str, port: int, term: str) -> None:
        # On a busy machine an adviser would predict its member's failure.
        flags = [f"--site-parent={name}=http://127.0.0.1:{port + 2}", "--bcrypt-cost=4", "--advice=off"]
        super().__init__(parent.binary, parent.directory.parent, name, port, *flags)
        self.uplink = Proxy(port + 2, parent.port)
        self.prefix = f"/{name}/"
        self.term = term
        self.tokens: dict[str, str] = {}
        # The number of each acknowledged transaction, by tenant.
        self.acknowledged: dict[str, list[int]] = {tenant: [] for tenant in TENANTS}
        self.closing = threading.Event()
        self.writer = threading.Thread(target=self.write, daemon=True)

    def token(self, user: str) -> str:
        return str(post(self.port, "v3/auth/authenticate", {"name": user, "password": PASSWORD})["token"])

    def request(self, user: str, route: str, body: object) -> Any:
        """After a failure the user logs in again, since the site may have restarted."""
        token = self.tokens.pop(user, None) or self.token(user)
        answer = post(self.port, f"v3/{route}", body, token)
        self.tokens[user] = token
        return answer

    def add_tenants(self) -> None:
        until(lambda: post(self.port, "v3/auth/status", {}), f"{self.name} serves")
        for tenant in TENANTS:
            said(self.ctl("quota", "set", f"{self.prefix}{tenant}/", "--bytes=1MiB"))
        for user in ("root", *TENANTS):
            post(self.port, "v3/auth/user/add", {"name": user, "password": PASSWORD})
            post(self.port, "v3/auth/role/add", {"name": user})
            post(self.port, "v3/auth/user/grant", {"user": user, "role": user})
        for tenant in TENANTS:
            post(self.port, "v3/auth/role/grant", {"name": tenant, "perm": {"permType": "READWRITE"} | span(f"{self.prefix}{tenant}/")})
        post(self.port, "v3/auth/enable", {})

    def write(self) -> None:
        """Each transaction adds a key, and overwrites the tenant's key `last`."""
        number = 0
        while not self.closing.wait(WRITE_PAUSE_SECONDS):
            number += 1
            tenant = TENANTS[number % len(TENANTS)]
            puts = [{"key": encoded(f"{self.prefix}{tenant}/{key}"), "value": encoded(str(number))} for key in (number, "last")]
            try:
                self.request(tenant, "kv/txn", {"success": [{"request_put": put} for put in puts]})
            except (OSError, ValueError):
                continue
            self.acknowledged[tenant].append(number)

    def writes(self) -> int:
        return sum(map(len, self.acknowledged.values()))

    def lost(self, keys: dict[str, str]) -> list[str]:
        """The acknowledged writes that `keys` lack. A write that failed may have taken effect."""
        lost = []
        for tenant, numbers in self.acknowledged.items():
            prefix = f"{self.prefix}{tenant}/"
            lost += [f"{prefix}{number}" for number in numbers if keys.get(f"{prefix}{number}") != str(number)]
            if int(keys.get(f"{prefix}last", 0)) < max(numbers):
                lost.append(f"{prefix}last")
        return lost
