#!/bin/bash
# Writes `archive` and `hashes` into the current directory. Usage: write.sh QUORATE
set -eu
quorate=$1 home=$(mktemp -d)
"$quorate" server --data-dir "$home" --archive-to archive --archive-interval 100ms --bcrypt-cost 4 2>/dev/null &
trap 'kill $!; wait; rm -r "$home"' EXIT
ctl() { "$quorate" ctl "$@"; }
note() { ctl endpoint hashkv | cut -d, -f2- | tr -d , | cut -c2- >>hashes; }
until ctl get key && ls archive/*/bases/*; do sleep 0.1; done
ctl put a 1 && note
ctl put b 2 --lease "$(ctl lease grant 600 | cut -d' ' -f2)" && note
ctl del a && ctl compaction 3 && note
printf '\nput c 3\nput d 4\n\n\n' | ctl txn && note
ctl put a 5 && note
ctl user add root:secret && ctl user grant-role root root && ctl auth enable
