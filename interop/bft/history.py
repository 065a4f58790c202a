"""etcd's Go client works through two signing proxies beside a real liar. The history is linearizable, and has only its writes."""
import contextlib
import json
import socket
import subprocess
import time
from pathlib import Path

from harness.processes import until

from .faults import WAIT_SECONDS, Cluster
from .liar import refusals
from .signed import call, output

LIAR, HONEST = 0, [1, 2, 3]
# After this long a signing client turns to the next member.
TURN_SECONDS = 1


def listens(address: str) -> bool:
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


def serve(cluster: Cluster, stack: contextlib.ExitStack, command: str, address: str, endpoints: list[str]) -> subprocess.Popen[bytes]:
    """Starts a signing `grpc-proxy` or a `gateway`."""
    pki = cluster.home / "pki"
    signing = [f"--trusted-root-file={pki}/root.pub", f"--signing-key-file={pki}/users/app/signing.key", f"--data-dir={cluster.home}"]
    keys = signing if command == "grpc-proxy" else []
    line = [str(cluster.binary), command, "start", f"--listen-addr={address}", f"--endpoints={','.join(endpoints)}", *keys]
    with (cluster.home / f"{command}.log").open("ab") as log:
        process = stack.enter_context(subprocess.Popen(line, stdout=log, stderr=log))
    stack.callback(process.kill)
    until(lambda: listens(address), f"the {command} does not listen")
    return process


def start_liar(cluster: Cluster, breakable: Path) -> None:
    cluster.kill(LIAR)
    with (cluster.home / f"n{LIAR}.log").open("ab") as log:
        cluster.running[LIAR] = subprocess.Popen([str(breakable), *cluster.line(LIAR)[1:], "--break=lies"], stdout=log, stderr=log)
    cluster.ready()


def start_proxies(cluster: Cluster, stack: contextlib.ExitStack) -> list[str]:
    """Two proxies that ask the liar next. It censors a session's first request, and replays the second.

    A proxy leaves a member that has censored it. So one of them sends its first request through a gateway to an honest
    member, and the gateway then ends.
    """
    censored, replayed, detour = (f"127.0.0.1:{cluster.port + more}" for more in (10, 11, 12))
    members = [cluster.client(member) for member in (LIAR, *HONEST)]
    serve(cluster, stack, "grpc-proxy", censored, members)
    gateway = serve(cluster, stack, "gateway", detour, [members[1]])

    def stays_with_gateway() -> bool:
        """False if the machine was so slow that the proxy may have moved on."""
        proxy = serve(cluster, stack, "grpc-proxy", replayed, [detour, members[0], *members[2:]])
        begun = time.monotonic()
        output(cluster.etcdctl, "--endpoints", replayed, "--command-timeout=30s", "lease", "grant", "600")
        if time.monotonic() - begun < TURN_SECONDS:
            return True
        proxy.kill()
        proxy.wait()
        return False

    until(stays_with_gateway, f"no request is confirmed within {TURN_SECONDS} s")
    gateway.kill()
    gateway.wait()
    return [censored, replayed]


def check(judge: Path, history: str) -> None:
    """The checker must accept the history, and refuse it with a write that no client made or with a stale read."""
    print(output(judge, "revision", stdin=history), end="", flush=True)
    operations = [json.loads(line) for line in history.splitlines()]
    read = next(one for one in operations if "read" in one["request"])
    end = max(one["return"] for one in operations)
    for rule, altered in (("RevisionGap", operations[1:]), ("RealTime", [*operations, read | {"invoke": end + 1, "return": end + 2}])):
        verdict = call(judge, "revision", stdin="\n".join(map(json.dumps, altered)))
        assert verdict.returncode == 1 and rule in verdict.stdout, f"no {rule}: {verdict.stdout}{verdict.stderr}"


def run(binary: Path, breakable: Path, etcdctl: Path, clients: Path, judge: Path, home: Path, port: int, seed: int, requests: int) -> None:
    cluster = Cluster(binary, etcdctl, home, port, {"require-signed-requests": "true"})
    output(binary, "pki", "issue", home / "pki", "--user", "app")
    with cluster.founded(), contextlib.ExitStack() as stack:
        liar = next(one["ID"] for one in json.loads(cluster.ctl("member list -w json"))["members"] if one["name"] == f"n{LIAR}")
        start_liar(cluster, breakable)
        line = [str(clients), f"-endpoints={','.join(start_proxies(cluster, stack))}", f"-witnesses={','.join(map(cluster.client, HONEST))}",
                f"-seed={seed}", f"-requests={requests}"]
        check(judge, subprocess.run(line, check=True, stdout=subprocess.PIPE, text=True, timeout=3 * WAIT_SECONDS + requests).stdout)
        lies = refusals(cluster, HONEST, liar)
        assert {"forged", "unsigned", "duplicate"} <= lies, f"the liar was refused only for {lies}"
