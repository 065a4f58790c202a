"""The server processes of one cell, their supervisor, and the commands of an operator."""
import json
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

PATIENCE_SECONDS = 120
Result = subprocess.CompletedProcess[str]


@dataclass
class Process:
    """A member or a joined store."""

    name: str
    home: Path
    port: int
    scheme: str
    flags: list[object] = field(default_factory=list)
    # The flags that say which cluster it founds or joins.
    membership: list[object] = field(default_factory=list)
    kind: str = "member"
    running: subprocess.Popen[bytes] | None = None

    @property
    def dir(self) -> Path:
        return self.home / self.name

    @property
    def files(self) -> Path:
        return self.dir / ("joined-store" if self.kind == "store" else "member/quorate")

    @property
    def client(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def peer(self) -> str:
        return f"{self.scheme}://127.0.0.1:{self.port + 1}"

    @property
    def keys(self) -> Path:
        return self.home / "pki" / ("stores" if self.kind == "store" else "members") / self.name

    @property
    def clock(self) -> Path:
        """A link to the seconds by which its wall clock is off."""
        return self.home / f"{self.name}.clock"


class Machine:
    """Runs processes, and starts again those that end, as a supervisor does."""

    def __init__(self, binary: Path, home: Path, clock_library: Path) -> None:
        self.binary, self.home, self.clock_library = binary, home, clock_library
        self.processes: list[Process] = []
        self.last_failure = ""

    def add(self, name: str, scheme: str, kind: str = "member") -> Process:
        self.processes.append(Process(name, self.home, 2379 + 100 * len(self.processes), scheme, kind=kind))
        return self.processes[-1]

    def environment(self, clock: Path) -> dict[str, str]:
        return {**os.environ, "LD_PRELOAD": str(self.clock_library), "CLOCK_STEP": str(clock)}

    def start(self, process: Process, *more: object) -> None:
        client = f"http://{process.client}"
        line = [self.binary, "server", "--name", process.name, "--data-dir", process.dir, "--listen-client-urls", client,
                "--advertise-client-urls", client, "--listen-peer-urls", process.peer, "--initial-advertise-peer-urls", process.peer,
                *process.flags, *process.membership, *more]
        with open(self.home / f"{process.name}.log", "ab") as log:
            process.running = subprocess.Popen([str(part) for part in line], stdout=log, stderr=log, env=self.environment(process.clock))

    def stop(self, *processes: Process, kill: bool = False) -> None:
        for process in processes:
            if running := process.running:
                running.kill() if kill else running.terminate()
                running.wait(PATIENCE_SECONDS)
            process.running = None

    def destroy(self, *processes: Process) -> None:
        """Their machines are lost, with the disks."""
        self.stop(*processes, kill=True)
        for process in processes:
            shutil.rmtree(process.dir, ignore_errors=True)

    def until(self, what: str, holds: Callable[[], object]) -> None:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while not holds():
            assert time.monotonic() < deadline, f"not in time: {what}. The last command that failed: {self.last_failure}"
            time.sleep(0.3)
            for process in self.processes:
                if process.running and process.running.poll():
                    self.start(process)

    def call(self, *line: object, environment: dict[str, str] | None = None, stdin: str = "") -> Result:
        done = subprocess.run([str(part) for part in (self.binary, *line)], check=False, capture_output=True, text=True,
                              input=stdin, timeout=PATIENCE_SECONDS, env=environment)
        if done.returncode:
            self.last_failure = f"{' '.join(map(str, line))}: {done.stdout[-1500:]}{done.stderr[-1500:]}"
        return done

    def must(self, *line: object, environment: dict[str, str] | None = None) -> str:
        done = self.call(*line, environment=environment)
        assert done.returncode == 0, self.last_failure
        return done.stdout


@dataclass
class Cluster:
    """The processes of one cluster."""

    machine: Machine
    processes: list[Process]
    has_regions: bool = False
    # The flags with which `ctl` signs a change, if the cluster requires that.
    signing: list[object] = field(default_factory=list)

    def of_kind(self, *kinds: str) -> list[Process]:
        return [process for process in self.processes if process.kind in kinds]

    def try_ctl(self, *line: object, at: Sequence[Process] = (), stdin: str = "") -> Result:
        asked = at or [member for member in self.of_kind("member") if member.running]
        endpoints = ",".join(member.client for member in asked)
        is_change = line[0] in ("put", "del", "compaction") or line[:2] == ("upgrade", "finalize")
        signing = self.signing if is_change else []
        return self.machine.call("ctl", "--endpoints", endpoints, *signing, *line, stdin=stdin)

    def ctl(self, *line: object, at: Sequence[Process] = ()) -> str:
        """Repeats a command until it succeeds, as an operator does while a cluster recovers."""
        done: list[Result] = []

        def succeeds() -> bool:
            done.append(self.try_ctl(*line, at=at))
            return done[-1].returncode == 0

        self.machine.until(f"ctl {' '.join(map(str, line))}", succeeds)
        return done[-1].stdout

    def findings(self, at: Sequence[Process] = ()) -> list[dict[str, str]] | None:
        said = self.try_ctl("doctor", "-w", "json", at=at).stdout
        if not said:
            return None
        self.machine.last_failure = f"doctor: {said}"
        return json.loads(said)

    def doctor_names(self, *codes: str, at: Sequence[Process] = ()) -> None:
        """Waits until the doctor reports one of these codes, with a remedy."""
        def is_named() -> bool:
            return any(finding["code"] in codes and finding["remedy"] for finding in self.findings(at) or [])

        self.machine.until(f"the doctor reports {' or '.join(codes)}", is_named)

    def doctor_is_content(self, *but: str) -> None:
        """Waits until the doctor has nothing but notes, and the codes in `but`."""
        def is_content() -> bool:
            found = self.findings()
            return found is not None and all(it["severity"].lower() == "note" or it["code"] in but for it in found)

        self.machine.until("the doctor finds nothing wrong", is_content)

    def leader(self) -> Process:
        members = [member for member in self.of_kind("member") if member.running]
        for row in json.loads(self.ctl("endpoint", "status", "-w", "json", at=members)):
            if row["Status"].get("leader") == row["Status"]["header"]["member_id"]:
                return next(member for member in members if member.client == row["Endpoint"])
        return members[0]

    def join(self, member: Process, *command: object) -> None:
        """Runs `member add` or `member replace`, and starts the member as that says."""
        others = [other for other in self.of_kind("member") if other.running and other is not member]
        said = self.ctl("member", *command, at=others)
        told = dict(line.split("=", 1) for line in said.splitlines() if line.startswith("ETCD_"))
        member.membership = ["--initial-cluster", told["ETCD_INITIAL_CLUSTER"].strip('"'), "--initial-cluster-state", "existing"]
        self.machine.start(member)
        self.machine.until(f"{member.name} votes", lambda: self.votes(member))

    def votes(self, member: Process) -> bool:
        listed = json.loads(self.try_ctl("member", "list", "-w", "json").stdout or "{}").get("members", [])
        return any(it.get("name") == member.name and not it.get("isLearner") for it in listed)
