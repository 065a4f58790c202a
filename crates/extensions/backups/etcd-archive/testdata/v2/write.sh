#!/bin/bash
# Writes `archive` and `hashes` into the current directory. Usage: write.sh QUORATE
# The folder `regions` of its history is the fixture `archive-v2` of quorate-tikv-backup.
set -eu
quorate=$1 home=$(mktemp -d) long=$(printf 'compressible %.0s' {1..40})
"$quorate" server --tikv --data-dir "$home" --archive-to archive --archive-interval 1s 2>/dev/null &
trap 'kill $!; wait; rm -r "$home"' EXIT
ctl() { "$quorate" ctl "$@"; }
note() { ctl endpoint hashkv | cut -d, -f2- | tr -d , | cut -c2- >>hashes; }
until ctl get key && ls archive/*/bases/* archive/*/regions/bases/*; do sleep 0.1; done
ctl put a "$long" && note
ctl raw put r "$long"
ctl put b "$long" && note
sleep 5
