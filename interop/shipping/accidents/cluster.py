"""A control plane with its controllers and an archive, and the way from `ctl history` to the end of an undo."""
import contextlib
import copy
import json
import os
import re
import urllib.error
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from harness.processes import until

from ..control_plane import Api, control_plane
from ..programs import WAIT_SECONDS, run
from ..undo import command_in, printed

# No node has a kubelet, so the controllers that watch over nodes would taint them and detach their volumes.
CONTROLLERS = "*,-nodelifecycle,-ttl,-attachdetach"
# The metadata that belongs to one life of an object.
LIFE = ("uid", "resourceVersion", "generation", "creationTimestamp")


class Cluster:
    def __init__(self, api: Api, binary: Path, home: Path) -> None:
        self.api = api
        self.binary = binary
        self.home = home
        self.environment = os.environ | {"KUBECONFIG": str(api.kubeconfig), "HOME": str(home), "TMPDIR": str(home)}

    def run(self, *command: object) -> str:
        return str(run(*command, env=self.environment))

    def get(self, path: str) -> Any:
        """The object, or None if it is absent."""
        try:
            return self.api(path)
        except urllib.error.HTTPError as error:
            if error.code != 404:
                raise
            return None

    def revision(self) -> int:
        return int(json.loads(printed(self.binary, "ctl", "--command-timeout=60s", "get", "none", "-w", "json"))["header"]["revision"])

    def compact(self) -> None:
        """Compacts all of the history, and waits until the archive has it."""
        self.run(self.binary, "ctl", "--command-timeout=60s", "put", "/compacted", "up to here")
        revision = self.revision()
        self.run(self.binary, "ctl", "--command-timeout=60s", "compact", revision)

        def is_archived() -> bool:
            ends = re.findall(r"revision \d+ to (\d+)", run(self.binary, "backup", "list", self.home / "archive", check=False))
            return any(int(end) >= revision for end in ends)

        until(is_archived, "the archive", WAIT_SECONDS)

    def shown(self, command: list[object], check: bool = True) -> str:
        """Runs a command of ours, and prints its output without the list of changes."""
        output = str(run(*command, check=check, env=self.environment))
        print("$", *command)
        print(*(line for line in output.splitlines() if not re.match(r'\d+ |.*"progress"', line)), sep="\n", flush=True)
        return output

    def offered_undo(self, subject: str = "", since: int = 0) -> list[object]:
        """The undo that `history` offers for `subject`, in the archive if it leads there. Of several it is the one that covers the most.

        Their order depends on the pauses between deletions, which a busy machine stretches.
        """
        notes = self.shown([self.binary, "ctl", "--command-timeout=60s", "history", "/registry/", "--prefix", *([f"--since={since}"] if since else [])])
        if "are compacted" in notes:
            notes = self.shown(command_in(notes, self.binary))
        offers = re.findall(rf"to bring back {subject}.* It covers (\d+) of .*\n(.*)", notes)
        assert offers, f"no undo is offered for {subject!r}"
        return command_in(max(offers, key=lambda it: int(it[0]))[1], self.binary)

    def undo(self, command: list[object]) -> str:
        """Runs a preview, and the `--apply` that it prints. Both must succeed. Returns the preview."""
        preview = self.shown(command)
        self.shown(self.apply_in(preview))
        return preview

    def apply_in(self, preview: str) -> list[object]:
        return command_in(preview.splitlines()[-1], self.binary)

    def snapshot(self, paths: list[str], manager: str) -> dict[str, Any]:
        """What an undo must keep of each object. A reference by UID becomes the path of its target, which must be among them."""
        found = {path: self.get(path) for path in paths}
        owners = {it["metadata"]["uid"]: path for path, it in found.items() if it}
        return {path: it and lasting(it, manager, owners) for path, it in found.items()}

    def expect(self, before: dict[str, Any], manager: str) -> None:
        """Waits until the objects equal their snapshot, which controllers may have to complete."""
        def differences() -> list[str]:
            now = self.snapshot(list(before), manager)
            return [line for path in before for line in compare(path, before[path], now[path])]

        try:
            until(lambda: not differences(), "the objects as they were", WAIT_SECONDS)
        except AssertionError as error:
            raise AssertionError("\n".join(differences())) from error


def lasting(found: Any, manager: str, owners: dict[str, str]) -> Any:
    """The object without its status and the metadata of its life. Of its field managers only `manager` stays."""
    kept = copy.deepcopy(found)
    kept.pop("status", None)
    metadata = kept["metadata"]
    for field in LIFE:
        metadata.pop(field, None)
    entries = metadata.get("managedFields", [])
    metadata["managedFields"] = [{**it, "time": None} for it in entries if it["manager"] == manager]
    if kept["kind"] == "PersistentVolumeClaim":
        # A claim returns with its volume's name, so the controller no longer chooses it.
        metadata.get("annotations", {}).pop("pv.kubernetes.io/bound-by-controller", None)
    claim = kept.get("spec", {}).get("claimRef", {})
    claim.pop("resourceVersion", None)
    for reference in [*metadata.get("ownerReferences", []), claim]:
        if "uid" in reference:
            reference["uid"] = owners.get(reference["uid"], f"the absent {reference['uid']}")
    return kept


def compare(path: str, before: Any, now: Any) -> Iterator[str]:
    if isinstance(before, dict) and isinstance(now, dict):
        for name in sorted(before | now):
            yield from compare(f"{path} {name}", before.get(name), now.get(name))
    elif before != now:
        yield f"{path}: was {before!s:.600}, is {now!s:.600}"


@contextlib.contextmanager
def started(binary: Path, home: Path) -> Iterator[Cluster]:
    """Only the test compacts."""
    run("ip", "link", "set", "lo", "up")
    with control_plane(binary, home, [f"--archive-to={home}/archive"], ["--etcd-compaction-interval=0"], CONTROLLERS, disabled_admission="") as api:
        until(lambda: "\n  restorable " in run(binary, "backup", "list", home / "archive", check=False), "the archive's first full backup", WAIT_SECONDS)
        yield Cluster(api, binary, home)
