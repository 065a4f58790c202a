"""The Python program of ../sharing.py. usage: sharing.py HOST:PORT,..."""
import sys

import tikv

# isort: split
import tikv_client

ENDPOINTS = sys.argv[1].split(",")
KEYS = [b"chunks/0/%03d" % number for number in range(200)]

raw, client = tikv.RawClient(ENDPOINTS), tikv_client.TransactionClient.connect(ENDPOINTS)
raw.put_many([(key, bytes(1000)) for key in KEYS])
txn = client.begin()
for key in KEYS:
    txn.put(key, key)
txn.commit()
for _ in sys.stdin:
    try:
        snapshot = client.snapshot(client.current_timestamp(), pessimistic=False)
        found = [list(raw.scan_keys(b"a", b"d")), list(raw.scan_keys(b"a", b"d", reverse=True))[::-1], snapshot.scan_keys(b"a", b"d", 1000)]
    except Exception as error:  # noqa: BLE001 (tikv-client raises nothing narrower)
        print(f"error {error!r}")
    else:
        assert found == [KEYS] * 3, [len(keys) for keys in found]
        print("ok")
