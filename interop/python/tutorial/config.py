"""Follows the keys under config/, and prints them after each change. docs/book/tutorial.md explains it.

usage: config.py IP:PORT[,IP:PORT...]
"""
import json
import sys
import time

import grpc
from etcd3 import etcdrpc

# The end of a prefix is the prefix with its last byte raised by one.
PREFIX, PREFIX_END = b"config/", b"config0"
PAGE_KEYS = 100
TIMEOUT_SECONDS = 10
REQUIRE_LEADER = [("hasleader", "true")]
DELETE = etcdrpc.kv_pb2.Event.DELETE


def follow(channel: grpc.Channel) -> str:
    """Reads the configuration and applies its changes. Returns why it cannot get the next change."""
    config, revision = load(channel)
    use(config)
    watch = etcdrpc.WatchCreateRequest(key=PREFIX, range_end=PREFIX_END, start_revision=revision + 1)
    requests = iter([etcdrpc.WatchRequest(create_request=watch)])
    for reply in etcdrpc.WatchStub(channel).Watch(requests, metadata=REQUIRE_LEADER):
        if reply.canceled:
            return reply.cancel_reason or "the revision is compacted"
        for event in reply.events:
            if event.type == DELETE:
                del config[event.kv.key]
            else:
                config[event.kv.key] = event.kv.value
        if reply.events:
            use(config)
    return "the watch has ended"


def load(channel: grpc.Channel) -> tuple[dict[bytes, bytes], int]:
    """Reads the configuration in pages, all of them at the revision that it returns."""
    config: dict[bytes, bytes] = {}
    request = etcdrpc.RangeRequest(key=PREFIX, range_end=PREFIX_END, limit=PAGE_KEYS)
    while True:
        page = etcdrpc.KVStub(channel).Range(request, TIMEOUT_SECONDS, metadata=REQUIRE_LEADER)
        request.revision = request.revision or page.header.revision
        config.update((pair.key, pair.value) for pair in page.kvs)
        if not page.more:
            return config, request.revision
        request.key = page.kvs[-1].key + b"\0"


def use(config: dict[bytes, bytes]) -> None:
    """Stands for the application."""
    print(json.dumps({key.decode(): value.decode() for key, value in config.items()}), flush=True)


def main(endpoints: str) -> None:
    options = {
        "grpc.lb_policy_name": "round_robin",
        # Without pings, a watch would never notice a member that has lost power.
        "grpc.keepalive_time_ms": 1000 * TIMEOUT_SECONDS,
        "grpc.http2.max_pings_without_data": 0,
    }
    channel = grpc.insecure_channel(f"ipv4:{endpoints}", list(options.items()))
    while True:
        try:
            reason = follow(channel)
        except grpc.RpcError as error:
            reason = error.details()
        print("reading again:", reason, file=sys.stderr)
        time.sleep(1)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(sys.argv[1])
