"""A parent and 20 sites with tenants pass through a weekend without power, a day without the link, and a restore of the parent.

The terms are shortened. Only the restore has an operator, who types the commands that the parent's doctor names. At each stage the
console must show exactly the sites that are in trouble, and at the end both sides must have every acknowledged write.
"""
import json
import re
import shutil
import subprocess
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from fleet_world import Cluster, Shop, encoded, post, read_prefix
from harness.processes import until
from sites import call, said

SHOPS = 20
SHORT_TERM = "20s"
LONG_TERM = "72h"
# The shops that the operator or the installer deals with at once.
SHOPS_AT_ONCE = 4
# On a busy machine any shop may rightly report this. console/fleet.mjs excuses it too.
BUSY_MACHINE = {"disk-slow"}


class Fleet:
    """The parent `hq` and its shops. Every fourth shop has a term that outlasts the outages."""

    def __init__(self, binary: Path, port: int, home: Path, pictures: Path | None) -> None:
        self.home = home
        self.pictures = pictures
        self.hq = Cluster(binary, home, "hq", port)
        self.shops = [Shop(self.hq, f"shop{nth:02}", port + 2 + 3 * nth, SHORT_TERM if nth % 4 else LONG_TERM) for nth in range(SHOPS)]

    def each(self, work: Callable[[Shop], object]) -> None:
        with ThreadPoolExecutor(SHOPS_AT_ONCE) as pool:
            list(pool.map(work, self.shops))

    def page(self) -> Any:
        """The data of the console's Sites page."""
        return post(self.hq.port, "ui/api", "sites")

    def shows(self, stage: str, troubles: dict[Shop, tuple[str, str]], picture: bool = True) -> None:
        """Waits until the console has exactly these shops in trouble, each with its condition and a finding, and the others healthy."""
        seen: dict[str, tuple[str, set[str]]] = {}

        def is_shown() -> bool:
            seen.clear()
            for site in self.page()["sites"]:
                findings = site["findings"] + (site["report"] or {}).get("findings", [])
                codes = {finding["code"] for finding in findings}
                is_excused = site["condition"] == "troubled" and codes <= BUSY_MACHINE
                seen[site["name"]] = ("healthy" if is_excused else site["condition"], codes)
            wanted = {shop.name: troubles.get(shop, ("healthy", "")) for shop in self.shops}
            return seen.keys() == wanted.keys() and all(
                seen[name][0] == condition and code in seen[name][1] | {""} for name, (condition, code) in wanted.items())

        try:
            until(is_shown, f"the console shows the stage {stage}")
        except AssertionError as error:
            raise AssertionError(f"it shows {seen}") from error
        if self.pictures and picture:
            script = Path(__file__).parent / "console" / "fleet.mjs"
            line = ["node", script, f"http://127.0.0.1:{self.hq.port}", self.pictures, stage, *(shop.name for shop in troubles)]
            assert subprocess.run([str(part) for part in line], timeout=600, check=False).returncode == 0, f"the page at the stage {stage}"

    def serve(self, shops: list[Shop]) -> None:
        """Waits until each of these shops has acknowledged further writes."""
        before = {shop: shop.writes() for shop in shops}
        until(lambda: all(shop.writes() >= count + 2 for shop, count in before.items()), "the shops take writes")

    def advice(self, code: str) -> dict[str, list[str]]:
        """The commands that the doctor's finding of this code names, by the word after `site`. Empty without such a finding."""
        findings = json.loads(said(self.hq.ctl("doctor", "-w", "json")))
        remedies = " ".join(finding["remedy"] for finding in findings if finding["code"] == code)
        return {command.split()[1]: command.split() for command in re.findall(r"`(?:quorate ctl )?(site [^`]*)`", remedies)}

    def type(self, command: list[str], shop: Shop, *flags: str, prefix: str = "") -> None:
        words = {"NAME": shop.name, "PREFIX": prefix or shop.prefix}
        said(self.hq.ctl(*(words.get(word, word) for word in command), *flags))


def outage(shop: Shop) -> tuple[str, str]:
    return "silent", "site-grant-lapsed" if shop.term == SHORT_TERM else "site-cut-off"


def opening(fleet: Fleet) -> None:
    hq = fleet.hq
    hq.start()
    until(lambda: post(hq.port, "v3/kv/put", {"key": encoded("/config/currency"), "value": encoded("EUR")}), "the parent serves")

    def install(shop: Shop) -> None:
        said(hq.ctl("site", "add", shop.name, "--insecure"))
        said(hq.ctl("quota", "set", shop.prefix, "--bytes=4MiB"))
        shop.start()
        shop.add_tenants()
        said(hq.ctl("site", "share", "/config/", shop.name, "--read-only"))
        said(hq.ctl("site", "grant", shop.prefix, shop.name, f"--term={shop.term}"))
        shop.writer.start()

    fleet.each(install)
    fleet.serve(fleet.shops)
    fleet.shows("opening", {})
    said(call(hq.binary, "backup", "save", f"file://{fleet.home}/backups", f"--endpoints=127.0.0.1:{hq.port}"))


def full_tenant(fleet: Fleet) -> None:
    """Only the site has a finding, and the tenant itself ends it."""
    shop = fleet.shops[7]
    key = {"key": encoded(f"{shop.prefix}stock/photo")}
    until(lambda: shop.request("stock", "kv/put", key | {"value": encoded("x" * 860_000)}), "the tenant fills its quota")
    fleet.shows("full-tenant", {shop: ("troubled", "tenant-quota-low")})
    until(lambda: shop.request("stock", "kv/deleterange", key), "the tenant deletes the key")


def weekend(fleet: Fleet) -> None:
    """The shops lose their power with a backlog."""
    closed = fleet.shops[:8]
    for shop in closed:
        shop.uplink.is_cut = True
    fleet.serve(closed)
    for shop in closed:
        shop.kill()
        shop.uplink.is_cut = False
    fleet.shows("weekend", {shop: outage(shop) for shop in closed})
    for shop in closed:
        shop.start()
    fleet.serve(fleet.shops)
    fleet.shows("monday", {})


def day_without_link(fleet: Fleet) -> None:
    cut = fleet.shops[6:14]
    for shop in cut:
        shop.uplink.is_cut = True
    fleet.serve(cut)
    fleet.shows("no-link", {shop: outage(shop) for shop in cut})
    fleet.serve([shop for shop in fleet.shops if shop.term == LONG_TERM or shop not in cut])
    for shop in cut:
        shop.uplink.is_cut = False
    fleet.serve(fleet.shops)
    fleet.shows("linked-again", {}, picture=False)


def restore(fleet: Fleet) -> None:
    """The backup is that of the opening, so most writes exist only at the shops."""
    hq = fleet.hq
    hq.kill()
    shutil.rmtree(hq.directory)
    said(call(hq.binary, "backup", "restore", fleet.home / "backups", "--name=hq", f"--data-dir={hq.directory}",
              f"--initial-cluster=hq={hq.peer}", f"--initial-advertise-peer-urls={hq.peer}"))
    hq.start()
    fleet.shows("restored", dict.fromkeys(fleet.shops, ("not-added", "site-refused")))
    commands = until(lambda: fleet.advice("site-refused"), "the doctor says how to add the shops")

    def add_again(shop: Shop) -> None:
        fleet.type(commands["add"], shop, "--insecure")
        fleet.type(commands["share"], shop, "--read-only", prefix="/config/")
        fleet.type(commands["grant"], shop, f"--term={shop.term}")

    fleet.each(add_again)
    fleet.shows("withheld", dict.fromkeys(fleet.shops, ("troubled", "site-prefix-withheld")))
    # The doctor's command names the first shop, and moves on once that serves.
    recovered: list[list[str]] = []

    def recover_next() -> bool:
        command = fleet.advice("site-prefix-withheld").get("recover")
        if command and command not in recovered:
            said(hq.ctl(*command, "--overwrite"))
            recovered.append(command)
        return len(recovered) == SHOPS

    until(recover_next, "the doctor has named every shop's command", 30 * SHOPS)
    fleet.serve(fleet.shops)
    fleet.shows("recovered", {})


def closing(fleet: Fleet) -> None:
    for shop in fleet.shops:
        shop.closing.set()

    def check(shop: Shop) -> None:
        shop.writer.join()
        own = until(lambda: read_prefix(shop.port, shop.prefix, shop.token("root")), f"{shop.name} serves its keys")
        assert not shop.lost(own), f"lost: {shop.lost(own)}"
        until(lambda: read_prefix(fleet.hq.port, shop.prefix, serializable=True) == own, f"the parent has the keys of {shop.name}")

    fleet.each(check)
    print(f"acknowledged transactions: {sum(shop.writes() for shop in fleet.shops)}; none is lost", flush=True)


def run(binary: Path, port: int, pictures: Path | None) -> Iterator[tuple[str, bool]]:
    """Yields each stage's name and whether it passed. With `pictures`, Chromium renders the console at each stage."""
    with tempfile.TemporaryDirectory(prefix="quorate-fleet-") as home:
        fleet = Fleet(binary, port, Path(home), pictures)
        try:
            for stage in (opening, full_tenant, weekend, day_without_link, restore, closing):
                began = time.monotonic()
                try:
                    stage(fleet)
                except AssertionError:
                    logs = [f"--- {it.log.name}\n{it.log.read_text(errors='replace')[-2000:]}" for it in (fleet.hq, fleet.shops[7]) if it.process]
                    print(*logs, traceback.format_exc(), sep="\n", flush=True)
                    yield f"fleet/{stage.__name__}", False
                    return
                print(f"{stage.__name__} took {time.monotonic() - began:.0f} s", flush=True)
                yield f"fleet/{stage.__name__}", True
        finally:
            for shop in fleet.shops:
                shop.closing.set()
                shop.uplink.close()
                shop.kill()
            fleet.hq.kill()
