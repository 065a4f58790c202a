"""One cell, inside its namespaces.

usage: python -m mishaps.cell BINARY CLOCK_LIBRARY HOME MODE/MISHAP
"""
import subprocess
import sys
from pathlib import Path

from .modes import MODES, Founder
from .processes import Machine
from .troubles import MISHAPS

LOG_BYTES_SHOWN = 2500


def main(binary: str, clock_library: str, home: str, cell: str) -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    mode, name = cell.split("/")
    mishap, machine = MISHAPS[name], Machine(Path(binary), Path(home), Path(clock_library))
    try:
        world = MODES[mode](Founder(machine, mishap.needs_tls, mishap.prepare))
        world.standing_findings += mishap.standing_findings
        world.await_replicas()
        world.write()
        world.cluster.doctor_is_content(*world.standing_findings)
        mishap.strike(world)
        world.verify()
        world.write()
        world.cluster.doctor_is_content(*world.standing_findings)
    except Exception:
        for log in sorted(Path(home).glob("*.log")):
            print(f"--- {log.name}\n{log.read_text(errors='replace')[-LOG_BYTES_SHOWN:]}", flush=True)
        raise
    finally:
        machine.stop(*machine.processes, kill=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
