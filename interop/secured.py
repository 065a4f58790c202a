"""Runs a client's script against three members with authentication and TLS, and kills their leader when the script asks.

A script gets the endpoint of a follower, root's password in INTEROP_PASSWORD and the certificate to trust in INTEROP_CA. When it prints
`kill the leader`, it reads a line: by then another member leads, and the killed one is back.
"""
import json
import os
import subprocess
import tempfile
import threading
import time

from harness.processes import member_flags

PASSWORD = "secret"
WAIT_SECONDS = 60
SCRIPT_SECONDS = 240


class Cluster:
    def __init__(self, binary, etcdctl, home, port):
        self.binary, self.etcdctl, self.home = binary, etcdctl, home
        self.ca = certificate(home)
        self.endpoints = [f"127.0.0.1:{port + 2 * i}" for i in range(3)]
        self.peers = [f"http://127.0.0.1:{port + 2 * i + 1}" for i in range(3)]
        self.processes = [self.start(member) for member in range(3)]

    def start(self, member):
        url = f"https://{self.endpoints[member]}"
        verb = [] if self.binary.name == "etcd" else ["server"]
        tls = ["--cert-file", self.ca, "--key-file", f"{self.home}/key.pem"]
        initial = ",".join(f"n{i}={peer}" for i, peer in enumerate(self.peers))
        with open(f"{self.home}/n{member}.log", "ab") as log:
            return subprocess.Popen(
                [self.binary, *verb, *tls, *member_flags(f"n{member}", f"{self.home}/n{member}", url, self.peers[member]),
                 "--bcrypt-cost", "4", "--initial-cluster", initial, "--strict-reconfig-check=false"], stdout=log, stderr=log)

    def ctl(self, member, *arguments, check=True):
        tls = ["--cacert", self.ca]
        line = [self.etcdctl, "--endpoints", self.endpoints[member], *tls, "--user", f"root:{PASSWORD}", *arguments]
        return subprocess.run(line, capture_output=True, text=True, timeout=WAIT_SECONDS, check=check)

    def await_serving(self, members):
        deadline = time.monotonic() + WAIT_SECONDS
        for member in members:
            while (done := self.ctl(member, "get", "ready", check=False)).returncode != 0:
                assert time.monotonic() < deadline, f"n{member} does not serve: {done.stderr}"

    def leader(self):
        deadline = time.monotonic() + WAIT_SECONDS
        while time.monotonic() < deadline:
            for member in range(3):
                status = json.loads(self.ctl(member, "endpoint", "status", "-w", "json").stdout)[0]["Status"]
                if status.get("leader") == status["header"]["member_id"]:
                    return member
        raise AssertionError("nobody leads")

    def kill_leader(self, spared):
        """Not all clients connect again, so the script's own member hands over if it has come to lead."""
        while (leader := self.leader()) == spared:
            members = json.loads(self.ctl(spared, "member", "list", "-w", "json").stdout)["members"]
            self.ctl(spared, "move-leader", next(f"{member['ID']:x}" for member in members if member["name"] != f"n{spared}"))
        self.kill(leader)
        self.await_serving({0, 1, 2} - {leader})
        self.processes[leader] = self.start(leader)
        self.await_serving([leader])

    def kill(self, member):
        self.processes[member].kill()
        self.processes[member].wait()


def certificate(home):
    """One that is signed by itself. It is no authority's, which the Rust client would not take from a server."""
    subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=localhost",
                    "-addext", "basicConstraints=critical,CA:FALSE",
                    "-addext", "subjectAltName=IP:127.0.0.1,DNS:localhost", "-keyout", f"{home}/key.pem", "-out", f"{home}/cert.pem"], check=True, capture_output=True)
    return f"{home}/cert.pem"


def attend(cluster, command):
    """Whether the script passes, and has had a leader killed."""
    follower, killed = (cluster.leader() + 1) % 3, False
    variables = {**os.environ, "INTEROP_PASSWORD": PASSWORD, "INTEROP_CA": cluster.ca}
    with subprocess.Popen([*command, cluster.endpoints[follower]], env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as script:
        watchdog = threading.Timer(SCRIPT_SECONDS, script.kill)
        watchdog.daemon = True
        watchdog.start()
        for line in script.stdout:
            if line == "kill the leader\n":
                cluster.kill_leader(spared=follower)
                killed = True
                print(file=script.stdin, flush=True)
            else:
                print(line, end="", flush=True)
    watchdog.cancel()
    return script.returncode == 0 and killed


def run(binary, etcdctl, port, command):
    """Whether the script passes on a cluster of its own."""
    with tempfile.TemporaryDirectory(prefix="quorate-secured-") as home:
        cluster = Cluster(binary, etcdctl, home, port)
        try:
            cluster.await_serving(range(3))
            cluster.ctl(0, "user", "add", f"root:{PASSWORD}")
            cluster.ctl(0, "auth", "enable")
            cluster.await_serving(range(3))
            return attend(cluster, command)
        finally:
            for member in range(3):
                cluster.kill(member)
