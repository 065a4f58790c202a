"""h2spec, the conformance suite of HTTP/2, against one member, in the clear and under TLS."""
import re
import subprocess
import tempfile
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree

from harness.processes import member_flags, spawn, until

# h2spec follows RFC 7540, which RFC 9113 has replaced.
PRIORITIES = "priorities are ignored; RFC 9113, 5.3.2 has dropped their rules"
CLOSED = "frames of a closed stream are ignored, as RFC 9113, 5.1 allows"
ANSWERED = f"the response may have closed the stream before the faulty frame arrives, and {CLOSED}"
# The checks that may fail, by their section and the start of their description.
MAY_FAIL = {
    ("http2/3.5", "Sends invalid connection preface"): "the port also serves HTTP/1.1, and answers other text with the status 400",
    ("http2/5.1", "closed: Sends a DATA frame"): CLOSED,
    ("http2/5.1", "half closed (remote): Sends a DATA frame"): ANSWERED,
    ("http2/5.3.1", "Sends HEADERS frame that depend on itself"): PRIORITIES,
    ("http2/5.3.1", "Sends PRIORITY frame that depend on itself"): PRIORITIES,
    ("http2/6.1", "Sends a DATA frame on the stream that is not in"): ANSWERED,
    ("http2/8.1.2.6", 'Sends a HEADERS frame with the "content-length"'): "a request that is answered already may end at any length",
}
# Only a failing check waits this long for a frame, so it allows for a busy machine.
TIMEOUT_SECONDS = 8


def reason_to_fail(section: str, description: str) -> str | None:
    return next((why for (at, start), why in MAY_FAIL.items() if at == section and description.startswith(start)), None)


def passes(h2spec: Path, report: Path, *flags: str) -> bool:
    line = [str(h2spec), "--host=127.0.0.1", "--path=/version", f"--timeout={TIMEOUT_SECONDS}", f"--junit-report={report}", *flags]
    subprocess.run(line, stdout=subprocess.DEVNULL, timeout=900, check=False)
    # The report quotes the bytes of frames, which XML may not allow.
    checks = list(ElementTree.fromstring(re.sub(r"[^\n -~]", "?", report.read_text(errors="replace"))).iter("testcase"))
    unexpected = 0
    for check in filter(len, checks):
        section, description = check.attrib["package"], check.attrib["classname"]
        why = reason_to_fail(section, description)
        unexpected += why is None
        print(f"{section} {description}: {why or 'FAILED: ' + ' '.join(''.join(check.itertext()).split())}", flush=True)
    print(f"{len(checks)} checks, {unexpected} unexpected failures", flush=True)
    return bool(checks) and not unexpected


def job(binary: Path, h2spec: Path, port: int) -> Iterator[tuple[str, bool]]:
    with tempfile.TemporaryDirectory(prefix="quorate-h2spec-") as name:
        home, client, peer = Path(name), f"http://127.0.0.1:{port}", f"http://127.0.0.1:{port + 1}"
        flags = member_flags("m", home / "data", f"{client},https://127.0.0.1:{port + 2}", peer)
        # Without a low limit of streams, h2spec would open a million for its check of that.
        line = [binary, "server", *flags, f"--initial-cluster=m={peer}", "--auto-tls", "--max-concurrent-streams=100"]
        member = spawn(line, home / "log")
        try:
            until(lambda: b'"true"' in urllib.request.urlopen(f"{client}/health", timeout=5).read(), "the member")
            yield "h2spec/clear", passes(h2spec, home / "clear.xml", f"--port={port}")
            yield "h2spec/tls", passes(h2spec, home / "tls.xml", f"--port={port + 2}", "--tls", "--insecure")
        finally:
            member.kill()
            member.wait()
