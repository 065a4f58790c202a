"""Moves 10 from one account to another, in a transaction of TiKV's API. docs/book/tutorial.md explains it.

usage: transfer.py HOST:PORT[,HOST:PORT...]
"""
import random
import sys
import time

from tikv_client import TransactionClient

ATTEMPTS_MAX = 20
# This client has no types for its errors. The second means that another transaction has held a key for too long.
CONFLICTS = ("WriteConflict", "Failed to resolve lock")


def transfer(client: TransactionClient, source: bytes, target: bytes, amount: int) -> bool:
    """Returns false after a conflict. After an exception, the transfer may have happened."""
    txn = client.begin()
    try:
        for account, change in ((source, -amount), (target, amount)):
            txn.put(account, b"%d" % (int(txn.get(account) or 0) + change))
        txn.commit()
    except Exception as error:
        if not any(words in str(error) for words in CONFLICTS):
            raise
        txn.rollback()
        return False
    return True


def main(endpoints: str) -> None:
    client = TransactionClient.connect(endpoints.split(","))
    for attempt in range(1, ATTEMPTS_MAX + 1):
        if transfer(client, b"account/ann", b"account/zoe", 10):
            print("committed", flush=True)
            return
        time.sleep(random.uniform(0, attempt / 10))
    sys.exit(f"each of {ATTEMPTS_MAX} attempts met a conflict")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(sys.argv[1])
