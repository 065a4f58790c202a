"""The quorate binary under the name etcdctl, beside the real one: both run the same commands on a fresh etcd and must print the same."""
import re
import shlex
import subprocess
import time

WAIT_SECONDS = 60

# `*` stands for `-w FORMAT`, once with each format; behind `<` is standard input.
COMMANDS = r"""
version
put a 1 --prev-kv *
put b 2 --prev-kv=false --hex=true
put c < from input
get a --from-key=true *
get a --limit 1 --limit -1 --from-key
get a --min-mod-rev 5 --max-mod-rev 2
put a 123456789 --max-request-bytes 5
txn * < mod("a") > "0"\n\nget a --prefix=true\n\n\n
del c --prev-kv *
compact 3
get a --rev 2
watch a --rev 2
lease revoke 7
member list *
member list --hex -w json
alarm list *
defrag
defrag --cluster
downgrade validate
downgrade validate 3.6
downgrade validate 3.6 -w json
downgrade validate 3.1
downgrade cancel
lock
lock l --ttl 5 -- sh -c 'echo held; exit 3'
lock l echo held
elect e
elect e p -l
check perf --load huge
check perf --prefix a
make-mirror
make-mirror 127.0.0.1:1 other
auth enable
auth status
user list -w json
role list *
user add
user add :x
user add root:secret
user add root:secret
user add ann < one\none\n
user add bob < one\ntwo\n
user add bob < \n
user add bob --interactive=false -w json < two words\n
user add c:d --new-user-password e:f -w fields
user add machine --no-password -w protobuf
user passwd ann < pw\npw\n
user passwd nobody --interactive=false < x\n
role add r
role add ''
role grant-permission r read a *
role grant-permission r WRITE b d
role grant-permission r readwrite p/ --prefix
role grant-permission r read x --from-key
role grant-permission r write '' --prefix
role grant-permission r write '' z
role grant-permission r all a
role grant-permission r read a b --prefix
role grant-permission r read a --prefix --from-key
role grant-permission r read z a
role get r *
role revoke-permission r '' --prefix
role revoke-permission r ''
role revoke-permission r b d
role revoke-permission r b d
user grant-role ann r
user grant-role ann missing
user get ann
user get ann -w json
user get bob -w json
user get ann --detail
get a --user ann:wrong
auth enable
get a
get a --user ann:pw
get a --user ann --password pw
get a --user ann < pw\n
get a --user ann:wrong
get a --user bob:two
get a --user c:d --password e:f
get a --auth-jwt-token nonsense
put a 2 --user ann:pw
watch b --user ann:pw
lock p/l echo held --user ann:pw
endpoint health --user ann:pw
user list --user ann:pw
user list --user root:secret
role list --user root:secret *
role get root --user root:secret
auth status --user root:secret -w json
user delete root --user root:secret
user revoke-role ann r --user root:secret
role delete r --user root:secret
user delete ann --user root:secret
auth disable --user root:secret
"""
FORMATS = ("simple", "json", "fields", "protobuf", "table")


def commands():
    for line in COMMANDS.strip().splitlines():
        yield from [line.replace("*", f"-w {name}") for name in FORMATS] if "*" in line else [line]


def outcome(program, endpoint, line):
    """Exit code, output and error, without times and without the lines that etcdctl logs."""
    words, _, given = line.partition(" < ")
    done = subprocess.run([program, "--endpoints", endpoint, *shlex.split(words)], input=given.replace(r"\n", "\n").encode(), capture_output=True, timeout=WAIT_SECONDS)
    return done.returncode, re.sub(rb"took.*", b"took", done.stdout), re.findall(rb"^Error: .*", done.stderr, re.M)


def same_output(theirs, ours, server):
    """`server()` starts a member that has the same ids each time."""
    def transcript(program):
        with server() as (endpoint,):
            return [outcome(program, endpoint, line) for line in commands()]

    rows = list(zip(commands(), transcript(theirs), transcript(ours)))
    differing = [row for row in rows if row[1] != row[2]]
    for line, wanted, got in differing:
        print(f"DIFFERS {line}\n  etcdctl: {wanted}\n  quorate: {got}")
    print(f"ctl: {len(rows) - len(differing)} commands print the same, {len(differing)} do not")
    return not differing


def mirrors(ours, endpoint):
    """More keys than one page holds, and changes behind them, arrive under another prefix."""
    def arrives(line, wanted):
        deadline = time.monotonic() + WAIT_SECONDS
        while wanted not in outcome(ours, endpoint, line)[1]:
            if time.monotonic() > deadline:
                return False
        return True

    def transaction(requests):
        outcome(ours, endpoint, "txn < \n" + "\n".join(requests) + "\n\n\n")

    for hundred in range(11):
        transaction(f"put from/{hundred}/{number} v" for number in range(100))
    count = "get to/ --prefix --count-only -w fields"
    with subprocess.Popen([ours, "--endpoints", endpoint, "make-mirror", endpoint, "--prefix", "from/", "--dest-prefix", "to/"]) as mirror:
        try:
            copied = arrives(count, b'"Count" : 1100\n')
            transaction(["del from/1 --prefix", "put from/new changed"])
            return copied and arrives("get to/new", b"changed") and arrives(count, b'"Count" : 901\n')
        finally:
            mirror.terminate()


def checks(ours, endpoint):
    """Both come to a verdict and leave no key. Whether `perf` passes depends on the machine."""
    perf = outcome(ours, endpoint, "check perf --duration 1s")
    scale = outcome(ours, endpoint, "check datascale --auto-compact --auto-defrag")
    print(perf, scale, sep="\n")
    return b"writes/s" in perf[1] and b"ERROR" not in perf[1] and scale[0] == 0 and not outcome(ours, endpoint, "get /etcdctl --prefix")[1]
