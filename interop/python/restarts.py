#!/usr/bin/env python3
"""Makes calls with the Python client `etcd3` until its input ends. ../restarts.py describes them and the output.

usage: restarts.py ENDPOINT[,ENDPOINT...]
"""
import itertools
import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import etcd3
import grpc

CALL_SECONDS = 30
LARGE_BYTES = 2_000_000


def call(client: etcd3.Etcd3Client, kind: str, key: str) -> Any:
    """Returns the header of the answer."""
    if kind == "put":
        return client.put(key, "v").header
    if kind == "txn":
        steps = client.transactions
        _, (answer,) = client.transaction([steps.version("absent") == 0], [steps.put(key, "v")], [])
        return answer.response_put.header
    answer = client.get_prefix_response("large/")
    if sum(len(pair.value) for pair in answer.kvs) != LARGE_BYTES:
        raise ValueError("a wrong answer")
    return answer.header


def loop(client: etcd3.Etcd3Client, kind: str, over: threading.Event) -> None:
    for number in itertools.takewhile(lambda _: not over.is_set(), itertools.count()):
        key = f"written/python/{kind}/{number}"
        began = time.time_ns() // 1000
        try:
            header = call(client, kind, key)
            outcome = f"{header.member_id} {header.revision} "
        except (etcd3.Etcd3Exception, grpc.RpcError, ValueError) as error:
            cause = error.__context__ or error
            outcome = f"0 0 {cause.details() if isinstance(cause, grpc.Call) else cause!r}"
        os.write(sys.stdout.fileno(), f"{kind} {key} {began} {time.time_ns() // 1000} {outcome}\n".encode())


def main() -> None:
    # etcd3 takes one host and port, and joins them to a target of gRPC, which may list several addresses.
    host, port = f"ipv4:{sys.argv[1]}".rsplit(":", 1)
    client = etcd3.client(host, port, timeout=CALL_SECONDS, grpc_options=[("grpc.lb_policy_name", "round_robin")])
    over = threading.Event()
    with ThreadPoolExecutor(4) as pool:
        loops = [pool.submit(loop, client, kind, over) for kind in ("put", "txn", "read", "read")]
        sys.stdin.read()
        over.set()
    for ended in loops:
        ended.result()


if __name__ == "__main__":
    main()
