"""The outcome of one fault at one server, and the table of all outcomes."""
import statistics
from collections.abc import Callable
from dataclasses import dataclass

from .faults import FAULTS

ETCD = "etcd"
QUORATE = "Quorate"


@dataclass(frozen=True)
class Outcome:
    # These are of the two healthy members.
    writes_go_on: bool
    pause_seconds: float
    median_seconds: float | None
    puts: int
    failed: int
    errors: list[str]
    lost: list[str]
    healthy_exits: int
    # This is of all three.
    wrong_answers: int
    # This is of the client with all endpoints.
    failed_at_all: int
    # These are of the ill member, at the end of the fault.
    keeps_clients: bool
    exits: int
    is_replaced: bool
    leads: bool
    serves_reads: bool
    serves_writes: bool

    def violations(self) -> list[str]:
        """Broken promises that no load of the machine excuses."""
        found = {
            "writes stop": not self.writes_go_on,
            f"{len(self.lost)} writes lost": bool(self.lost),
            "wrong answers": self.wrong_answers > 0,
            "keeps its clients": self.keeps_clients,
            "a healthy member exits": self.healthy_exits > 0,
        }
        return [text for text, is_found in found.items() if is_found]

    def fate(self) -> str:
        service = {(True, True): "serves", (True, False): "serves only reads", (False, True): "serves only writes", (False, False): "does not serve"}
        events = {"exits once": self.exits == 1, "keeps exiting": self.exits > 1, "is replaced": self.is_replaced, "leads": self.leads}
        words = [*(text for text, happened in events.items() if happened), service[self.serves_reads, self.serves_writes]]
        return ", ".join([*words, *(f"**{text}**" for text in self.violations())])


def median(rounds: list[Outcome], figure: Callable[[Outcome], float | None], form: str) -> str:
    figures = [value for outcome in rounds if (value := figure(outcome)) is not None]
    return format(statistics.median(figures), form) if figures else "?"


def table(outcomes: dict[str, dict[str, list[Outcome]]], servers: list[str]) -> str:
    """Formats the rounds of each row and server. Figures are medians, and every fate is named."""
    both = " / ".join(servers)
    heads = ["Fault", "Ill member", f"Longest pause, s ({both})", "Failed puts", "With all endpoints", "Median put, ms", *(f"The ill member of {name}" for name in servers)]
    lines = [heads, ["---"] * len(heads)]
    for row, cells in outcomes.items():
        name, role = row.split("/")
        rounds = [cells[server] for server in servers]
        lines.append([
            FAULTS[name].title,
            role,
            " / ".join(median(it, lambda outcome: outcome.pause_seconds, ".1f") for it in rounds),
            " / ".join(median(it, lambda outcome: outcome.failed, ".0f") for it in rounds),
            " / ".join(median(it, lambda outcome: outcome.failed_at_all, ".0f") for it in rounds),
            " / ".join(median(it, lambda outcome: outcome.median_seconds and 1000 * outcome.median_seconds, ",.0f") for it in rounds),
            *("; or ".join(dict.fromkeys(outcome.fate() for outcome in it)) or "?" for it in rounds),
        ])
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)
