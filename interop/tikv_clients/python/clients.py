"""PyPI's tikv-client and tikv-python against a cluster. usage: clients.py HOST:PORT,..."""
import asyncio
import json
import sys
import unittest
import urllib.request
from typing import Any

import tikv

# isort: split
import tikv_client

ENDPOINTS = sys.argv[1].split(",")
# Every first byte, so that the keys cross all regions.
PAIRS = [(bytes([first]) + b"p", b"value %d" % first) for first in range(255)]
KEYS = [key for key, _ in PAIRS]


def pd(route: str, body: object = None) -> Any:
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.urlopen(f"http://{ENDPOINTS[0]}/pd/api/v1/{route}", data, timeout=60) as response:
        return json.load(response)


class TikvClient(unittest.TestCase):
    """The package tikv-client, which wraps an early Rust client."""

    def setUp(self) -> None:
        loop = asyncio.new_event_loop()
        asyncio.set_event_loop(loop)
        self.addCleanup(loop.close)

    def test_raw(self) -> None:
        client = tikv_client.RawClient.connect(ENDPOINTS)
        self.assertIsNone(client.get(b"one"))
        client.put(b"one", b"1")
        client.put(b"one", b"2", cf="write")
        self.assertEqual([client.get(b"one"), client.get(b"one", cf="write")], [b"1", b"2"])
        client.delete(b"one")
        client.batch_put(dict(PAIRS))
        self.assertEqual(sorted(client.batch_get([b"absent", *KEYS])), PAIRS)
        self.assertEqual(client.scan(KEYS[5], KEYS[250], 1000), PAIRS[5:250])
        self.assertEqual(client.scan_keys(KEYS[100], None, 30), KEYS[100:130])
        client.batch_delete(KEYS[:10])
        client.delete_range(KEYS[20])
        self.assertEqual(client.scan_keys(b"", None, 1000), KEYS[10:20])
        client.batch_delete(KEYS)

    def test_scans_with_stale_routes(self) -> None:
        """The scanning client makes no other call, so it never looks a region up again."""
        writer, scanner = (tikv_client.RawClient.connect(ENDPOINTS) for _ in range(2))
        writer.batch_put(dict(PAIRS))
        self.addCleanup(writer.batch_delete, KEYS)

        def region(first_byte: int) -> Any:
            return pd(f"region/key/{KEYS[first_byte].hex()}?format=hex")

        def check_after(**operator: object) -> None:
            pd("operators", operator)
            self.assertEqual(scanner.scan(b"", None, 1000), PAIRS, operator)
            self.assertEqual(scanner.scan_keys(KEYS[5], KEYS[250], 30), KEYS[5:35], operator)

        check_after(name="split-region", keys=["10"])
        check_after(name="transfer-leader", region_id=region(0)["id"], to_store_id=region(0)["leader"]["store_id"] % 3 + 1)
        check_after(name="split-region", keys=["08", "20"])
        check_after(name="merge-region", source_region_id=region(0x10)["id"], target_region_id=region(0x08)["id"])
        check_after(name="merge-region", source_region_id=region(0x10)["id"], target_region_id=region(0x20)["id"])

    def test_optimistic_transactions(self) -> None:
        client = tikv_client.TransactionClient.connect(ENDPOINTS)
        before = client.snapshot(client.current_timestamp(), pessimistic=False)
        loser, winner = client.begin(), client.begin()
        for key, value in PAIRS:
            winner.put(key, value)
        winner.commit()
        loser.put(KEYS[0], b"lost")
        self.assertRaisesRegex(Exception, "WriteConflict", loser.commit)
        insert = client.begin()
        insert.insert(KEYS[0], b"again")
        self.assertRaisesRegex(Exception, "AlreadyExist", insert.commit)
        after = client.snapshot(client.current_timestamp(), pessimistic=False)
        self.assertEqual([before.key_exists(KEYS[0]), after.key_exists(KEYS[0])], [False, True])
        self.assertEqual(after.scan(KEYS[0], None, 1000), PAIRS)
        self.assertEqual(sorted(after.batch_get(KEYS)), PAIRS)

    def test_pessimistic_transactions(self) -> None:
        client = tikv_client.TransactionClient.connect(ENDPOINTS)
        first = client.begin(pessimistic=True)
        self.assertIsNone(first.get_for_update(b"locked"))
        first.put(b"locked", b"1")
        first.commit()
        second = client.begin(pessimistic=True)
        self.assertEqual(second.batch_get_for_update([b"locked", b"absent"]), [(b"locked", b"1")])
        second.put(b"locked", b"2")
        second.rollback()
        third = client.begin(pessimistic=True)
        self.assertEqual(third.get_for_update(b"locked"), b"1")
        third.delete(b"locked")
        third.commit()


class TikvPython(unittest.TestCase):
    """The package tikv-python, a raw client of its own."""

    def test_ranges(self) -> None:
        with tikv.RawClient(ENDPOINTS) as client:
            client.put_many(PAIRS)
            self.assertEqual(client.get_many([b"absent", *KEYS]), dict(PAIRS))
            self.assertEqual(list(client.scan()), PAIRS)
            self.assertEqual(list(client.scan(reverse=True)), PAIRS[::-1])
            self.assertEqual(list(client.scan_keys(KEYS[100], KEYS[200], limit=90, reverse=True)), KEYS[199:109:-1])
            self.assertEqual(client.checksum()[1:], (len(PAIRS), sum(len(key + value) for key, value in PAIRS)))
            client.delete_many(KEYS[:10])
            client.delete_range(KEYS[20])
            self.assertEqual(list(client.scan_keys()), KEYS[10:20])
            client.delete_range(b"")
            self.assertEqual(client.checksum(), (0, 0, 0))

    def test_swaps_and_time_to_live(self) -> None:
        with tikv.RawClient(ENDPOINTS, atomic=True) as client:
            self.assertEqual(client.compare_and_swap(b"swap", None, b"", ttl=1000), (True, None))
            self.assertIn(client.ttl(b"swap"), range(901, 1001))
            self.assertEqual(client.compare_and_swap(b"swap", None, b"1"), (False, b""))
            self.assertEqual(client.compare_and_swap(b"swap", b"", b"1"), (True, b""))
            self.assertIsNone(client.ttl(b"swap"))
            client.delete(b"swap")
            self.assertRaises(KeyError, client.ttl, b"swap")
            self.assertRaises(tikv.ServerError, client.put, b"k" * 9000, b"")

    def test_asynchronous_client(self) -> None:
        async def round_trip() -> list[bytes | None]:
            async with tikv.AsyncRawClient(ENDPOINTS, timeout=60) as client:
                await asyncio.gather(*(client.put(key, value) for key, value in PAIRS))
                values = await asyncio.gather(*(client.get(key) for key in KEYS))
                await client.delete_many(KEYS)
                return values

        self.assertEqual(asyncio.run(round_trip()), [value for _, value in PAIRS])


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1])
