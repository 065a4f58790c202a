"""Three members send traces to the OpenTelemetry Collector's own OTLP service. A disk that hangs has to show in the right span."""
import contextlib
import json
import os
import re
import secrets
import time
from pathlib import Path

from harness.processes import member_flags, until
from members import scratch

from .programs import fetch, key, run, running

CALLER = "00f067aa0ba902b7"
PUT, RANGE = "etcdserverpb.KV/Put", "etcdserverpb.KV/Range"
# Each span with its children, in the order of time.
WRITE = {PUT: ["front.admit", "raft.commit", "apply.wait", "apply.run"], "raft.commit": ["disk.write", "disk.sync"]}
READ = {RANGE: ["raft.read_index", "kv.read"]}
STATUS_ERROR = 2


def times(span):
    return int(span["startTimeUnixNano"]), int(span["endTimeUnixNano"])


def attributes(of):
    return {one["key"]: next(iter(one["value"].values())) for one in of.get("attributes", [])}


def assert_shape(spans, shape):
    assert set(spans) == set(shape).union(*shape.values()), f"spans: {list(spans)}"
    for parent, children in shape.items():
        assert {spans[child]["parentSpanId"] for child in children} == {spans[parent]["spanId"]}, f"not under {parent}: {spans}"
        begun, ended = times(spans[parent])
        moments = [begun, *(moment for child in children for moment in times(spans[child])), ended]
        assert moments == sorted(moments), f"the steps of {parent} overlap: {spans}"


class Traced:
    """n0 samples every call and logs text. The others sample only what callers ask for, and log JSON."""

    def __init__(self, binary, home, port):
        self.binary, self.home, self.collector = binary, home, f"127.0.0.1:{port + 6}"
        self.clients = [f"http://127.0.0.1:{port + 2 * i}" for i in range(3)]
        self.peers = [f"http://127.0.0.1:{port + 2 * i + 1}" for i in range(3)]

    def member(self, i, freezer):
        own = ["--distributed-tracing-sampling-rate=1000000", "--log-format=console"] if i == 0 else []
        return running(
            self.home / f"n{i}.log", self.binary, "server",
            *member_flags(f"n{i}", self.home / f"n{i}", self.clients[i], self.peers[i]),
            "--initial-cluster", ",".join(f"n{n}={peer}" for n, peer in enumerate(self.peers)),
            "--adaptive-election-timeout=false", "--enable-distributed-tracing", "--distributed-tracing-address", self.collector, *own,
            env=os.environ | {"LD_PRELOAD": str(freezer), "QUAKE_FREEZE": str(self.home / "frozen")})

    def call(self, i, verb, flags="01", trace=None):
        trace = trace or secrets.token_hex(16)
        fetch(f"{self.clients[i]}/v3/kv/{verb}", key("secret"), {"traceparent": f"00-{trace}-{CALLER}-{flags}"})
        return trace

    def counted(self, i, what):
        return float(re.search(rf"^quorate_trace_spans_{what}_total (.*)", fetch(f"{self.clients[i]}/metrics"), re.MULTILINE)[1])

    def spans(self, **wanted):
        """By name."""
        lines = (self.home / "spans.log").read_text().split("\n")[:-1]
        batches = [batch for line in lines for batch in json.loads(line)["resourceSpans"]]
        spans = [span | attributes(batch["resource"]) for batch in batches for span in batch["scopeSpans"][0]["spans"]]
        return {span["name"]: span for span in spans if all(span.get(field) == value for field, value in wanted.items())}

    def received(self, trace, root=PUT):
        until(lambda: self.spans(traceId=trace, name=root), f"the span {root}")
        return self.spans(traceId=trace)

    def serves_without_collector(self):
        for client in self.clients:
            until(lambda: fetch(f"{client}/readyz"), "a member")
        self.call(1, "put")
        until(lambda: self.counted(1, "dropped") == 7, "dropped spans")

    def follows_callers(self):
        until(lambda: self.call(0, "range") and self.counted(0, "exported"), "the collector")
        unsampled = self.call(0, "put", flags="00")
        for i in range(3):
            before, trace, after = time.time_ns(), self.call(i, "put"), time.time_ns()
            spans = self.received(trace)
            assert_shape(spans, WRITE)
            root = spans[PUT]
            assert before <= times(root)[0] <= after, f"the call was from {before} to {after}: {root}"
            assert (root["parentSpanId"], root["service.name"], root["service.instance.id"]) == (CALLER, "etcd", f"n{i}"), root
            assert attributes(root)["rpc.grpc.status_code"] == "0", root
            assert_shape(self.received(self.call(i, "range"), RANGE), READ)
        assert not self.spans(traceId=unsampled), "a call was traced against its traceparent"

    def samples_by_rate(self):
        run(self.binary, "ctl", "--endpoints", self.clients[1], "put", "secret", "")
        self.received(self.call(1, "put"))
        assert not self.spans(parentSpanId=None), "a call was sampled at the rate 0"
        run(self.binary, "ctl", "--endpoints", self.clients[0], "put", "secret", "")
        root = until(lambda: self.spans(parentSpanId=None, name=PUT), "a sampled call")[PUT]
        assert_shape(self.received(root["traceId"]), WRITE)

    def shows_hung_disk(self):
        """A put through the member just before leaves its log idle, so the sync that hangs is that of the traced put."""
        trace = secrets.token_hex(16)
        self.call(0, "put")
        (self.home / "frozen").touch()
        with contextlib.suppress(OSError):
            self.call(0, "put", trace=trace)
        (self.home / "frozen").unlink()
        spans = self.received(trace)
        failed = {name for name, span in spans.items() if span["status"].get("code") == STATUS_ERROR}
        assert failed == {PUT, "raft.commit", "disk.sync"} and "apply.wait" not in spans, spans
        begun, ended = times(spans["disk.sync"])
        assert ended - begun > 0.3e9, spans
        print(f"a hung disk is {(ended - begun) / 1e9:.1f} s of disk.sync", flush=True)

    def logs_in_both_formats(self):
        said = [json.loads(line)["msg"] for line in (self.home / "n1.log").read_text().splitlines()]
        assert len([line for line in said if line.startswith("spans are")]) == 2, f"one line for the outage, one for its end: {said}"
        assert re.search(r"^[^{\n]*ready to serve client requests", (self.home / "n0.log").read_text(), re.MULTILINE), "n0 logs no text"


def relay_configuration(listen, onward):
    """For a whole Collector. Without queue and retries it answers a member only when the spans have gone on, or failed to."""
    exporter = {"endpoint": onward, "tls": {"insecure": True}, "compression": "none",
                "sending_queue": {"enabled": False}, "retry_on_failure": {"enabled": False}}
    return json.dumps({
        "receivers": {"otlp": {"protocols": {"grpc": {"endpoint": listen}}}},
        "exporters": {"otlp_grpc": exporter},
        "service": {"pipelines": {"traces": {"receivers": ["otlp"], "exporters": ["otlp_grpc"]}}, "telemetry": {"metrics": {"level": "none"}}},
    })


def check(binary, collector, freezer, port, otelcol):
    """`otelcol`, if given, stands between the members and `collector`."""
    with scratch("quorate-traces-") as home, contextlib.ExitStack() as stack:
        traced = Traced(binary, Path(home), port)
        members = [stack.enter_context(traced.member(i, freezer)) for i in range(3)]
        traced.serves_without_collector()
        last_hop = f"127.0.0.1:{port + 7}" if otelcol else traced.collector
        stack.enter_context(running(traced.home / "spans.log", collector, "-listen", last_hop))
        if otelcol:
            (traced.home / "otelcol.yaml").write_text(relay_configuration(traced.collector, last_hop))
            stack.enter_context(running(traced.home / "otelcol.log", otelcol, "--config", traced.home / "otelcol.yaml"))
        traced.follows_callers()
        traced.samples_by_rate()
        traced.shows_hung_disk()
        last = until(lambda: traced.call(1, "put"), "a put after the disks are back")
        members[1].terminate()
        members[1].wait()
        traced.received(last)
        traced.logs_in_both_formats()
        assert "secret" not in (traced.home / "spans.log").read_text(), "a span names a key"
