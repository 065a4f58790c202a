#!/usr/bin/env python3
"""Shows a lock failing to protect a bank account, and holding once the account checks fencing tokens.

usage: fencing.py QUORATE_BINARY [ENDPOINT]

Two processes each deposit 10 under `quorate ctl lock`. The first is stopped, with its supervisor, between its read and its write
until its lease has ended, as on a suspended virtual machine.
"""
import contextlib
import os
import signal
import subprocess
import sys


class Account:
    """What the lock protects. It lies outside of the cluster."""

    def __init__(self, checks_tokens):
        self.checks_tokens, self.balance, self.greatest_token = checks_tokens, 0, 0

    def read(self, token):
        self.greatest_token = max(self.greatest_token, token)
        return self.balance

    def write(self, token, balance):
        if self.checks_tokens and token < self.greatest_token:
            return False
        self.balance, self.greatest_token = balance, max(self.greatest_token, token)
        return True


# Asks for the balance with its token, and asks for a new one to be written.
DEPOSIT = 'echo "$QUORATE_FENCING_TOKEN $PPID"; read balance; echo "$((balance + 10))"'


@contextlib.contextmanager
def depositor(ctl, ttl):
    """A process that has the lock, its token, and the id of its supervisor."""
    line = [*ctl, "lock", "account", "--ttl", str(ttl), "--exec", "sh", "-c", DEPOSIT]
    with subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True, start_new_session=True) as process:
        token, supervisor = map(int, process.stdout.readline().split())
        try:
            yield process, token, supervisor
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.kill(supervisor, signal.SIGCONT)
            os.killpg(process.pid, signal.SIGCONT)


def deposit(account, process, token, balance):
    """Hands a process the balance that was read for it, and the account its answer."""
    print(balance, file=process.stdin, flush=True)
    wanted = int(process.stdout.readline())
    accepted = account.write(token, wanted)
    print(f"  token {token} writes {wanted}: {'accepted' if accepted else 'refused'}")
    return accepted


def loses_money(ctl, checks_tokens):
    print("with fencing" if checks_tokens else "without fencing")
    account = Account(checks_tokens)
    with depositor(ctl, ttl=3) as (first, old_token, supervisor):
        stale = account.read(old_token)
        first.send_signal(signal.SIGSTOP)
        os.kill(supervisor, signal.SIGSTOP)
        print(f"  token {old_token} reads {stale}, and stands still until its lease ends")
        with depositor(ctl, ttl=60) as (second, new_token, _):
            deposits = deposit(account, second, new_token, account.read(new_token))
        # It writes before its `quorate ctl`, which is still stopped, can end it.
        deposits += deposit(account, first, old_token, stale)
    print(f"  deposits accepted: {deposits}, balance: {account.balance}")
    return account.balance != 10 * deposits


def run(binary, endpoint="127.0.0.1:2379"):
    """Whether money is lost without fencing, and only then."""
    ctl = [binary, "ctl", "--endpoints", endpoint]
    return loses_money(ctl, checks_tokens=False) and not loses_money(ctl, checks_tokens=True)


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    sys.exit(0 if run(*sys.argv[1:]) else 1)
