"""Election timing against fixed timeouts: failover on a quiet LAN, and needless elections on a jittery WAN.

The leader is paused and not killed, since followers see a process end without any timeout. The clusters are idle, so heartbeats
are all that a follower hears.
"""
import multiprocessing
import random
import signal
import time
from pathlib import Path
from typing import NamedTuple

from .cluster import Cluster, ticks, until
from .trials import Plan, print_table, spread

SETTINGS = {
    **{f"fixed {ms} ms": f"--adaptive-election-timeout=false --election-timeout={ms} --heartbeat-interval={ms // 5}" for ms in (50, 100, 200)},
    "default": "",
    "timing=act": "--advice=timing=act",
    "timing=act, heartbeat 25 ms": "--advice=timing=act --heartbeat-interval=25",
}
LAN_SECONDS = 90
WAN_SECONDS = 60
# Polling for a leader takes CPU, so one cluster fails over at a time.
FAILOVER = multiprocessing.get_context("fork").Lock()


class Quiet(NamedTuple):
    needless: int
    failover_ms: int
    # The first leader has come back by then, which tells the members that they replaced a live one.
    second_failover_ms: int


def failover_ms(cluster: Cluster) -> int:
    """Pauses the leader until another member leads and has committed a put."""
    with FAILOVER:
        paused = cluster.leader()
        others = [member for member in cluster.members if member is not paused]
        paused.process.send_signal(signal.SIGSTOP)
        began = time.monotonic()
        until(lambda: any(member.leads() and member.put() for member in others), "a new leader", 0.005)
        took = time.monotonic() - began
        paused.process.send_signal(signal.SIGCONT)
    return round(1000 * took)


def lan(program: Path, setting: str, seed: int) -> Quiet:
    cluster = Cluster(program)
    with cluster.running(*SETTINGS[setting].split()):
        time.sleep(5)
        term = cluster.term()
        time.sleep(LAN_SECONDS)
        needless = cluster.term() - term
        # The pause may begin at any phase of the heartbeats.
        time.sleep(random.Random(f"{seed} {setting}").uniform(1, 3))
        first = failover_ms(cluster)
        time.sleep(5)
        return Quiet(needless, first, failover_ms(cluster))


def wan(program: Path, setting: str, seed: int) -> int:
    """Counts new terms. Every 2 s each link gets a delay of 5 to 25 ms, or one time in 20 of 100 to 250 ms, and half of it as jitter."""
    draw = random.Random(seed)
    cluster = Cluster(program, is_wired=True)
    with cluster.running(*SETTINGS[setting].split()):
        term = cluster.term()
        for _ in ticks(WAN_SECONDS // 2, 2):
            for member in cluster.members:
                delay_ms = draw.randint(100, 250) if draw.random() < 0.05 else draw.randint(5, 25)
                member.set_link(f"delay {delay_ms}+{delay_ms // 2}")
        return cluster.term() - term


def run(plan: Plan) -> None:
    quiet = plan.measure(lan, list(SETTINGS))
    jittery = plan.measure(wan, list(SETTINGS))
    print_table(["Setting", "Failover, ms", "Second failover, ms", "Needless elections, LAN", "Needless elections, WAN"],
                ([setting, spread(one.failover_ms for one in rounds), spread(one.second_failover_ms for one in rounds),
                  sum(one.needless for one in rounds), sum(jittery[setting])] for setting, rounds in quiet.items()))
