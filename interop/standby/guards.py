"""What keeps a standby and its take-over from harming etcd and its clients."""
import shutil
import socket
from concurrent.futures import ThreadPoolExecutor

from harness.processes import until

from .clusters import Clusters, encoded
from .stories import Load

CERTIFICATE = ["--cert-file=peer.pem", "--key-file=peer.key"]
LIMITS = ["--quota-backend-bytes=3000000000", "--max-request-bytes=2000000", "--max-txn-ops=129"]
STRICT = [*CERTIFICATE, *LIMITS, "--trusted-ca-file=ca.pem", "--client-cert-auth"]


def await_agreement(both: Clusters) -> None:
    revision = both.must(0, "kv/put", key=encoded("k"))["header"]["revision"]
    until(lambda: f"at revision {revision}," in (said := both.ctl("standby", "status", "--compare")) and ": agrees" in said, "agreement")


def rehearsal(both: Clusters, _: Load) -> None:
    """The dry run finds what differs, a failed hook lifts the fence, and an etcd that returns is reported."""
    (standby,) = both.standbys
    secure = f"https://127.0.0.1:{both.ports[0] + 2}"
    spare = ("127.0.0.2", both.ports[0])
    tls = [f"--cacert={both.home}/ca.pem", f"--cert={both.home}/peer.pem", f"--key={both.home}/peer.key"]
    has_v2 = both.minor < 6
    # With --client-cert-auth, a plain port on loopback may only accompany TLS on the network. Nothing dials that port.
    own = f"--listen-client-urls={both.url(standby)},https://0.0.0.0:0"

    def start_etcd() -> None:
        both.start([0], *STRICT, f"--listen-client-urls={both.url(0)},{secure}", f"--advertise-client-urls={secure}", *["--enable-v2"] * has_v2)

    def start_standby(*flags: str) -> None:
        both.start([standby], own, f"--listen-takeover-urls={secure},http://{spare[0]}:{spare[1]}", *flags)

    def says(text: str, *flags: str) -> None:
        until(lambda: text in both.ctl(*tls, "standby", "take-over", *["--accept=v2-store"] * has_v2, *flags), text)

    def take_over() -> None:
        says("serving at the source's client addresses", f"--stop-hook=kill -9 {both.running[0].pid} || true")
        both.running.pop(0).wait()
        both.tokens.clear()

    start_etcd()
    start_standby(*CERTIFICATE)
    both.add_learner()
    both.must(0, "auth/user/add", name="root", password="secret")
    both.must(0, "auth/user/grant", user="root", role="root")
    both.must(0, "auth/enable")
    await_agreement(both)
    differences = f"--accept client-certificates,certificate-users,{'v2-store,' * has_v2}quota,request-size,txn-ops"
    until(lambda: differences in both.ctl(*tls, "standby", "take-over", "--dry-run"), "the differences")
    both.kill([standby])
    start_standby(*STRICT)
    with socket.create_server(spare):
        says("it is in use, and the source does not answer there", "--dry-run")
    says("nothing was changed", "--dry-run")
    says("is no executable command", "--dry-run", "--stop-hook=./no-such-hook")
    says("--check-hook failed for n0", "--dry-run", "--check-hook=false")
    says("the source accepts writes", "--stop-hook=false")
    await_agreement(both)

    take_over()
    # A finished member would not leave etcd's address.
    both.kill([standby])
    both.start([standby], *STRICT, f"{own},{secure}")
    until(lambda: "has no --listen-takeover-urls" in both.ctl(*tls, "standby", "go-back", "--start-hook=false", "--timeout=1s"), "the refusal")
    assert "Returning" not in both.ctl("standby", "status")
    both.kill([standby])
    start_standby(*STRICT)
    says("serving at the source's client addresses")
    with ThreadPoolExecutor() as pool:
        going_back = pool.submit(both.ctl, *tls, "standby", "go-back", f"--start-hook=touch {both.home}/start")
        until((both.home / "start").exists, "the start hook")
        start_etcd()
        assert "the source accepts writes" in going_back.result()
    await_agreement(both)

    # The host restarts, and etcd comes first.
    take_over()
    both.kill([standby])
    start_etcd()
    both.must(0, "maintenance/status")
    start_standby(*STRICT)
    codes = ("standby-source-returned", "standby-address-unserved")
    until(lambda: all(code in both.ctl("doctor") for code in codes), "the findings")
    until(lambda: socket.create_connection(spare).close() is None, "the address that is free")
    (fence,) = both.must(0, "maintenance/alarm")["alarms"]
    both.kill([0])
    until(lambda: not any(code in both.ctl("doctor") for code in codes), "the end of the findings")
    both.kill([standby])
    start_etcd()
    both.must(0, "maintenance/alarm", action="DEACTIVATE", **fence)


def learner_life(both: Clusters, _: Load) -> None:
    """The learner remembers etcd's URLs, leaves when promoted, may be added again, and refuses another log."""
    (standby,) = both.standbys
    both.start([0, standby])
    learner = both.add_learner()
    await_agreement(both)
    until(lambda: "learner: " in both.ctl("standby", "status"), "the report")
    both.must(0, "cluster/member/promote", ID=learner)
    until(lambda: "has removed itself" in both.ctl("standby", "status"), "the removal")
    both.kill([0, standby])
    both.start([0])
    # No member listens at this URL.
    both.start([standby], f"--standby-of-etcd={both.learner_url(0)}")
    learner = both.add_learner()
    await_agreement(both)
    until(lambda: f"learner: {int(learner):x}" in both.ctl("standby", "status"), "the report")

    # It is promoted while it is down, and etcd's only member needs its vote.
    both.kill([standby])
    both.must(0, "cluster/member/promote", ID=learner)
    until(lambda: not both.metric(0, "etcd_server_is_leader"), "the loss of the quorum")
    both.start([standby])
    until(lambda: len(both.ask(0, "cluster/member/list").get("members", [])) == 1, "the removal")
    learner = both.add_learner()
    await_agreement(both)
    until(lambda: f"learner: {int(learner):x}" in both.ctl("standby", "status"), "the report")

    # etcd starts over with the same cluster id, and its log outgrows the standby's.
    position = both.source_index()
    both.kill([0])
    shutil.rmtree(both.home / "n0")
    both.start([0])
    for _index in range(position + 10):
        both.must(0, "kv/put", key=encoded("other"))
    both.add_learner()
    until(lambda: "never had the learner" in both.ctl("standby", "status"), "the halt")
    assert not both.ctl("get", "other", "--consistency=s")
