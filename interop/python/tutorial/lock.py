"""Waits for the lock jobs/report, and then writes the key report each second, until it loses the lock.
docs/book/tutorial.md explains it.

usage: lock.py IP:PORT[,IP:PORT...]
"""
import contextlib
import sys
import time

import etcd3
import grpc

QUEUE = "jobs/report/"


def work(client: etcd3.Etcd3Client, lease: etcd3.Lease) -> None:
    """Returns when the lock is lost."""
    key = f"{QUEUE}{lease.id:x}"
    token = client.put(key, "", lease=lease).header.revision
    while True:
        tokens = [pair.create_revision for pair in client.get_prefix_response(QUEUE).kvs]
        if token not in tokens:
            return
        if token == min(tokens):
            break
        pause(lease)
    print("token", token, flush=True)

    is_owner = client.transactions.create(key) == token
    write = client.transactions.put("report", f"written with token {token}")
    while client.transaction(compare=[is_owner], success=[write], failure=[])[0]:
        pause(lease)


def pause(lease: etcd3.Lease) -> None:
    """etcd3 renews no lease by itself. A lease that has expired stays so, and its key is gone."""
    time.sleep(1)
    lease.refresh()


def main(endpoints: str) -> None:
    # etcd3 takes one host and one port, and joins them to a target of gRPC.
    host, _, port = f"ipv4:{endpoints}".rpartition(":")
    client = etcd3.client(host, port, timeout=10)
    lease = client.lease(ttl=10)
    try:
        work(client, lease)
        sys.exit("the lock is lost")
    finally:
        # This releases the lock. If it fails, the lease is gone or will expire.
        with contextlib.suppress(grpc.RpcError, etcd3.Etcd3Exception):
            lease.revoke()


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(sys.argv[1])
