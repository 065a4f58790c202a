"""Recovery against doing nothing, and against two watchdogs that move the leader.

Clients put at a steady rate, at each member in turn, as etcd's clients do. A call fails if it is refused or misses its deadline.
A second in which a third of the calls fail counts as a third of a failed second.
"""
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .cluster import Cluster, Member, ticks
from .trials import Plan, print_table, spread

CALLS_PER_SECOND = 9
DEADLINE_SECONDS = 0.25
FAULT_SECONDS = 30
CALM_SECONDS = 10
# The failed calls among those of the last second at which a watchdog moves the leader.
WATCHDOGS = {"always move": 2, "move if most calls fail": 5}
POLICIES = ["do nothing", *WATCHDOGS, "recovery"]
SLOWDOWNS = ["leader's disk", "leader's link", "follower's disk", "follower's link"]
FULL_DISK = "full disk"
# Calls that fail before any fault show that the machine is too busy.
NO_FAULT = "no fault"


def watch(cluster: Cluster, failed: list[bool], limit: int, ended: threading.Event) -> None:
    """Hands leadership to the next member when calls fail, and gives each move 3 s to show its effect."""
    while not ended.wait(1):
        if sum(failed[-CALLS_PER_SECOND:]) >= limit:
            leader = cluster.leader()
            if status := cluster.members[cluster.members.index(leader) - 1].status():
                leader.request("/v3/maintenance/transfer-leadership", {"targetID": status["header"]["member_id"]})
            ended.wait(2)


def load(cluster: Cluster, failed: list[bool], seconds: int) -> None:
    def call(member: Member) -> None:
        failed.append(not member.put(DEADLINE_SECONDS))

    with ThreadPoolExecutor(CALLS_PER_SECOND) as clients:
        for nth in ticks(seconds * CALLS_PER_SECOND, 1 / CALLS_PER_SECOND):
            clients.submit(call, cluster.members[nth % len(cluster.members)])


def inject(cluster: Cluster, fault: str, draw: random.Random) -> Member:
    victim = cluster.leader()
    if fault.startswith("follower"):
        victim = cluster.members[cluster.members.index(victim) - draw.randint(1, 2)]
    if fault == FULL_DISK:
        victim.fill_disk()
    elif fault.endswith("disk"):
        victim.set_disk(draw.uniform(250, 450))
    else:
        victim.set_link(f"delay {draw.randint(140, 250)}+20")
    return victim


def incidents(program: Path, policy: str, seed: int) -> dict[str, float]:
    """The failed seconds of each fault, with those of the calm after it."""
    draw = random.Random(seed)
    cluster = Cluster(program, is_wired=True)
    failed: list[bool] = []
    seconds = {}
    ended = threading.Event()
    with cluster.running(f"--advice=recovery={'act' if policy == 'recovery' else 'off'}", "--recovery-auto=slow-disk:move-leader,slow-link:move-leader"):
        time.sleep(draw.random())
        load(cluster, failed, CALM_SECONDS)
        seconds[NO_FAULT] = round(sum(failed) / CALLS_PER_SECOND, 1)
        if policy in WATCHDOGS:
            threading.Thread(target=watch, args=(cluster, failed, WATCHDOGS[policy], ended), daemon=True).start()
        # A full disk comes last, since it is never emptied.
        for fault in [*draw.sample(SLOWDOWNS, len(SLOWDOWNS)), FULL_DISK]:
            before = sum(failed)
            victim = inject(cluster, fault, draw)
            load(cluster, failed, FAULT_SECONDS)
            if fault != FULL_DISK:
                victim.set_disk()
                victim.set_link("delay 0+0")
                load(cluster, failed, CALM_SECONDS)
            seconds[fault] = round((sum(failed) - before) / CALLS_PER_SECOND, 1)
        ended.set()
    return seconds


def run(plan: Plan) -> None:
    faults = [NO_FAULT, *SLOWDOWNS, FULL_DISK]
    print_table(["Failed seconds", *faults, "all"],
                [[policy, *(spread(one[fault] for one in rounds) for fault in faults), spread(sum(one.values()) for one in rounds)]
                 for policy, rounds in plan.measure(incidents, POLICIES).items()])
