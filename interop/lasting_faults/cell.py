"""One fault at one server, inside its namespaces. Prints an `Outcome` as JSON.

After that, the fault ends, and an ill member of Quorate must catch up without an operator.

usage: python -m lasting_faults.cell etcd|Quorate SERVER PACED SLOW_SYNC HOME PACE_MS FAULT/ROLE
"""
import json
import statistics
import sys
import time
from dataclasses import asdict
from itertools import pairwise
from pathlib import Path

from .clients import Client, Clients
from .cluster import Cluster, Member
from .faults import FAULTS, Fault
from .outcome import QUORATE, Outcome

FAULT_SECONDS = 20
# A fault that takes effect late is kept up this long from then on.
EFFECT_SECONDS = 10
# The patience for the effect, and again for the writes to go on.
FAULT_SECONDS_MAX = 100
# Writes go on if each healthy member has acknowledged so many, begun in the second half of the effect.
WRITES_MIN = 10
# Each step sustains the fault, supervises the members and reads at each of them.
PUTS_PER_STEP = 4
# The ill member counts as serving if it has answered a call that began this shortly before the end.
LAST_SECONDS = 5
# A client that stays with the ill member loses a third of its puts, and one that has left it a few.
STAYING_SHARE = 1 / 4


def acknowledged_since(client: Client, moment: float) -> int:
    return sum(not call.error and call.began >= moment for call in client.puts())


def failed_share(client: Client, since: float) -> float:
    errors = [bool(call.error) for call in client.puts() if call.began >= since]
    return sum(errors) / max(len(errors), 1)


def longest_pause(client: Client, began: float, ended: float) -> float:
    """The longest time without an acknowledgement."""
    times = sorted(call.ended for call in client.puts() if not call.error and began < call.ended < ended)
    return max(later - earlier for earlier, later in pairwise([began, *times, ended]))


def endure(fault: Fault, began: float) -> bool:
    """Keeps the fault up, and returns whether the writes go on under it."""
    effect_at = None
    while True:
        fault.sustain(time.time() - began)
        fault.cluster.supervise()
        fault.clients.read_newest()
        if effect_at is None and fault.has_effect():
            effect_at = time.time()
        now = time.time()
        assert effect_at or now < began + FAULT_SECONDS_MAX, "the fault has not taken effect"
        if effect_at and now >= max(began + FAULT_SECONDS, effect_at + EFFECT_SECONDS):
            since = (effect_at + now) / 2
            writes_go_on = all(acknowledged_since(client, since) >= WRITES_MIN for client in fault.clients.healthy)
            if writes_go_on or now >= effect_at + FAULT_SECONDS_MAX:
                return writes_go_on
        time.sleep(PUTS_PER_STEP * fault.clients.pace_ms / 1000)


def missing_at(fault: Fault, member: Member) -> list[str]:
    # The list around the answer makes an empty one count.
    return fault.cluster.until(f"{member.name} returns all keys", lambda: [fault.clients.missing_at(member)])[0]


def takes_role(fault: Fault, role: str, ill_id: str) -> bool:
    """Moves leadership. On a busy machine, the cluster may move it again at once."""
    cluster = fault.cluster
    cluster.make_leader(cluster.ill if role == "leader" else cluster.healthy[0])
    # A put that the change of leader has dropped must not count against the fault.
    moved = time.time()
    cluster.until("puts succeed", lambda: all(acknowledged_since(client, moved) >= WRITES_MIN for client in fault.clients.healthy))
    return (cluster.leader_id() == ill_id) == (role == "leader")


def measure(fault: Fault, role: str) -> Outcome:
    cluster = fault.cluster
    clients = fault.clients
    ill = cluster.ill
    for member in cluster.members:
        cluster.start(member)
    cluster.await_service(ill)
    fault.prepare()
    cluster.await_service(ill)
    clients.start()
    ill_id = cluster.until("the ill member has an id", ill.id)
    cluster.until(f"the ill member stays a {role}", lambda: takes_role(fault, role, ill_id))

    began = time.time()
    fault.begin()
    writes_go_on = endure(fault, began)
    ended = time.time()
    exits = ill.exits
    clients.stop()
    cluster.until("the last calls end", clients.have_ended)
    leads = cluster.until("a member names the leader", lambda: [cluster.leader_id()]) == [ill_id]
    listed = cluster.until("a member lists the others", lambda: cluster.healthy[0].ask("cluster/member/list"))
    if not writes_go_on:
        # The reads below need a cluster that serves.
        fault.end()
    lost = {key for member in cluster.healthy for key in missing_at(fault, member)}
    puts = [call for client in clients.healthy for call in client.puts() if call.began >= began]
    waits = [call.ended - call.began for call in puts if not call.error]
    last_answers = {call.kind for call in clients.ill.calls if not call.error and call.began >= ended - LAST_SECONDS}
    last_shares = [failed_share(client, ended - LAST_SECONDS) for client in [clients.at_all, *clients.healthy]]
    return Outcome(
        writes_go_on=writes_go_on,
        pause_seconds=max(longest_pause(client, began, ended) for client in clients.healthy),
        median_seconds=statistics.median(waits) if waits else None,
        puts=len(puts),
        failed=len(puts) - len(waits),
        errors=sorted({call.error for call in puts if call.error}),
        lost=sorted(lost),
        wrong_answers=sum(call.is_wrong for client in clients.running for call in client.calls),
        healthy_exits=sum(member.exits for member in cluster.healthy),
        failed_at_all=sum(bool(call.error) for call in clients.at_all.puts() if call.began >= began),
        keeps_clients=last_shares[0] > STAYING_SHARE and not any(last_shares[1:]),
        exits=exits,
        is_replaced=ill_id not in [member["ID"] for member in listed["members"]],
        leads=leads,
        serves_reads="get" in last_answers,
        serves_writes="put" in last_answers,
    )


def main(kind: str, server: str, paced: str, slow_sync: str, home: str, pace_ms: str, row: str) -> None:
    name, role = row.split("/")
    cluster = Cluster(Path(server), Path(slow_sync), Path(home))
    fault = FAULTS[name](cluster, Clients(Path(paced), cluster, int(pace_ms)))
    outcome = measure(fault, role)
    print(json.dumps(asdict(outcome)), flush=True)
    if kind == QUORATE and outcome.writes_go_on:
        fault.end()
        missing = missing_at(fault, cluster.ill)
        assert not missing, f"after the fault, the ill member lacks {len(missing)} acknowledged writes, such as {missing[0]}"


if __name__ == "__main__":
    main(*sys.argv[1:])
