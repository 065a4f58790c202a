"""Runs rust/differential with successive seeds, side by side: one run mostly waits, since etcd takes up watchers that start in the past every 100 ms.

usage: differential.py DIFFERENTIAL ETCD QUORATE REQUESTS [SEED]
"""
import math
import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from members import scratch

RUN_REQUESTS_MAX = 42_000
RUNS_MIN = 4
RUNS_AT_ONCE = 6
PORTS_OF_A_RUN = 8


def web_tokens(home):
    """The value of --auth-token, with a new pair of keys."""
    for line in ("ecparam -name prime256v1 -genkey -noout -out private.pem", "ec -in private.pem -pubout -out public.pem"):
        subprocess.run(["openssl", *line.split()], cwd=home, check=True, capture_output=True)
    return f"jwt,sign-method=ES256,priv-key={home}/private.pem,pub-key={home}/public.pem,ttl=24h"


def run(program, etcd, quorate, requests, seed, port):
    """Whether all replies were equal. A fifth of the requests have callers."""
    with scratch("quorate-differential-") as home:
        kinds = ("simple", web_tokens(home))
        runs = max(RUNS_MIN, math.ceil(requests / RUN_REQUESTS_MAX))
        fifth = math.ceil(requests / runs / 5)

        def one(number):
            # Three members cost more than one: two runs of twelve have them.
            nodes, tokens = 3 if number % 12 < 2 else 1, kinds[number % 2]
            line = [program, "--etcd", etcd, "--quorate", quorate, "--nodes", nodes, "--auth-token", tokens, "--requests", 4 * fifth,
                    "--access-requests", fifth, "--seed", seed + number, "--port", port + PORTS_OF_A_RUN * number]
            done = subprocess.run([str(part) for part in line], env={**os.environ, "TMPDIR": home}, stdout=subprocess.PIPE, text=True, timeout=1800)
            print(f"tokens={tokens.split(',')[0]}", done.stdout if done.returncode else " ".join(done.stdout.split()), flush=True)
            return done

        with ThreadPoolExecutor(RUNS_AT_ONCE) as pool:
            ended = list(pool.map(one, range(runs)))
    said, failed = "".join(done.stdout for done in ended), sum(done.returncode != 0 for done in ended)
    sums = {name: sum(map(int, re.findall(rf"\b{name}=(\d+)", said))) for name in ("requests", "watches", "events", "differences")}
    print(f"runs={runs} failed={failed}", *(f"{name}={count}" for name, count in sums.items()))
    return failed == 0


def main(program, etcd, quorate, requests, seed=1):
    return 0 if run(program, etcd, quorate, int(requests), int(seed), port=25000) else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
